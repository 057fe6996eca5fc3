import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { useResource } from "../../api/resource";
import { api } from "../../api/routes";
import type { Transaction } from "../../api/types";
import { Button } from "../../components/Button";
import { FormDialog } from "../../components/Dialog";
import { Card } from "../../components/Screen";
import { ErrorNotice } from "../../components/States";
import { Table } from "../../components/Table";
import { Figure } from "../../components/Text";
import { toast } from "../../components/Toast";
import { count, duration, plural } from "../../lib/format";

/** The oldest open transactions of a topic. Most topics have none, and then nothing is shown. */
export function Transactions({ topic }: { topic: string }) {
  const { data, error, reload } = useResource(api.transactions(topic));
  const [aborting, setAborting] = useState<Transaction>();
  const rows = data?.items ?? [];

  const here = ({ topics }: Transaction) => topics.find(({ name }) => name === topic);
  const action = (transaction: Transaction) =>
    transaction.canAbort && (
      <Button label={`Abort ${transaction.transactionalId}`} onClick={() => setAborting(transaction)}>
        Abort
      </Button>
    );

  return (
    <>
      <ErrorNotice error={error} />
      {rows.length > 0 && (
        <Card title={data?.next ? `The oldest of ${count(data.total ?? 0)} open transactions` : "Open transactions"}>
          <Table
            label="Open transactions"
            rows={rows}
            rowKey={({ transactionalId }) => transactionalId}
            columns={[
              { title: "Transactional id", type: "name", cell: (it) => <bdi>{it.transactionalId}</bdi> },
              { title: "Open for", type: "number", cell: ({ ageMs }) => duration(ageMs / 1000) },
              { title: "Timeout", type: "number", minor: true, cell: ({ timeoutMs }) => duration(timeoutMs / 1000) },
              { title: "Records", type: "number", cell: (it) => <Figure value={here(it)?.records ?? 0} /> },
              { title: "Partitions", type: "text", minor: true, cell: (it) => here(it)?.partitions.join(", ") },
              { title: "Groups", type: "text", minor: true, cell: ({ groups }) => <bdi>{groups.join(", ")}</bdi> },
              rows.some(({ canAbort }) => canAbort) && { title: "Actions", type: "actions", cell: action },
            ]}
          />
        </Card>
      )}
      {aborting && <AbortDialog transaction={aborting} onAborted={reload} onClose={() => setAborting(undefined)} />}
    </>
  );
}

interface AbortProps {
  transaction: Transaction;
  onAborted: () => void;
  onClose: () => void;
}

function AbortDialog({ transaction, onAborted, onClose }: AbortProps) {
  async function abort() {
    const { records } = await send(api.abortTransaction(transaction));
    toast(`Aborted the transaction, with ${plural(records, "record")}.`);
    onAborted();
  }
  return (
    <FormDialog
      title="Abort the transaction"
      submitLabel="Abort"
      confirmName={transaction.transactionalId}
      onSubmit={abort}
      onClose={onClose}
    >
      <p>
        This discards its {plural(transaction.records, "record")} in {plural(transaction.topics.length, "topic")}, and
        the offsets that it has sent. Readers go on, and its producer gets an error.
      </p>
    </FormDialog>
  );
}

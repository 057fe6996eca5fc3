import { useState } from "preact/hooks";
import { send } from "../../api/client";
import { usePages } from "../../api/resource";
import { api } from "../../api/routes";
import type { Quota } from "../../api/types";
import { useSession } from "../../auth/session";
import { Button } from "../../components/Button";
import { FormDialog } from "../../components/Dialog";
import { Screen } from "../../components/Screen";
import { Empty, Loaded } from "../../components/States";
import { type Column, PagedTable } from "../../components/Table";
import { Badge, None } from "../../components/Text";
import { toast } from "../../components/Toast";
import { bytes, count, plural } from "../../lib/format";
import { fieldText, QuotaDialog } from "./QuotaDialog";
import { Throttled } from "./Throttled";

/** The overview reports a quota above this. */
const WARNING_PERCENT = 80;

type Choice = { action: "edit"; quota?: Quota } | { action: "delete"; quota: Quota };

const COLUMNS: Column<Quota>[] = [
  {
    title: "Name",
    type: "name",
    cell: ({ name, spec }) => (
      <>
        <bdi>{name}</bdi>
        <small>{fieldText(spec.channels)}</small>
      </>
    ),
  },
  {
    title: "Stored",
    cell: ({ spec, status, limits }) =>
      spec.channels ? <Usage used={status.bytes} limit={limits.maxBytes} format={bytes} /> : <None />,
  },
  {
    title: "Channels",
    cell: ({ spec, status, limits }) =>
      spec.channels ? <Usage used={status.channels} limit={limits.maxChannels} format={count} /> : <None />,
  },
  { title: "Each client, on each node", type: "text", cell: (quota) => <ClientLimits quota={quota} /> },
];

export function QuotasScreen() {
  const pages = usePages(api.quotas());
  const { admin } = useSession();
  const [choice, setChoice] = useState<Choice>();
  const close = () => setChoice(undefined);

  const create = (
    <Button icon="plus" onClick={() => setChoice({ action: "edit" })}>
      New quota
    </Button>
  );
  const actions = (quota: Quota) => (
    <>
      <Button label={`Edit ${quota.name}`} onClick={() => setChoice({ action: "edit", quota })}>
        Edit
      </Button>
      <Button label={`Delete ${quota.name}`} onClick={() => setChoice({ action: "delete", quota })}>
        Delete
      </Button>
    </>
  );

  return (
    <Screen
      title="Quotas"
      summary="What a team's channels may store together, and how much each of its clients may connect and send."
      actions={admin && create}
    >
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Quotas"
            pages={pages}
            rowKey={(quota) => quota.name}
            empty={
              <Empty icon="quotas" title="No quotas">
                A quota keeps one team from using up a shared cluster.
              </Empty>
            }
            columns={[...COLUMNS, admin && { title: "Actions", type: "actions", cell: actions }]}
          />
        )}
      </Loaded>
      {choice?.action === "edit" && <QuotaDialog quota={choice.quota} onClose={close} />}
      {choice?.action === "delete" && <DeleteDialog quota={choice.quota} onClose={close} />}
    </Screen>
  );
}

function Usage({ used, limit, format }: { used: number; limit?: number | null; format: (value: number) => string }) {
  if (limit == null) return <>{format(used)}</>;

  const percent = limit === 0 ? 100 : (100 * used) / limit;
  const tone = percent >= 100 ? "error" : percent > WARNING_PERCENT ? "warning" : undefined;
  return (
    <>
      {format(used)} of {format(limit)} <Badge tone={tone}>{count(Math.floor(percent))}%</Badge>
    </>
  );
}

function ClientLimits({ quota: { spec, limits, status } }: { quota: Quota }) {
  const texts = [
    limits.maxConnections != null && plural(limits.maxConnections, "connection"),
    limits.maxSendRate != null && `${plural(limits.maxSendRate, "message")}/s`,
    limits.maxSendByteRate != null && `${bytes(limits.maxSendByteRate)}/s`,
  ].filter(Boolean);
  if (texts.length === 0) return <None />;

  return (
    <>
      {texts.join(", ")}
      <small>{fieldText(spec.clients)}</small>
      <Throttled all={status.throttled} describe={({ client, node, limit }) => `${client} on ${node} (${limit})`} />
    </>
  );
}

function DeleteDialog({ quota, onClose }: { quota: Quota; onClose: () => void }) {
  async function remove() {
    await send(api.deleteQuota(quota));
    toast(`Deleted the quota ${quota.name}.`);
  }

  return (
    <FormDialog
      title={`Delete ${quota.name}`}
      submitLabel="Delete"
      confirmName={quota.name}
      onSubmit={remove}
      onClose={onClose}
    >
      <p>Its limits end at once. Its channels and their messages stay.</p>
    </FormDialog>
  );
}

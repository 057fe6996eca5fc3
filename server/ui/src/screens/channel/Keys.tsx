import { useState } from "preact/hooks";
import { useAction } from "../../api/action";
import { send } from "../../api/client";
import { SLOW_POLL_INTERVAL_MS, usePages } from "../../api/resource";
import { api } from "../../api/routes";
import type { ChannelDetails, QueueKey } from "../../api/types";
import { Button } from "../../components/Button";
import { SearchBox } from "../../components/Fields";
import { Empty, ErrorNotice, Loaded } from "../../components/States";
import { PagedTable } from "../../components/Table";
import { Age, Badge, Figure, None } from "../../components/Text";
import { useDebounced } from "../../lib/debounce";
import { RESTRICTIONS } from "../../lib/restrictions";
import { setParameters, useRoute } from "../../lib/router";
import { PauseDialog } from "./PauseDialog";

export function Keys({ channel }: { channel: ChannelDetails }) {
  const typed = useRoute().query.get("queueKey") ?? "";
  const wanted = useDebounced(typed);
  // Each response scans the queue's index.
  const pages = usePages(api.keys(channel, wanted), SLOW_POLL_INTERVAL_MS);
  const [pausing, setPausing] = useState<string>();
  const resume = useAction();

  const actions = ({ key, paused, waitUntil }: QueueKey) =>
    key != null && (
      <>
        {!paused && (
          <Button label={`Pause ${nameOf(key)}`} onClick={() => setPausing(key)}>
            Pause
          </Button>
        )}
        {(paused || waitUntil) && (
          <Button
            label={`Resume ${nameOf(key)}`}
            disabled={resume.busy}
            onClick={() => resume.run(() => send(api.controlKey(channel, key, "resume")))}
          >
            Resume
          </Button>
        )}
      </>
    );

  return (
    <>
      <div class="toolbar">
        <SearchBox label="Look up a whole key" value={typed} onInput={(queueKey) => setParameters({ queueKey })} />
      </div>
      <ErrorNotice error={resume.error} />
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Keys"
            pages={pages}
            rowKey={({ key }, index) => (key == null ? index : `key ${key}`)}
            empty={
              <Empty title={wanted ? "This key has no messages" : "No keys"}>
                A key appears here while it has messages or is paused.
              </Empty>
            }
            columns={[
              {
                title: "Key",
                type: "name",
                cell: ({ key, keyless }) =>
                  key ? <bdi>{key}</bdi> : <span class="muted">{keyless ? "no key assigned" : nameOf(key)}</span>,
              },
              { title: "Backlog", type: "number", cell: ({ backlog }) => <Figure value={backlog} /> },
              { title: "In flight", type: "number", cell: ({ inFlight }) => <Figure value={inFlight} /> },
              { title: "Oldest", type: "number", cell: ({ oldestAt }) => <Age time={oldestAt} bare /> },
              { title: "Status", cell: status },
              channel.canWrite && { title: "Actions", type: "actions", cell: actions },
            ]}
          />
        )}
      </Loaded>
      {pausing != null && <PauseDialog queue={channel} queueKey={pausing} onClose={() => setPausing(undefined)} />}
    </>
  );
}

const nameOf = (key: QueueKey["key"]) => (key == null ? "unknown" : key || "messages without a key");

function status({ limitedBy, paused, waitUntil }: QueueKey) {
  if (!limitedBy) return <None />;
  return (
    <>
      <Badge tone={paused ? "warning" : "info"}>{RESTRICTIONS[limitedBy]}</Badge>{" "}
      {waitUntil && (
        <>
          wait ends <Age time={waitUntil} />
        </>
      )}
    </>
  );
}

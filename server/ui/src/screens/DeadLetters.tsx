import { usePages, useResource } from "../api/resource";
import { api } from "../api/routes";
import type { ChannelId } from "../api/types";
import { Screen } from "../components/Screen";
import { Empty, Loaded } from "../components/States";
import { PagedTable } from "../components/Table";
import { Age, Figure } from "../components/Text";
import { bytes, plural } from "../lib/format";
import { channelLink, link } from "../lib/router";
import { Messages } from "./messages/Messages";

export function DeadLettersScreen() {
  const pages = usePages(api.channels({ deadLetters: true, sort: "messages" }));
  return (
    <Screen
      title="Dead letters"
      summary="Messages that could not be processed. Open a queue to see why, and to send them again."
    >
      <Loaded resource={pages}>
        {() => (
          <PagedTable
            label="Dead-letter queues"
            pages={pages}
            rowKey={(queue) => queue.name}
            empty={
              <Empty icon="ok" title="No dead letters">
                A message lands here when it reaches its receive limit, or when a binding gives up on it.
              </Empty>
            }
            columns={[
              { title: "Queue", type: "name", cell: ({ name }) => <a href={link(["dead-letters", name])}>{name}</a> },
              { title: "Messages", type: "number", cell: (queue) => <Figure value={queue.ready} /> },
              { title: "Oldest", type: "number", cell: (queue) => <Age time={queue.oldestAt} bare /> },
              { title: "Size", type: "number", cell: (queue) => <Figure value={queue.bytes} format={bytes} /> },
            ]}
          />
        )}
      </Loaded>
    </Screen>
  );
}

export function DeadLetterQueueScreen({ name }: { name: string }) {
  const id: ChannelId = { kind: "queues", name };
  const queue = useResource(api.channel(id));
  return (
    <Screen
      title={name}
      parent={{ title: "Dead letters", href: link(["dead-letters"]) }}
      summary={queue.data ? `${plural(queue.data.ready, "message")} in this queue` : "\u00a0"}
      actions={
        <a class="button" href={channelLink(id)}>
          Open as a queue
        </a>
      }
    >
      <Loaded resource={queue}>{(channel) => <Messages channel={channel} />}</Loaded>
    </Screen>
  );
}

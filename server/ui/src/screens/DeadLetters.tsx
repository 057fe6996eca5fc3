import { usePages, useResource } from "../api/resource";
import { api } from "../api/routes";
import type { Channel, ChannelId } from "../api/types";
import { Screen } from "../components/Screen";
import { Empty, Loaded } from "../components/States";
import { PagedTable } from "../components/Table";
import { Age, Figure, None } from "../components/Text";
import { bytes, plural } from "../lib/format";
import { channelLink, link } from "../lib/router";
import { backlogOf } from "./channel/diagnose";
import { Messages } from "./messages/Messages";

const othersIn = (queue: Channel) => backlogOf(queue) - (queue.deadLetterCount ?? 0);

function summaryOf(queue: Channel): string {
  const others = othersIn(queue) > 0 ? `, beside ${plural(othersIn(queue), "other message")}` : "";
  return `${plural(queue.deadLetterCount ?? 0, "dead letter")} in this queue${others}`;
}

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
              { title: "Dead letters", type: "number", cell: (queue) => <Figure value={queue.deadLetterCount} /> },
              { title: "Other messages", type: "number", cell: (queue) => <Figure value={othersIn(queue)} /> },
              {
                title: "Oldest",
                type: "number",
                // The broker knows only the age of a queue's first message.
                cell: (queue) => (othersIn(queue) > 0 ? <None /> : <Age time={queue.oldestAt} bare />),
              },
              {
                title: "Queue size",
                minor: true,
                type: "number",
                cell: (queue) => <Figure value={queue.bytes} format={bytes} />,
              },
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
      summary={queue.data ? summaryOf(queue.data) : "\u00a0"}
      actions={
        <a class="button" href={channelLink(id)}>
          Open as a queue
        </a>
      }
    >
      <Loaded resource={queue}>{(channel) => <Messages channel={channel} onlyDeadLetters />}</Loaded>
    </Screen>
  );
}

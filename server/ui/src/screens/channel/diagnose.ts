import type { Channel } from "../../api/types";
import type { Tone } from "../../components/Text";
import { dateTime, duration, plural, rate } from "../../lib/format";
import type { Point } from "../../lib/rates";

/** A smaller relative difference between the two rates is noise. */
const TOLERANCE = 0.1;

type Figures = Pick<
  Channel,
  | "ready"
  | "inFlight"
  | "backingOff"
  | "behindKey"
  | "limited"
  | "consumers"
  | "deadLetterCount"
  | "paused"
  | "waitUntil"
> & {
  /** Whether a rule limits the rate of deliveries. */
  hasRate?: boolean;
};

/** The stored messages of a queue, or of all queues. */
export const backlogOf = (queue: Pick<Channel, "ready" | "inFlight" | "backingOff" | "behindKey" | "limited">) =>
  queue.ready + queue.inFlight + (queue.backingOff ?? 0) + (queue.behindKey ?? 0) + (queue.limited ?? 0);

/** Explains a backlog that is intended. A rate may leave connected consumers idle although messages count as ready. */
function describeLimits({ ready, limited = 0, consumers, waitUntil, hasRate }: Figures): string | undefined {
  if (waitUntil) return `A consumer has postponed this queue until ${dateTime(waitUntil)}.`;
  if (ready === 0 && limited > 0)
    return `A limit, a wait or a paused key holds back ${plural(limited, "message")}. More consumers would not help.`;
  if (ready > 0 && consumers > 0 && hasRate)
    return `A rule limits the rate at which ${plural(ready + limited, "waiting message")} can be delivered.`;
  return undefined;
}

/** Says in one sentence whether too much is coming into a queue or too little is going out. */
export function diagnose(queue: Figures, rates?: Pick<Point, "sent" | "delivered">): { tone: Tone; text: string } {
  const { ready, inFlight, backingOff, behindKey, consumers } = queue;
  if (queue.paused) return { tone: "warning", text: "This queue is paused: it takes sends and delivers nothing." };
  if (queue.deadLetterCount) {
    const others = backlogOf(queue) - queue.deadLetterCount;
    const held =
      plural(queue.deadLetterCount, "dead letter") + (others > 0 ? ` and ${plural(others, "other message")}` : "");
    return { tone: "warning", text: `This queue holds ${held}. Fix the cause, then redrive the dead letters.` };
  }
  const limits = describeLimits(queue);
  if (limits) return { tone: "info", text: limits };
  if (ready === 0 && behindKey) {
    const subject = `${plural(behindKey, "message")} ${behindKey === 1 ? "waits" : "wait"}`;
    return { tone: "info", text: `${subject} for an earlier one of the same key, which is in flight or backing off.` };
  }
  if (ready === 0 && backingOff) {
    const subject = `${plural(backingOff, "message")} ${backingOff === 1 ? "is" : "are"}`;
    return { tone: "info", text: `${subject} backing off after a failed delivery.` };
  }
  if (ready === 0) return { tone: "ok", text: "No message is waiting." };
  const waiting = `${plural(ready, "message")} ${ready === 1 ? "is" : "are"} waiting`;
  if (consumers === 0 && inFlight === 0) {
    // A consumer may have left a moment ago.
    if (rates?.delivered)
      return { tone: "info", text: `${waiting}. Some left in the last seconds, but no consumer is connected now.` };
    return { tone: "warning", text: `${waiting}, and no consumer is connected.` };
  }
  if (!rates) return { tone: "info", text: `${waiting}.` };
  if (rates.delivered === 0)
    return { tone: "warning", text: `${waiting}, and consumers have settled none in the last seconds.` };
  const growth = rates.sent - rates.delivered;
  if (Math.abs(growth) <= rates.sent * TOLERANCE)
    return { tone: "ok", text: "Consumers are keeping pace with senders." };
  if (growth > 0)
    return { tone: "warning", text: `Consumers are falling behind: the backlog grows by ${rate(growth)} per second.` };
  return {
    tone: "ok",
    text: `Consumers are catching up. At this rate the queue is empty in ${duration(Math.ceil((ready + (behindKey ?? 0) + (queue.limited ?? 0)) / -growth))}.`,
  };
}

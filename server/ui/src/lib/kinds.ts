import type { ChannelKind } from "../api/types";

interface KindInfo {
  one: string;
  many: string;
  /** What the channel's clients are called. */
  receiver: string;
  isStored: boolean;
  /** Whether the API can send to it. A command or query needs a client that waits for the response. */
  canSend: boolean;
}

export const KINDS: Record<ChannelKind, KindInfo> = {
  queues: { one: "Queue", many: "Queues", receiver: "consumer", isStored: true, canSend: true },
  events_store: { one: "Stored events", many: "Stored events", receiver: "subscriber", isStored: true, canSend: true },
  events: { one: "Events", many: "Events", receiver: "subscriber", isStored: false, canSend: true },
  commands: { one: "Commands", many: "Commands", receiver: "responder", isStored: false, canSend: false },
  queries: { one: "Queries", many: "Queries", receiver: "responder", isStored: false, canSend: false },
  exchanges: { one: "Exchange", many: "Exchanges", receiver: "queue", isStored: false, canSend: false },
};

export const ALL_KINDS = Object.keys(KINDS) as ChannelKind[];

export const asKind = (text: string | null | undefined) => ALL_KINDS.find((kind) => kind === text);

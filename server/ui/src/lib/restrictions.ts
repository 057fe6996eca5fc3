import type { Restriction } from "../api/types";

/** What holds back messages. A limit has the name of its setting. */
export const RESTRICTIONS: Record<Restriction, string> = {
  message_wait: "postponed",
  key_pause: "key paused",
  key_wait: "key postponed",
  queue_wait: "queue postponed",
  queue_pause: "queue paused",
  max_in_flight_per_key: "at maxInFlightPerKey",
  max_in_flight: "at maxInFlight",
  max_delivery_rate_per_key: "at maxDeliveryRatePerKey",
  max_delivery_rate: "at maxDeliveryRate",
};

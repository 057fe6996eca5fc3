// Turns the counters of successive responses into rates.
import { useRef } from "preact/hooks";
import type { Sample } from "../api/types";

/** The same interval as the broker's samples, so that live points continue its history smoothly. */
const WINDOW_SECONDS = 10;
const MIN_WINDOW_SECONDS = 1;
/** An hour of polls. */
const MAX_POINTS = 1800;

export interface Reading {
  /** In seconds since the Unix epoch. */
  time: number;
  sent: number;
  delivered: number;
  backlog: number;
  /** The nodes that are not counted. When they change, the counters jump. */
  missing: string;
}

/** Like a reading, but `sent` and `delivered` are per second. */
export type Point = Omit<Reading, "missing">;

/** Appends a reading and drops those that are too old or not comparable to it. */
export function addReading(readings: Reading[], reading: Reading): Reading[] {
  const last = readings.at(-1);
  if (!last) return [reading];
  if (reading.time === last.time) return readings;
  const wentBack = reading.time < last.time || reading.sent < last.sent || reading.delivered < last.delivered;
  if (wentBack || reading.missing !== last.missing) return [reading];
  return [...readings.filter((old) => old === last || reading.time - old.time <= WINDOW_SECONDS), reading];
}

export function pointOf(readings: Reading[]): Point | undefined {
  const [first, last] = [readings[0], readings.at(-1)];
  if (!first || !last || last.time - first.time < MIN_WINDOW_SECONDS) return undefined;
  const perSecond = (counter: "sent" | "delivered") => (last[counter] - first[counter]) / (last.time - first.time);
  return { time: last.time, sent: perSecond("sent"), delivered: perSecond("delivered"), backlog: last.backlog };
}

/** Returns the broker's history, continued by the rates that were measured since its last sample. */
export function useSeries(history: Sample[], reading: Reading): Point[] {
  const state = useRef({ readings: [] as Reading[], live: [] as Point[] }).current;
  state.readings = addReading(state.readings, reading);
  const point = pointOf(state.readings);
  if (point && point.time > (state.live.at(-1)?.time ?? 0)) state.live = [...state.live.slice(1 - MAX_POINTS), point];
  const sampled = history.map((sample) => ({ ...sample, time: Date.parse(sample.time) / 1000 }));
  const end = sampled.at(-1)?.time ?? 0;
  return [...sampled, ...state.live.filter((live) => live.time > end)];
}

/** Returns the rates of a list's rows. Rows that left the list are forgotten. */
export function useRates(rows: Map<string, Reading>): (key: string) => Point | undefined {
  const known = useRef(new Map<string, Reading[]>());
  const entries = [...rows].map(([key, row]) => [key, addReading(known.current.get(key) ?? [], row)] as const);
  known.current = new Map(entries);
  return (key) => pointOf(known.current.get(key) ?? []);
}

// Builds and describes the conditions of a message search.
import type { Filter } from "../api/types";
import { isUtc } from "./zone";

export const OPERATORS = {
  is: { label: "is", needsValue: true, condition: (value: string) => value },
  not: { label: "is not", needsValue: true, condition: (value: string) => ({ not: value }) },
  prefix: { label: "starts with", needsValue: true, condition: (value: string) => ({ prefix: value }) },
  exists: { label: "is set", needsValue: false, condition: () => ({ exists: true }) },
  missing: { label: "is not set", needsValue: false, condition: () => ({ exists: false }) },
};

const isObject = (value: unknown): value is Record<string, unknown> =>
  typeof value === "object" && value !== null && !Array.isArray(value);

/** Reads the filter of a link. Returns nothing if it is damaged: an empty filter would match every message. */
export function parseFilter(text: string | null): Filter | undefined {
  try {
    const filter: unknown = JSON.parse(text || "{}");
    return isObject(filter) ? filter : undefined;
  } catch {
    return undefined;
  }
}

export const filterText = (filter: Filter) => (Object.keys(filter).length > 0 ? JSON.stringify(filter) : "");

export function describeCondition(key: string, condition: unknown): string {
  const field = key.replace(/^tags\./, "tag ");
  if (typeof condition === "string") return `${field} is “${condition}”`;
  if (Array.isArray(condition)) return `${field} is “${condition.join("” or “")}”`;
  if (isObject(condition)) {
    if (key === "reason" && condition.exists === true) return "it is a dead letter";
    if (typeof condition.prefix === "string") return `${field} starts with “${condition.prefix}”`;
    if (typeof condition.exists === "boolean") return `${field} is ${condition.exists ? "set" : "not set"}`;
    if (typeof condition.not === "string") return `${field} is not “${condition.not}”`;
  }
  return `${field} matches ${JSON.stringify(condition)}`;
}

/** Reads a position in a channel: a sequence, or a time, which is in the chosen zone unless it names one. */
export function parsePosition(text: string): number | string | undefined {
  const trimmed = text.trim();
  if (/^\d{1,15}$/.test(trimmed)) return Number(trimmed);
  if (!/^\d{4}-\d\d-\d\d/.test(trimmed)) return undefined;
  // `Date` takes February 30 for a day in March.
  const day = trimmed.slice(0, 10);
  if (!new Date(day).toJSON()?.startsWith(day)) return undefined;
  // The page's own form of a zone, such as UTC+5:30, can be pasted.
  const offset = (_: string, sign = "+", hours = "0", minutes = "00") => `${sign}${hours.padStart(2, "0")}:${minutes}`;
  const written = trimmed.replace(/ ?UTC(?:([+-])(\d\d?)(?::(\d\d))?)?$/i, offset).replace(" ", "T");
  const whole = written.length === 10 ? `${written}T00:00` : written;
  const hasZone = /T.*[Z+-]/i.test(whole);
  const time = new Date(hasZone || !isUtc.get() ? whole : `${whole}Z`);
  return Number.isNaN(time.getTime()) ? undefined : time.toISOString();
}

const exampleTime = () => `2026-03-01 14:30 in ${isUtc.get() ? "UTC" : "your time zone"}`;
export const positionHint = () => `For example 1200, or ${exampleTime()}.`;
export const timeHint = () => `For example ${exampleTime()}.`;

// Numbers, sizes and times as text.
import { offsetAt, zoneName } from "./zone";

const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });
const tenths = new Intl.NumberFormat("en-US", { maximumFractionDigits: 1 });

export const count = (value: number) => whole.format(value);
export const compact = (value: number) => short.format(value);

export function rate(value: number): string {
  if (value > 0 && value < 0.1) return "<0.1";
  return value < 10 ? tenths.format(value) : count(value);
}

export function plural(value: number, noun: string): string {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

export function bytes(value: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${tenths.format(value / 1024 ** power)} ${units[power]}`;
}

export function duration(seconds: number): string {
  const total = Math.max(0, Math.floor(seconds));
  const [minutes, hours, days] = [Math.floor(total / 60), Math.floor(total / 3600), Math.floor(total / 86_400)];
  if (minutes === 0) return `${total} s`;
  if (hours === 0) return `${minutes} min`;
  if (days === 0) return minutes % 60 ? `${hours} h ${minutes % 60} min` : `${hours} h`;
  return hours % 24 ? `${days} d ${hours % 24} h` : `${days} d`;
}

/** The date and time in the chosen zone, in ISO 8601. */
const wallClock = (time: string | number) => new Date(new Date(time).getTime() + offsetAt(time) * 60_000).toISOString();

/** The time of day without its zone, for an axis whose chart names the zone. */
export const clockTime = (time: string | number) => wallClock(time).slice(11, 19);

/** Such as 14:03:09 UTC+1. */
export const timeOfDay = (time: string | number) => `${clockTime(time)} ${zoneName(time)}`;

/** Such as 2026-03-01 14:03:09 UTC+1. */
export const dateTime = (time: string | number) => `${wallClock(time).slice(0, 10)} ${timeOfDay(time)}`;

/** A right-to-left override in a name would reverse the rest of the sentence that the name is in. */
export const withoutBidiControls = (text: string) => text.replace(/[\u202a-\u202e\u2066-\u2069]/g, "\ufffd");

export const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

/** The broker's errors start in lower case and have no period. */
export const sentence = (text: string) => capitalize(text) + (/[.!?]$/.test(text) ? "" : ".");

/** The items of a list that the user typed. */
export const commaSeparated = (text: string) =>
  text
    .split(",")
    .map((item) => item.trim())
    .filter(Boolean);

/** Names the field at a JSON pointer as a form does: `/spec/grants/1` is "Grant 2". Backticks mark a setting. */
export function fieldName(pointer: string): string {
  const keys = pointer.replace(/^\/(spec\/)?/, "").split("/");
  const index = keys.findLastIndex((key) => /^\d+$/.test(key));
  const setting = (path: string[]) => `\`${path.join(".").replaceAll("~1", "/").replaceAll("~0", "~")}\``;

  const list = keys[index - 1];
  if (!list?.endsWith("s") || list === "tags") return /^(spec|yaml)$/.test(keys.join()) ? "Definition" : setting(keys);

  const item = `${capitalize(list.slice(0, -1))} ${Number(keys[index]) + 1}`;
  return index + 1 < keys.length ? `${item}, ${setting(keys.slice(index + 1))}` : item;
}

/** Quotes text for a shell, if it needs that. */
export const shellWord = (text: string) => (/^\w[\w./@-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

import { renewIfDue } from "../auth/renewal";
import { currentToken, rejectToken } from "../auth/token";
import { fieldName } from "../lib/format";
import type { FieldError, Problem } from "./types";

const READ_TIMEOUT_MS = 15_000;
/** Longer than the broker's own timeouts, so that its explanation arrives first. */
const CHANGE_TIMEOUT_MS = 120_000;

/** A request whose response is a `T`. It is plain data, so its JSON tells whether two requests are the same. */
export interface Call<T> {
  method: "GET" | "POST" | "PUT" | "DELETE";
  path: string;
  query?: Record<string, string | number | boolean | null | undefined>;
  body?: unknown;
  headers?: Record<string, string>;
  /** Never set. It only carries the type. */
  response?: T;
}

export class ApiError extends Error {
  constructor(
    /** The HTTP status, or 0 if no response from the broker arrived. */
    readonly status: number,
    message: string,
    readonly fields: FieldError[] = [],
  ) {
    super(message);
  }
}

export function asError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

export function statusOf(error: Error | undefined): number | undefined {
  return error instanceof ApiError ? error.status : undefined;
}

/** Whether a change that failed with this error may have been made. */
export const isUncertain = (error: Error | undefined) => statusOf(error) === 0 || statusOf(error) === 504;

/** The address is relative, so that the page works under any path of a proxy. */
function addressOf({ path, query = {} }: Call<unknown>): string {
  const given = Object.entries(query).filter(([, value]) => (value ?? "") !== "");
  const search = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return `api/v1/${path}${search && `?${search}`}`;
}

function errorOf(response: Response, text: string): ApiError {
  if (response.headers.get("content-type")?.includes("problem+json")) {
    const problem: Problem = JSON.parse(text);
    const pointer = problem.errors?.[0]?.pointer ?? "";
    const detail = problem.detail.replace(`\`${pointer.replace(/^\//, "")}\`:`, () => `${fieldName(pointer)}:`);
    return new ApiError(response.status, detail, problem.errors);
  }
  if (response.status >= 502) return new ApiError(0, `The broker is unreachable (HTTP ${response.status}).`);
  return new ApiError(response.status, `The request failed with HTTP ${response.status}.`);
}

/** A browser resolves these segments, even if they are encoded, and so would call another route. */
function checkPath({ path }: Call<unknown>) {
  if (/\/\.\.?(\/|$)/.test(path)) throw new ApiError(422, "A name cannot be `.` or `..`.");
}

async function request(call: Call<unknown>, signal: AbortSignal): Promise<Response> {
  const bearer = currentToken();
  const response = await fetch(addressOf(call), {
    method: call.method,
    headers: {
      ...(bearer && { authorization: `Bearer ${bearer}` }),
      ...(call.method !== "GET" && { "content-type": "application/json" }),
      ...call.headers,
    },
    body: call.body instanceof ArrayBuffer ? call.body : JSON.stringify(call.body),
    cache: "no-store",
    signal,
  });
  if (response.status === 401 && bearer && bearer === currentToken()) rejectToken();
  return response;
}

/** Yields each line of a response that does not end by itself. */
export async function* stream<T>(call: Call<T>, signal: AbortSignal): AsyncGenerator<T> {
  checkPath(call);
  await renewIfDue();
  const silence = new AbortController();
  /** The broker sends a line every few seconds, so a longer silence is a dead connection. */
  async function inTime<R>(step: Promise<R>): Promise<R> {
    const timer = setTimeout(() => silence.abort(), READ_TIMEOUT_MS);
    try {
      return await step;
    } catch {
      throw new ApiError(0, "The broker is unreachable.");
    } finally {
      clearTimeout(timer);
    }
  }
  const response = await inTime(request(call, AbortSignal.any([signal, silence.signal])));
  if (!response.ok || !response.body) throw errorOf(response, await inTime(response.text()));
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ; ) {
    const { done, value } = await inTime(reader.read());
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) yield JSON.parse(line);
  }
}

export async function send<T>(call: Call<T>, signal?: AbortSignal): Promise<T> {
  checkPath(call);
  await renewIfDue();
  const timeout = AbortSignal.timeout(call.method === "GET" ? READ_TIMEOUT_MS : CHANGE_TIMEOUT_MS);
  let response: Response;
  let text: string;
  try {
    response = await request(call, signal ? AbortSignal.any([signal, timeout]) : timeout);
    text = await response.text();
  } catch {
    if (signal?.aborted) throw new ApiError(0, "The request was canceled.");
    throw new ApiError(0, timeout.aborted ? "The broker did not respond in time." : "The broker is unreachable.");
  }
  if (!response.ok) throw errorOf(response, text);
  try {
    return JSON.parse(text || "null");
  } catch {
    throw new ApiError(0, "The response is not from the broker. If a proxy asks for a login, reload the page.");
  }
}

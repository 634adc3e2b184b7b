// What passes from the request that is being served to the requests that it makes.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Branch } from "./workflows/waits.js";

export const TIMEOUT_HEADER = "outrigger-timeout-ms";
export const SAGA_HEADER = "outrigger-saga-id";
const TRACE_HEADERS = ["traceparent", "tracestate", "baggage"];

export interface Context {
  trace?: Record<string, string | undefined>;
  /** On the clock of `performance.now()`. */
  deadline?: number;
  sagaId?: string;
  /** Set while the code of a workflow runs. */
  branch?: Branch;
}

export const served = new AsyncLocalStorage<Context>();

/** The context of a request that has just arrived. */
export function contextOf(header: (name: string) => string | undefined): Context {
  const timeoutMs = header(TIMEOUT_HEADER) ?? "";
  return {
    trace: Object.fromEntries(TRACE_HEADERS.map((name) => [name, header(name)])),
    deadline: /^\d+$/.test(timeoutMs) ? performance.now() + Number(timeoutMs) : undefined,
    sagaId: header(SAGA_HEADER),
  };
}

/** The milliseconds until the deadline of the request that is being served. */
export function timeLeftMs(): number {
  return (served.getStore()?.deadline ?? Infinity) - performance.now();
}

/** Runs work that must happen even after the deadline, such as the release of a lock. */
export function withoutDeadline<T>(work: () => T): T {
  return served.run({ ...served.getStore(), deadline: undefined }, work);
}

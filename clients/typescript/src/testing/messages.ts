// In filters, stubs and faults, a field that is left out matches anything, and `*` any part.

import type { CloudEvent } from "../events.js";

/** Seconds, or a string such as `30d`. */
export type Duration = number | string;

export interface RuntimeOptions {
  /** By default the project's dapr.yaml, if it has one. With `null`, no app is started. */
  runFile?: string | null;
  /** A file or folder with components and sagas, for a runtime without a run file. */
  resources?: string;
  /** Apps to replace with stubs, or to add as stubs. */
  stubs?: string[];
  /** Endpoints, bindings and hosts that are really called. All others are stubs. */
  real?: string[];
  /** Further variables for the runtime and its apps. */
  env?: Record<string, string>;
  /** How long the start of an app, or a handler, may take. By default 30. */
  timeoutSeconds?: number;
}

/** Where a test runtime listens. */
export interface Ports {
  port: number;
  gatewayPort: number | null;
  apps: Record<string, { port: number; apiPort: number }>;
}

export interface SettleOptions {
  /** How long one handler may hang. By default the runtime's `timeoutSeconds`. */
  timeoutSeconds?: number;
  /** Also wait until no call or write has happened for this long. */
  quiet?: Duration;
}

export interface FinishOptions extends SettleOptions {
  /** How far the clock may move. By default 90 days. */
  within?: Duration;
}

/** The response of a stub. By default it is 200 with `{}`. */
export interface StubOptions {
  /** Match only this method. */
  method?: string;
  status?: number;
  headers?: Record<string, string>;
  body?: unknown;
  text?: string;
  /** The stub is used up after so many requests. */
  times?: number;
}

export interface Stub {
  /** Settles, and returns all calls with this stub's target, path and method. */
  calls<T = unknown>(): Promise<RecordedCall<T>[]>;
}

export interface CallFilter {
  target?: string;
  method?: string;
  path?: string;
}

export interface RecordedCall<T = unknown> extends Required<CallFilter> {
  from: string;
  query: string;
  headers: Record<string, string>;
  body: T;
  status: number | null;
}

export interface RecordedEvent<T = unknown> {
  pubsub: string;
  topic: string;
  data: T;
  envelope: CloudEvent<T>;
}

export type Fault =
  | "lose-response"
  | "outage"
  | "fail"
  | "kill-after"
  | "delay"
  | "duplicate"
  | "late"
  | "kill-before";

/** The interaction that gets a fault. */
export interface FaultFilter {
  from?: string;
  to?: string;
  /** Such as `get`, `transaction`, `call` or `event`. */
  operation?: string;
  /** The first key, the topic, or the path. */
  subject?: string;
  /** The subject of the request that the sending app is handling. */
  cause?: string;
  /** Which of the matching interactions from now on. By default 1. */
  occurrence?: number;
}

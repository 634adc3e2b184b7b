// The answers of the API that several screens read. docs/reference/openapi.json describes their members.

export type Role = "metrics" | "read" | "write";
export type Session = { name: string; role: Role; version: string; traceUrl: string | null };
export type Figures = {
  total: number;
  failed: number;
  degraded: number;
  retries: number;
  rate: number;
  p50Ms: number | null;
  p99Ms: number | null;
};
export type Failure = { time: string; cause: string; traceId: string };
export type EdgeName = { app: string; kind: string; target: string; operation: string };
export type Edge = EdgeName & { figures: Figures; lastFailure: Failure | null };
export type EdgeList = {
  isRecording: boolean;
  edges: Edge[];
  apps: { app: string; figures: Figures; rates: number[] }[];
};
export type Problem = {
  kind: string;
  severity: string;
  app: string;
  what: string;
  since: string | null;
  cause: string;
  next: string;
  about: Record<string, string>;
};
export type ProblemList = { problems: Problem[]; more: number };
export type Instance = {
  appId: string;
  namespace: string;
  health: string;
  process: string;
  pid: number;
  since: string;
  runtimeVersion: string;
  version?: string;
  zone?: string;
};
export type Registry = { instances: Instance[]; hosts?: { host: string; silentMs: number }[] };
export type Metadata = {
  components?: { name: string; type: string; capabilities?: string[] }[];
  subscriptions?: { pubsubname: string; topic: string; deadLetterTopic: string }[];
};

/** The name of an instance's app, as counts and problems spell it. */
export const appOf = (it: Instance) =>
  ["", "default"].includes(it.namespace) ? it.appId : `${it.namespace}/${it.appId}`;
export const isUp = (it: Instance) => ["ready", "not-callable"].includes(it.health);

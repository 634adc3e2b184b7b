// The answers of the API that several screens read. `cargo xtask console` generates ../openapi.d.ts from
// docs/reference/openapi.json.
import type { components } from "../openapi";

type Schemas = components["schemas"];

export type Role = Schemas["Role"];
export type Figures = Schemas["Figures"];
export type Failure = Schemas["LastFailure"];
export type Edge = Schemas["ShownEdge"];
/** Any strings, since they may come from the URL. */
export type EdgeName = Record<keyof Pick<Edge, "app" | "kind" | "target" | "operation">, string>;
export type EdgeList = Schemas["EdgeList"];
export type Problem = Schemas["ListedProblem"];
export type ProblemList = Schemas["ProblemList"];
export type Instance = Schemas["AppInstance"];
export type NamespaceStatus = Schemas["NamespaceStatus"];
export type Runtime = Schemas["ListedRuntime"];
export type Registry = Schemas["RegistryListing"];
export type WorkflowPage = Schemas["WorkflowPage"];
export type WorkflowFailure = Schemas["WorkflowFailure"];
export type WorkflowCount = Schemas["WorkflowCount"];
export type WorkflowFailures = Schemas["WorkflowFailures"];
export type WorkflowQueues = Schemas["WorkflowQueues"];
export type Retried = Schemas["RetriedWorkflow"];
export type Batch = Schemas["WorkflowBatch"];
export type BatchCount = Schemas["BatchCount"];
export type BatchPage = Schemas["WorkflowBatches"];
export type Schedule = Schemas["Schedule"];
export type JobSchedule = Schemas["JobSchedule"];
export type RequestedRun = Schemas["RequestedRun"];
export type Metadata = Pick<Schemas["RuntimeMetadata"], "components" | "subscriptions">;
/** Only the console's own port serves this, so the document does not have it. */
export type Session = { name: string; role: Role; version: string; traceUrl: string | null };

/** The name of an instance's app, as counts and problems spell it. */
export const appOf = (it: Instance) =>
  ["", "default"].includes(it.namespace) ? it.appId : `${it.namespace}/${it.appId}`;
/** The version of an instance's runtime. The releases 0.1 to 0.4 all report 0.1.0. */
export const releaseOf = (it: Instance) => (it.runtimeVersion === "0.1.0" ? "0.4 or earlier" : it.runtimeVersion);
export const isUp = (it: Instance) => ["ready", "not-callable"].includes(it.health);
/** Whether an edge of `list` calls an HTTPEndpoint or a URL. Every app that is called is among those that have served. */
export const isOutside = (edge: Edge, list: EdgeList) =>
  edge.kind === "call" && !list.apps.some((it) => it.app === edge.target);

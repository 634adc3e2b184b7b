export { Actor, type ActorClass, type Schedule } from "./actor.js";
export type { ActorCallOptions, ActorProxy } from "./actor-proxy.js";
export { type CallOptions, Client, type ClientOptions, type Components } from "./client.js";
export type { Counters } from "./counters.js";
export {
  CallFailed,
  Cancelled,
  Conflict,
  InvalidValue,
  LockLost,
  LockTimeout,
  OutriggerError,
  Rejected,
  SagaFailed,
  StepCancelled,
  StepFailed,
  TimedOut,
  WorkflowEnded,
  WorkflowFailed,
} from "./errors.js";
export type { CloudEvent, PublishOptions } from "./events.js";
export { parseJson, stringifyJson } from "./json.js";
export type { Lock, LockOptions } from "./lock.js";
export type { Sagas, SagaStatus, StartOptions, WaitOptions } from "./sagas.js";
export type { Entry, Lifetime, PutOptions, Query, State } from "./state.js";
export type { OnPending } from "./store.js";
export type { Appended, Fold, NewEvent, Stream, StreamEvent } from "./stream.js";
export type { Transaction, Work } from "./transaction.js";
export type { StepAttempt } from "./workflows/attempt.js";
export type { Timeout, WorkflowContext } from "./workflows/context.js";
export {
  query,
  remoteStep,
  remoteWorkflow,
  type Retry,
  type Signal,
  signal,
  type Step,
  step,
  type StepOptions,
  transactionalStep,
  type Update,
  update,
  type Workflow,
  workflow,
  type WorkflowQuery,
} from "./workflows/definitions.js";
export type {
  WorkflowHandle,
  Workflows,
  WorkflowStartOptions,
  WorkflowStatus,
} from "./workflows/handle.js";
export type { Wait } from "./workflows/waits.js";
export { Worker, type WorkerOptions } from "./workflows/worker.js";

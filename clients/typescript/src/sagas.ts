import { setTimeout as sleep } from "node:timers/promises";
import { checkNotEmpty, Conflict, OutriggerError, SagaFailed } from "./errors.js";
import * as api from "./generated.js";
import { parseJson } from "./json.js";
import { MS_PER_SECOND } from "./time.js";
import { CONFLICT, type Transport } from "./transport.js";

const WORKFLOW_COMPONENT = "dapr";
const DEFAULT_WAIT_SECONDS = 60;
const FIRST_POLL_MS = 10;
const MAX_POLL_MS = 500;
const TEST_HINT = "on a test runtime, start it and call finish to move the clock";

export interface StartOptions {
  /** By default a new id. Give one, so that a retry starts no second instance. */
  id?: string;
  input?: unknown;
}

export interface WaitOptions {
  /** By default 60. The saga goes on when the wait gives up. */
  waitSeconds?: number;
}

/** An instance of a saga. */
export interface SagaStatus<T = unknown> {
  id: string;
  name: string;
  /** Such as `RUNNING`, and in the end `COMPLETED`, `FAILED` or `TERMINATED`. */
  status: string;
  output: T | undefined;
  /** Why it has failed. */
  reason: string | undefined;
}

/** The sagas of this app. */
export class Sagas {
  constructor(private readonly transport: Transport) {}

  /** Starts an instance and returns its id. Starting an id again changes nothing, not even the input. */
  async start(name: string, { id, input }: StartOptions = {}): Promise<string> {
    checkNotEmpty(id, "the id");
    try {
      const request = { query: { instanceID: id }, body: input };
      return (await this.transport.json<api.SagaInstance>(api.startSaga(name), request)).instanceID;
    } catch (error) {
      if (!id || !(error instanceof OutriggerError) || error.status !== CONFLICT) throw error;
      const existing = await this.status(id);
      if (existing.name === name) return id;
      throw new Conflict(`the id ${id} belongs to an instance of ${existing.name}`, error);
    }
  }

  /** Starts an instance and waits for its output. */
  async run<T = unknown>(name: string, options: StartOptions & WaitOptions = {}): Promise<T> {
    return this.wait<T>(await this.start(name, options), options);
  }

  /** Waits for the output. Throws `SagaFailed` if the instance was compensated or terminated. */
  async wait<T = unknown>(
    id: string,
    { waitSeconds = DEFAULT_WAIT_SECONDS }: WaitOptions = {},
  ): Promise<T> {
    const deadline = performance.now() + waitSeconds * MS_PER_SECOND;
    for (let pauseMs = FIRST_POLL_MS; ; pauseMs = Math.min(2 * pauseMs, MAX_POLL_MS)) {
      const { status, output, reason } = await this.status(id);
      if (status === "COMPLETED") return (output ?? null) as T;
      if (status === "FAILED" || status === "TERMINATED")
        throw new SagaFailed(id, reason ?? status.toLowerCase());
      const leftMs = deadline - performance.now();
      if (leftMs <= 0)
        throw new OutriggerError(
          `the saga ${id} is still ${status} after ${waitSeconds} s (${TEST_HINT})`,
        );
      await sleep(Math.min(pauseMs, leftMs));
    }
  }

  /** The instance as it is now. */
  async status<T = unknown>(id: string): Promise<SagaStatus<T>> {
    const found = await this.transport.json<api.WorkflowStatus>(
      api.getWorkflow(WORKFLOW_COMPONENT, id),
    );
    const output = found.properties["dapr.workflow.output"];
    return {
      id,
      name: found.workflowName,
      status: found.runtimeStatus,
      output: output ? (parseJson(output) as T) : undefined,
      reason: found.properties["dapr.workflow.failure.error_message"],
    };
  }

  /** Sends a signal to the step that waits for it, now or later. */
  async signal(id: string, signal: string, data: unknown = null): Promise<void> {
    await this.transport.send(api.raiseEventWorkflow(WORKFLOW_COMPONENT, id, signal), {
      body: data,
    });
  }

  /** Has the instance compensated, unless it has passed its pivot. Use `wait` for the outcome. */
  async cancel(id: string): Promise<void> {
    await this.transport.send(api.cancelSaga(id));
  }
}

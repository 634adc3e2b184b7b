// Starts the workflows of an app, and talks to their instances.

import {
  checkNotEmpty,
  Conflict,
  OutriggerError,
  Rejected,
  TimedOut,
  WorkflowFailed,
} from "../errors.js";
import * as api from "../generated.js";
import { parseJson } from "../json.js";
import type { Fields, Route } from "../route.js";
import { MS_PER_SECOND } from "../time.js";
import { CONFLICT, NO_CONTENT, type Transport } from "../transport.js";
import type {
  Arguments,
  Declaration,
  Given,
  Signal,
  SignalArguments,
  Update,
  Workflow,
  WorkflowQuery,
} from "./definitions.js";
import { dump, load } from "./payloads.js";

export const COMPONENT = "dapr";
/** A longer wait is made of several requests. */
const POLL_MS = 30_000;

export interface WorkflowStartOptions {
  /** If an instance has this id, you get that one, whatever its input. So a retry is safe. */
  id?: string;
  /** An instance with the id that has ended is replaced instead. */
  reuseId?: boolean;
  tags?: Record<string, string>;
}

export interface WorkflowStatus {
  id: string;
  /** That of the workflow. */
  name: string;
  /** Such as `RUNNING`, `STALLED` or `COMPLETED`. */
  status: string;
  customStatus: unknown;
  error?: string;
}

interface RequestOptions {
  /** With an id, it is taken once, however often you send it. */
  id?: string;
  timeoutSeconds?: number;
}

/** An instance of a workflow whose result is an `R`. */
export class WorkflowHandle<R> {
  readonly id: string;
  /** Whether it was `start` that has made the instance just now. */
  readonly isNew: boolean;
  readonly #transport: Transport;
  readonly #app: Fields;

  /** @internal */
  constructor(transport: Transport, workflow: Declaration, id: string, isNew: boolean) {
    this.id = id;
    this.isNew = isNew;
    this.#transport = transport;
    this.#app = { appID: workflow.app };
  }

  /**
   * Waits for the end. Throws the workflow's `Rejected`, or `WorkflowFailed`. After `TimedOut`,
   * the instance runs on.
   */
  async result({ timeoutSeconds = Infinity } = {}): Promise<R> {
    const deadline = Date.now() + timeoutSeconds * MS_PER_SECOND;
    const route = api.getWorkflowResult(COMPONENT, this.id);
    for (let leftMs = timeoutSeconds * MS_PER_SECOND; leftMs > 1; leftMs = deadline - Date.now()) {
      const options = {
        query: this.#app,
        timeoutSeconds: Math.min(leftMs, POLL_MS) / MS_PER_SECOND,
      };
      try {
        const { status, text } = await this.#transport.send(route, options);
        if (status !== NO_CONTENT) return this.#outcome(parseJson(text) as api.WorkflowResult);
      } catch (error) {
        const isTimeout = error instanceof OutriggerError && error.cause instanceof TimedOut;
        if (!isTimeout || leftMs > POLL_MS) throw error;
        break;
      }
    }
    throw new TimedOut(`the workflow ${this.id} has not ended yet`);
  }

  /** Sends a signal, and returns once it is stored. Throws `WorkflowEnded` if it is too late. */
  async signal<T>(
    signal: Signal<T>,
    ...[data, options]: SignalArguments<T, RequestOptions>
  ): Promise<void> {
    await this.#ask(api.signalWorkflow(COMPONENT, this.id, signal.name), signal, data, options);
  }

  /** Asks the instance, which may have ended. */
  query<I, V>(query: WorkflowQuery<I, V>, ...[input]: Arguments<I>): Promise<V> {
    return this.#ask(api.queryWorkflow(COMPONENT, this.id, query.name), query, input);
  }

  /**
   * Returns the handler's answer once it is stored. Throws its `Rejected`, or `WorkflowEnded`.
   * After any other error, the update may still happen: repeat it with the same `id`.
   */
  update<I, V>(
    update: Update<I, V>,
    ...[input, options]: Arguments<I, RequestOptions>
  ): Promise<V> {
    return this.#ask(api.updateWorkflow(COMPONENT, this.id, update.name), update, input, options);
  }

  /** Asks the instance to undo its work and to end. It does not wait for that. */
  async cancel(): Promise<void> {
    await this.#transport.send(api.cancelWorkflow(COMPONENT, this.id), { query: this.#app });
  }

  /** Ends the instance and its children at once. No more of their code runs. */
  async terminate(): Promise<void> {
    await this.#transport.send(api.terminateWorkflow(COMPONENT, this.id), { query: this.#app });
  }

  /** The instance as it is now. */
  async status(): Promise<WorkflowStatus> {
    const route = api.getWorkflow(COMPONENT, this.id);
    const found = await this.#transport.json<api.WorkflowStatus>(route, { query: this.#app });
    return {
      id: this.id,
      name: found.workflowName,
      status: found.runtimeStatus,
      customStatus: load(found.properties["dapr.workflow.custom_status"]),
      error: found.properties["dapr.workflow.failure.error_message"] ?? found.error?.message,
    };
  }

  #outcome({ rejected, runtimeStatus, error, output }: api.WorkflowResult): R {
    if (rejected) throw new Rejected(error ?? "");
    if (runtimeStatus === "COMPLETED") return load(output) as R;
    const reason = error || output || "no reason was given";
    throw new WorkflowFailed(`the workflow ${this.id} is ${runtimeStatus}: ${reason}`);
  }

  async #ask<V>(
    route: Route,
    { title }: Declaration,
    input: unknown,
    { id, timeoutSeconds }: RequestOptions = {},
  ): Promise<V> {
    checkNotEmpty(id, "the id");
    const json = dump(input, `the input of ${title}`);
    const query = { ...this.#app, requestID: id };
    return load((await this.#transport.send(route, { json, query, timeoutSeconds })).text) as V;
  }
}

/** The workflows of this app, and those of `remoteWorkflow`. */
export class Workflows {
  readonly #transport: Transport;

  /** @internal */
  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Starts an instance, and returns once it is stored. */
  async start<I, R>(
    workflow: Workflow<I, R>,
    ...[input, options = {}]: Arguments<I, WorkflowStartOptions>
  ): Promise<WorkflowHandle<R>> {
    const { id, reuseId = false, tags = {} } = options;
    checkNotEmpty(id, "the id");
    const query: Fields = { appID: workflow.app, instanceID: id, reuseId };
    for (const [name, value] of Object.entries(tags)) query[`tag.${name}`] = value;
    const json = dump(input, `the input of ${workflow.title}`);
    try {
      const route = api.startWorkflow(COMPONENT, workflow.name);
      const started = await this.#transport.json<{ instanceID: string }>(route, { json, query });
      return new WorkflowHandle(this.#transport, workflow, started.instanceID, true);
    } catch (error) {
      if (id === undefined || !(error instanceof OutriggerError) || error.status !== CONFLICT)
        throw error;
      const existing = this.get(workflow, id);
      const { name } = await existing.status();
      if (name === workflow.name) return existing;
      const { code, status } = error;
      throw new Conflict(`the id ${id} belongs to an instance of ${name}`, { code, status });
    }
  }

  /** Sends a signal to the instance `id`, and starts that if it is absent or has ended. */
  async signalWithStart<T, I, R>(
    signal: Signal<T>,
    data: Given<T>,
    workflow: Workflow<I, R>,
    input: Given<I>,
    { id }: { id: string },
  ): Promise<WorkflowHandle<R>> {
    const handle = this.get(workflow, id);
    await this.#transport.send(api.signalWithStartWorkflow(COMPONENT, workflow.name), {
      json: dump({ event: signal.name, data, input: input ?? null }, signal.title),
      query: { appID: workflow.app, instanceID: id },
    });
    return handle;
  }

  /** The instance `id`. This makes no request. */
  get<I, R>(workflow: Workflow<I, R>, id: string): WorkflowHandle<R> {
    checkNotEmpty(id, "the id");
    return new WorkflowHandle(this.#transport, workflow, id, false);
  }
}

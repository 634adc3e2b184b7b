// What the code of a workflow can do.

import { types } from "node:util";
import { sha256 } from "../digest.js";
import type { PublishOptions } from "../events.js";
import type { TurnCommand } from "../generated.js";
import { MS_PER_SECOND } from "../time.js";
import * as builtins from "./builtins.js";
import {
  type Arguments,
  type Declaration,
  type Definition,
  type Given,
  type Retry,
  retryPolicy,
  type Signal,
  type SignalArguments,
  type Step,
  type Update,
  type Workflow,
  type WorkflowQuery,
} from "./definitions.js";
import { unguarded } from "./guard.js";
import type { Instance } from "./instance.js";
import { dump, loadInput, messageOf } from "./payloads.js";
import { type Contender, Race, timestamp, type Wait, Waiter, Work } from "./waits.js";

const HEX = 16;
/** A number holds 52 bits exactly. */
const RANDOM_DIGITS = 13;
const UUID_PARTS = /^(.{8})(.{4})(.{3})(.{3})(.{12}).*/;

/** How long to wait: for some seconds, or until a time. */
export type Timeout = { timeoutSeconds: number } | { deadline: Date };
type Log = Pick<Console, "debug" | "info" | "warn" | "error">;
type Winner<All extends readonly Contender[]> = {
  [Index in keyof All]: {
    index: Index extends `${infer Position extends number}` ? Position : number;
    value: All[Index] extends Contender<infer T> ? T : never;
  };
}[number];

/** The first argument of a workflow. All that it gives is the same in every replay. */
export class WorkflowContext {
  /** The id of the instance. */
  readonly id: string;
  readonly #instance: Instance;
  #patches?: Map<string, boolean>;
  #awaitsUpdates = false;
  #draws = 0;

  /** @internal */
  constructor(instance: Instance) {
    this.#instance = instance;
    this.id = instance.id;
  }

  /** Starts a step. Awaiting it gives its result, or throws its `Rejected` or `StepFailed`. */
  step<I, R>(step: Step<I, R>, ...[input, options]: Arguments<I, { retry?: Retry }>): Wait<R> {
    const message = this.#message("step", step, input);
    const retry = retryPolicy(options?.retry ?? step.options.retry);
    return new Work<R>(this.#instance, step, message, retry).promise;
  }

  /** Starts a child workflow, which is awaited like a step. */
  child<I, R>(
    workflow: Workflow<I, R>,
    ...[input, options]: Arguments<I, { id?: string }>
  ): Wait<R> {
    const message = { ...this.#message("workflow", workflow, input), id: options?.id };
    return new Work<R>(this.#instance, workflow, message).promise;
  }

  /** Calls an app as a step, with an idempotency key. A final 4xx throws `Rejected`. */
  call<T = unknown>(
    app: string,
    path: string,
    body: unknown = null,
    { method = "POST", retry }: { method?: string; retry?: Retry } = {},
  ): Wait<T> {
    return this.step(builtins.call, { app, method, path, body }, { retry }) as Wait<T>;
  }

  /** Publishes an event once, as a step with a transaction. */
  publish(
    topic: string,
    data: unknown,
    options: Pick<PublishOptions, "partitionKey"> = {},
  ): Wait<void> {
    return this.step(builtins.publish, {
      topic,
      data: data ?? null,
      key: options.partitionKey ?? null,
    });
  }

  /** Has a step run if the workflow is cancelled or throws `Rejected`; the last one first. */
  compensate<I>(step: Step<I>, ...[input]: Arguments<I>): void {
    const instance = this.#instance;
    const message = this.#message("step", step, input);
    const place = instance.callSite();
    const retry = retryPolicy(step.options.retry);
    instance.checkOpen();
    instance.compensations.push(() => new Work(instance, step, message, retry, place).promise);
  }

  /** Waits for some seconds, or until a time. */
  sleep(time: number | Date): Wait<undefined> {
    const timeout = typeof time === "number" ? { timeoutSeconds: time } : { deadline: time };
    return this.#timed<undefined>("sleep", "", timeout, undefined).promise;
  }

  /** Waits until `condition` holds, as after an update. Gives `false` at the timeout. */
  until(condition: () => unknown, timeout?: Timeout): Wait<boolean> {
    const holds = condition();
    if (holds instanceof Promise) throw new TypeError("the condition of ctx.until cannot be async");
    const waiter = this.#timed<boolean>("sleep", "", timeout, false);
    if (holds) waiter.resolve(true);
    else {
      this.#instance.conditions.set(waiter as Waiter, () => {
        if (!condition()) return false;
        waiter.resolve(true);
        return true;
      });
    }
    return waiter.promise;
  }

  /** Takes the oldest `signal` that has arrived, or waits for one. Gives `undefined` at the timeout. */
  wait<T>(signal: Signal<T>): Wait<T>;
  wait<T>(signal: Signal<T>, timeout: Timeout | undefined): Wait<T | undefined>;
  wait<T>(signal: Signal<T>, timeout?: Timeout): Wait<unknown> {
    checkKind(signal, "signal");
    const waiter = this.#timed<unknown>("wait", signal.name, timeout, undefined);
    // Even a signal that is there is taken only when all code waits, so no loser of a race takes one.
    this.#instance.conditions.set(waiter, () => {
      const data = this.#takeSignal(signal);
      if (data === undefined) return false;
      // The signal itself shows the runtime that a wait without a timeout is over.
      waiter.resolve(data, timeout !== undefined);
      return true;
    });
    return waiter.promise;
  }

  /**
   * The index and the value of the first to end. The others are withdrawn. A contender is what a
   * method of the context returns, or an async function, whose waits then throw `Cancelled`.
   */
  race<const All extends readonly Contender[]>(contenders: All): Wait<Winner<All>> {
    return new Race(this.#instance, contenders).promise as Wait<Winner<All>>;
  }

  /**
   * Sets the handler of a query or an update. That of a query only reads. Updates are handled one
   * after the other; the handler may await steps, and refuses by throwing `Rejected` before it
   * changes anything.
   */
  on<I, R>(query: WorkflowQuery<I, R>, handle: (input: Given<I>) => Given<R>): void;
  on<I, R>(update: Update<I, R>, handle: (input: Given<I>) => Given<R> | Promise<Given<R>>): void;
  on(request: Declaration, handle: (input: never) => unknown): void {
    if (request.kind !== "query") checkKind(request, "update");
    // What it did after its first `await` could no longer be told from the workflow's own code.
    else if (types.isAsyncFunction(handle))
      throw new TypeError(`the handler of ${request.title} cannot be async`);
    this.#instance.checkOpen();
    const { queries, updates } = this.#instance;
    (request.kind === "query" ? queries : updates).set(request.name, { request, handle });
  }

  /** Waits until no handler of an update is at work, and so may still change the state. */
  updatesDone(): Wait<boolean> {
    this.#instance.checkOpen();
    this.#awaitsUpdates = true;
    return this.until(() => !this.#instance.isHandlingUpdate);
  }

  /** Sends a signal to another instance, exactly once. It is dropped if there is none. */
  send<T>(
    id: string,
    signal: Signal<T>,
    ...[data, options]: SignalArguments<T, { app?: string }>
  ): void {
    const instance = this.#instance;
    const input = dump(data, `the data of ${signal.title}`, instance.maxBytes);
    const message: TurnCommand = {
      type: "send",
      number: 0,
      name: signal.name,
      id,
      input,
      app: options?.app,
    };
    instance.checkOpen();
    instance.journal.add({ message, place: instance.callSite() });
  }

  /**
   * Return this to start the workflow again with an empty history, and without its compensations.
   * The new run gets the signals and updates that this one has not taken.
   */
  continueAsNew<I>(workflow: Workflow<I>, ...[input]: Arguments<I>): Promise<never> {
    const instance = this.#instance;
    const message = this.#message("workflow", workflow, input);
    instance.checkOpen();
    if (workflow.name !== instance.name)
      throw new TypeError(`${instance.name} cannot continue as ${workflow.title}`);
    // Also if no handler is at work just now, so that the first test finds the mistake.
    if (instance.isHandlingUpdate || (instance.updates.size > 0 && !this.#awaitsUpdates))
      throw new TypeError("await ctx.updatesDone() first, or the input may miss an update");
    // It is not thrown, so that no `catch` takes it for a failure.
    instance.continuation = { input: message.input };
    return Promise.resolve(instance.continuation as never);
  }

  /** When the event has arrived that the code is handling. */
  now(): Date {
    return new Date(this.#instance.now);
  }

  /** A number from 0 up to 1, which is not secret. */
  random(): number {
    return parseInt(this.#draw().slice(0, RANDOM_DIGITS), HEX) / HEX ** RANDOM_DIGITS;
  }

  /** A new id, which is not secret. */
  uuid(): string {
    return this.#draw().replace(UUID_PARTS, "$1-$2-4$3-8$4-$5");
  }

  /** True, unless older code has taken this instance past this point. Put new steps under it. */
  patched(name: string): boolean {
    const { turn, isReplaying, newPatches } = this.#instance;
    this.#patches ??= new Map();
    if (!this.#patches.has(name)) {
      this.#instance.checkOpen();
      this.#patches.set(name, !isReplaying || (turn.patches ?? []).includes(name));
      if (!isReplaying) newPatches.push(name);
    }
    return this.#patches.get(name) === true;
  }

  /** Sets the custom status, which operators see and can search for. */
  setStatus(status: unknown): void {
    this.#instance.checkOpen();
    this.#instance.newStatus = dump(status, "the status", this.#instance.maxBytes);
  }

  /** The console, but silent in a replay. */
  get log(): Log {
    const at =
      (level: keyof Log) =>
      (...parts: unknown[]) => {
        if (!this.isReplaying)
          unguarded(() => {
            console[level](...parts);
          });
      };
    return { debug: at("debug"), info: at("info"), warn: at("warn"), error: at("error") };
  }

  /** For metrics and logs. Nothing else may depend on it. */
  get isReplaying(): boolean {
    return this.#instance.isReplaying;
  }

  /** Lets `work` read the clock or do I/O, as for metrics. The workflow must not depend on it. */
  unchecked(work: () => void): void {
    unguarded(work);
  }

  #draw(): string {
    // A query that drew a number would change those of the workflow.
    this.#instance.checkOpen();
    return sha256(`${this.#instance.run}\n${this.#draws++}`);
  }

  #message(
    kind: Definition["kind"],
    definition: Definition,
    input: unknown,
  ): TurnCommand & { input: string } {
    checkKind(definition, kind);
    const { name, app, title } = definition;
    const text = dump(input, `the input of ${title}`, this.#instance.maxBytes);
    return { type: kind === "step" ? "step" : "child", number: 0, name, input: text, app };
  }

  #timed<T>(
    type: "sleep" | "wait",
    name: string,
    timeout: Timeout | undefined,
    atTimeout: T,
  ): Waiter<T> {
    const at = timeout && this.#timeOf(timeout);
    const waiter = new Waiter<T>(this.#instance);
    // A wait for a signal is stored even without a timeout, so that operators see it.
    if (timeout || type === "wait")
      waiter.ask({ type, number: 0, name, at }, () => {
        waiter.resolve(atTimeout);
      });
    return waiter;
  }

  #timeOf(timeout: Timeout): number {
    if ("deadline" in timeout) return timestamp(Number(timeout.deadline));
    return timestamp(this.#instance.now + timeout.timeoutSeconds * MS_PER_SECOND);
  }

  /** Removes the oldest signal of this name, and returns its data. */
  #takeSignal(signal: Declaration): unknown {
    const { signals } = this.#instance;
    const wanted = signal.name.toLowerCase();
    for (
      let index;
      (index = signals.findIndex(({ name }) => name?.toLowerCase() === wanted)) >= 0;
    ) {
      const [event] = signals.splice(index, 1);
      try {
        return loadInput(signal, event?.value) ?? true;
      } catch (error) {
        // Otherwise one mistake of a sender would stop the instance until a deploy.
        this.log.error("the workflow %s skips a signal: %s", this.id, messageOf(error));
      }
    }
    return undefined;
  }
}

function checkKind(given: Partial<Declaration> | undefined, kind: string): void {
  if (given?.kind !== kind)
    throw new TypeError(`${given?.name ?? "the argument"} is not declared with ${kind}()`);
}

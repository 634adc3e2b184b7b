// One run of a workflow's code: it is given the events of each turn, and says where it stands.
//
// The code runs until it waits after each single event. So a replay takes the same path, however
// the events were grouped into turns.
//
// A cancellation does not interrupt a step. The instance *stops*: it starts nothing new, and waits
// for its running steps and children. Only then is the code interrupted, and its work undone.

import { nextTick } from "node:process";
import { served } from "../context.js";
import { Cancelled, Rejected } from "../errors.js";
import type * as api from "../generated.js";
import { WorkflowContext } from "./context.js";
import type { Declaration, Workflow } from "./definitions.js";
import { NotDeterministic, unguarded } from "./guard.js";
import { Journal, MESSAGES, WORK } from "./journal.js";
import {
  describe,
  dump,
  loadInput,
  messageOf,
  type Payload,
  type TurnResult,
  wellFormed,
} from "./payloads.js";
import { currentFrames, framesOf, placeIn, UNKNOWN_PLACE } from "./places.js";
import type { Waiter } from "./waits.js";

/** The usual limit of a value, for a replay without a runtime. */
const DEFAULT_MAX_BYTES = 4 << 20;
/** Taken at once, since a test may fake it later. */
const afterMicrotasks = nextTick;

export type Handlers = Map<string, { request: Declaration; handle: (input: never) => unknown }>;
type Ending = Pick<TurnResult, "outcome" | "value" | "error">;

/** The runtime knows this name, and gives the work to another worker. */
export class NotRegistered extends Error {
  override name = "NotRegistered";
}

class CompensationFailed extends Error {
  override name = "CompensationFailed";
}

export class Instance {
  readonly journal = new Journal();
  name = "";
  /** The time of the turn, in milliseconds. */
  now = 0;
  turn: api.WorkflowTurn = { time: 0, events: [], commands: [] };
  isReplaying = true;
  maxBytes = DEFAULT_MAX_BYTES;
  /** Whether each wait remembers its line. That is slow, so it is done only to explain an error. */
  tracesCalls = false;
  /** Called whenever the code gets an event. */
  onActivation?: () => void;
  /** What pauses the instance, if anything does. */
  failure?: { error: unknown };

  readonly waiters = new Set<Waiter>();
  /** Each function settles its waiter if it can, and says whether it has. */
  readonly conditions = new Map<Waiter, () => boolean>();
  readonly signals: api.TurnEvent[] = [];
  readonly queries: Handlers = new Map();
  readonly updates: Handlers = new Map();
  readonly compensations: (() => Promise<unknown>)[] = [];
  newPatches: string[] = [];
  newStatus?: string;
  /** What the workflow has to return, once it has asked to continue as new. */
  continuation?: { input: string };
  isHandlingUpdate = false;

  readonly #context = { branch: { instance: this } };
  readonly #queuedUpdates: api.TurnEvent[] = [];
  #phase: "between turns" | "turn" | "query" = "between turns";
  #isCancelled = false;
  /** Whether the code has yet to see the cancellation. */
  #isCancelPending = false;
  #isStopping = false;
  #hasStoppedForUndo = false;
  #isUndoing = false;
  /** How the function has ended. The run may still have to undo its work. */
  #outcome?: Ending;
  #ending?: Ending;

  constructor(
    readonly id: string,
    readonly run: string,
    private readonly workflows: ReadonlyMap<string, Workflow>,
  ) {}

  /** Throws `Diverged` or `NotRegistered`. */
  async replay(turns: api.WorkflowTurn[], maxBytes = DEFAULT_MAX_BYTES): Promise<void> {
    // What follows has to run in a microtask.
    await Promise.resolve();
    for (const turn of turns) {
      // The limit may have been higher when the turn was stored.
      this.maxBytes = turn.commands.reduce(
        (most, { input }) => Math.max(most, Buffer.byteLength(input ?? "")),
        maxBytes,
      );
      await this.#apply(turn);
      this.journal.match(turn.commands, () => this.#state());
      this.newPatches = [];
      this.newStatus = undefined;
    }
  }

  /** Runs a new turn, after `replay`. */
  async advance(turn: api.WorkflowTurn, maxBytes: number): Promise<void> {
    this.isReplaying = false;
    this.maxBytes = maxBytes;
    await this.#apply(turn);
    this.isReplaying = true;
  }

  /** Ends the turn that `advance` has run. */
  result(token: string): TurnResult {
    if (this.failure) {
      const { error } = this.failure;
      const place = error instanceof NotDeterministic ? undefined : placeIn(framesOf(error));
      return { token, outcome: "raised", error: describe(error, place) };
    }
    // While it stops, nothing new begins. At its end, nothing waits for a timer.
    const types = this.#isStopping ? MESSAGES : this.#ending && [...MESSAGES, ...WORK];
    const result: TurnResult = {
      token,
      outcome: "waiting",
      ...this.#ending,
      ...this.journal.flush(types),
      patches: this.newPatches.splice(0),
      status: this.newStatus,
    };
    this.newStatus = undefined;
    if (result.outcome === "continued") {
      result.carried = [...this.signals, ...this.#queuedUpdates];
      if (this.#isCancelPending) result.carried.push({ type: "cancel" });
    } else if (this.#ending && this.signals.length > 0) {
      const names = [...new Set(this.signals.map(({ name }) => name))].join(", ");
      console.warn("the workflow %s has ended without taking signals: %s", this.id, names);
    }
    return result;
  }

  answer(token: string, { name, input }: api.WorkflowQuery, maxBytes: number): TurnResult {
    const call = prepare(this.queries, "query", name, input);
    if (typeof call !== "function") return { token, outcome: "raised", error: call };
    this.#phase = "query";
    try {
      const answer = call();
      if (answer instanceof Promise) {
        answer.catch(() => undefined);
        throw new TypeError(`the handler of the query ${name} cannot be async`);
      }
      return { token, outcome: "returned", value: dump(answer, `the answer to ${name}`, maxBytes) };
    } catch (error) {
      return { token, outcome: "raised", error: describe(error) };
    } finally {
      this.#phase = "between turns";
    }
  }

  fail(error: unknown): void {
    this.failure ??= { error };
  }

  /** Throws unless the code may change the instance now. */
  checkOpen(): void {
    if (this.#phase === "turn") return;
    if (this.#phase === "query") throw new TypeError("a query must not start anything, or wait");
    const error = new NotDeterministic(`${here()} runs after a wait that did not come from ctx`);
    this.fail(error);
    throw error;
  }

  callSite(): string | undefined {
    return this.tracesCalls ? here() : undefined;
  }

  async #apply(turn: api.WorkflowTurn): Promise<void> {
    this.turn = turn;
    this.#phase = "turn";
    for (const event of turn.events) {
      this.onActivation?.();
      if (event.type === "update" && !this.#admit(event)) continue;
      this.now = Math.max(this.now, Number(turn.time));
      this.#take(event);
      do await this.#idle();
      while (!this.failure && !this.#ending && this.#proceed());
    }
    this.#phase = "between turns";
  }

  /** Called from a microtask, this waits until no other is left, and so until all code waits. */
  #idle(): Promise<void> {
    return new Promise((resolve) => {
      afterMicrotasks(resolve);
    });
  }

  /**
   * Whether a handler begins for this update now. If not, no code runs and no time passes, since the
   * history leaves out an update that turns out to be unhandled.
   */
  #admit(update: api.TurnEvent): boolean {
    if (this.#takesUpdates()) return this.#callFor(update) !== undefined;
    this.#queuedUpdates.push(update);
    return false;
  }

  #takesUpdates(): boolean {
    return !(this.isHandlingUpdate || this.#outcome || this.#isStopping || this.failure);
  }

  /** The call of the handler. Refuses an update that no handler can take. */
  #callFor({ name, id, value }: api.TurnEvent): (() => unknown) | undefined {
    const call = served.run(this.#context, () =>
      prepare(this.updates, "update", name ?? "", value),
    );
    if (typeof call === "function") return call;
    // The history never has this answer, so a replay would send it again.
    if (!this.isReplaying)
      this.journal.add({ message: { type: "reply", number: 0, name: id ?? "", error: call } });
    return undefined;
  }

  #take(event: api.TurnEvent): void {
    switch (event.type) {
      case "start": {
        this.name = event.name ?? "";
        const workflow = this.workflows.get(this.name);
        if (!workflow) throw new NotRegistered(`no workflow is called ${this.name}`);
        void served.run(this.#context, () => this.#run(workflow, event.value));
        break;
      }
      case "done":
      case "failed": {
        const command = this.journal.close(event.number ?? 0);
        // Such a failure is probably the stop's own doing. The interruption follows.
        if (!this.#isStopping || event.type === "done") command?.onOutcome?.(event);
        break;
      }
      case "signal":
        this.signals.push(event);
        break;
      case "update":
        this.#queuedUpdates.push(event);
        break;
      case "cancel":
        this.#cancel();
    }
  }

  #cancel(): void {
    // An operator gives up a paused instance like this. A failed compensation is never skipped.
    if (this.failure && !this.#isUndoing) {
      this.failure = undefined;
      this.#outcome ??= { outcome: "cancelled" };
    } else if (this.#isCancelled) return;
    this.#isCancelled = this.#isCancelPending = true;
    if (!this.#outcome) this.#stop();
  }

  #stop(): void {
    this.#isStopping = true;
    for (const command of this.journal.running()) this.journal.withdraw(command);
  }

  /** Does one thing that lets code run, if there is any. */
  #proceed(): boolean {
    return (
      this.#wake() || this.#handleUpdate() || this.#end() || this.#interrupt() || this.#unstick()
    );
  }

  /** Wakes one waiter, since what it does may end the condition of the next. */
  #wake(): boolean {
    for (const [waiter, settle] of this.conditions) {
      try {
        if (served.run(this.#context, settle)) return true;
      } catch (error) {
        waiter.reject(error);
        return true;
      }
    }
    return false;
  }

  #handleUpdate(): boolean {
    const update = this.#takesUpdates() ? this.#queuedUpdates.shift() : undefined;
    if (!update) return false;
    const call = this.#callFor(update);
    if (call) void served.run(this.#context, () => this.#update(update, call));
    return true;
  }

  #interrupt(): boolean {
    if (!this.#isStopping || this.journal.running().length > 0) return false;
    this.#isStopping = this.#isCancelPending = false;
    const error = new Cancelled("the workflow is being undone");
    for (const waiter of [...this.waiters]) waiter.cancel(error);
    return true;
  }

  /** Deals with code that awaits only promises of its own, which `Cancelled` cannot reach. */
  #unstick(): boolean {
    if (this.waiters.size > 0 || this.#isStopping || this.#isUndoing) return false;
    if (this.#isCancelled && !this.#outcome) {
      this.#outcome = { outcome: "cancelled" };
      return true;
    }
    if (this.#hasStoppedForUndo && this.isHandlingUpdate) {
      this.isHandlingUpdate = false;
      return true;
    }
    // The handler of a later update might settle such a promise.
    if (!this.#outcome && this.updates.size === 0)
      this.fail(
        new NotDeterministic(`the workflow ${this.name} awaits a promise that is not from ctx`),
      );
    return false;
  }

  #end(): boolean {
    if (!this.#outcome || this.#isUndoing) return false;
    if (this.#outcome.outcome === "returned" || this.#outcome.outcome === "continued") {
      // An update that has begun gets its answer.
      if (!this.isHandlingUpdate) this.#ending = this.#outcome;
      return !this.isHandlingUpdate;
    }
    // Other branches may still be at work, and may add compensations.
    if (!this.#hasStoppedForUndo) {
      this.#hasStoppedForUndo = true;
      this.#stop();
      return true;
    }
    if (this.#isStopping || this.isHandlingUpdate) return false;
    this.#isUndoing = true;
    void served.run(this.#context, () => this.#undo());
    return true;
  }

  async #run(workflow: Workflow, input: Payload): Promise<void> {
    try {
      const output = await workflow.run(
        new WorkflowContext(this),
        loadInput(workflow, input) as never,
      );
      if (this.continuation && output !== this.continuation)
        throw new TypeError(`${workflow.title} must return what ctx.continueAsNew() returns`);
      this.#outcome ??= this.continuation
        ? { outcome: "continued", value: this.continuation.input }
        : {
            outcome: "returned",
            value: dump(output, `the result of ${workflow.title}`, this.maxBytes),
          };
    } catch (thrown) {
      const error = soleCause(thrown);
      if (error instanceof Rejected)
        this.#outcome ??= { outcome: "rejected", error: refusal(error) };
      else if (error instanceof Cancelled && this.#isCancelled)
        this.#outcome ??= { outcome: "cancelled" };
      else this.fail(error);
    }
  }

  async #update(update: api.TurnEvent, call: () => unknown): Promise<void> {
    const name = update.name ?? "";
    const message: api.TurnCommand = { type: "reply", number: 0, name: update.id ?? "" };
    this.isHandlingUpdate = true;
    try {
      message.input = dump(await call(), `the answer to ${name}`, this.maxBytes);
    } catch (thrown) {
      const error = soleCause(thrown);
      if (!(error instanceof Rejected || error instanceof Cancelled)) {
        this.fail(error);
        return;
      }
      message.error = refusal(error);
    } finally {
      this.isHandlingUpdate = false;
    }
    this.journal.add({ message, place: `the handler of ${name}`, ignoresInput: true });
  }

  async #undo(): Promise<void> {
    try {
      for (let undo; (undo = this.compensations.pop());) await undo();
      this.#ending = this.#outcome;
    } catch (error) {
      // A refusal too: the work is not undone, so somebody has to look at it.
      this.fail(new CompensationFailed(messageOf(error)));
    }
  }

  #state(): string {
    if (this.failure) {
      const { error } = this.failure;
      return `the code throws "${messageOf(error)}" at ${placeIn(framesOf(error)) ?? UNKNOWN_PLACE}`;
    }
    if (this.#outcome) return `the workflow ${this.name} has ended`;
    return `the code waits at ${[...this.waiters].at(-1)?.place ?? UNKNOWN_PLACE}`;
  }
}

function here(): string {
  return placeIn(unguarded(currentFrames)) ?? UNKNOWN_PLACE;
}

function refusal({ message }: Error): api.CodeError {
  return { type: "Rejected", message: wellFormed(message) };
}

/** The call of a handler, or the error for a request that no handler can take. */
function prepare(
  handlers: Handlers,
  noun: string,
  name: string,
  text: Payload,
): (() => unknown) | api.CodeError {
  const handler = handlers.get(name);
  if (!handler) {
    const known = [...handlers.keys()].join(", ") || "none";
    const message = `the workflow has no handler for the ${noun} ${name}; it has: ${known}`;
    return { type: "Unhandled", message };
  }
  try {
    const input = loadInput(handler.request, text);
    return () => handler.handle(input as never);
  } catch (error) {
    return { type: "Unhandled", message: wellFormed(messageOf(error)) };
  }
}

/** The error that stands for those of `Promise.any`: a bug, if there is one, or a refusal. */
function soleCause(error: unknown): unknown {
  if (!(error instanceof AggregateError)) return error;
  const causes = error.errors.map(soleCause);
  const isBug = (cause: unknown) => !(cause instanceof Rejected || cause instanceof Cancelled);
  return causes.find(isBug) ?? causes[0] ?? error;
}

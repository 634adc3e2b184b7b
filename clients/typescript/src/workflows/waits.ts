// What the code of a workflow waits for: steps, children, timers, conditions and races.

import { served } from "../context.js";
import { Cancelled, Rejected, StepFailed } from "../errors.js";
import type { CodeError, TurnCommand, TurnEvent } from "../generated.js";
import { MS_PER_SECOND } from "../time.js";
import { type Definition, pauseSeconds, type Retry } from "./definitions.js";
import type { Instance } from "./instance.js";
import { BACKOFF, type Command } from "./journal.js";
import { load } from "./payloads.js";

const WAITER = Symbol("waiter");
/** The end of the year 9999. */
const MAX_DATE_MS = 253_402_300_799_000;

/** A promise of the context, which `ctx.race` can withdraw. */
export type Wait<T> = Promise<T> & { readonly [WAITER]: unknown };
export type Contender<T = unknown> = Wait<T> | (() => Promise<T>);

/** The code of an instance, or the part of it that one function in a race has started. */
export interface Branch {
  instance: Instance;
  parent?: Branch;
}

const ignore = () => undefined;

/** One wait, until it is settled. */
export class Waiter<T = unknown> {
  readonly promise: Wait<T>;
  readonly branch = served.getStore()?.branch;
  /** What the runtime is asked for just now. */
  command?: Command;
  readonly #resolve: (value: T) => void;
  readonly #reject: (error: unknown) => void;

  constructor(
    readonly instance: Instance,
    readonly place = instance.callSite(),
  ) {
    instance.checkOpen();
    const { promise, resolve, reject } = Promise.withResolvers<T>();
    this.#resolve = resolve;
    this.#reject = reject;
    this.promise = Object.assign(promise, { [WAITER]: this });
    instance.waiters.add(this as Waiter);
  }

  ask(message: TurnCommand, onOutcome: (event: TurnEvent) => void, ignoresInput = false): void {
    const { place } = this;
    this.command = this.instance.journal.add({ message, place, onOutcome, ignoresInput });
  }

  resolve(value: T, tell = true): void {
    if (this.#end(tell)) this.#resolve(value);
  }

  reject(error: unknown): void {
    if (!this.#end(true)) return;
    // The code may await it only after other waits, or never.
    this.promise.catch(ignore);
    this.#reject(error);
  }

  cancel(error: Cancelled): void {
    this.reject(error);
  }

  #end(tell: boolean): boolean {
    if (!this.instance.waiters.delete(this as Waiter)) return false;
    this.instance.conditions.delete(this as Waiter);
    if (this.command) this.instance.journal.withdraw(this.command, tell);
    return true;
  }
}

/** A time as the protocol has it. */
export function timestamp(milliseconds: number): number {
  if (Number.isNaN(milliseconds)) throw new RangeError("a timer needs seconds or a valid Date");
  return Math.min(Math.max(0, Math.round(milliseconds)), MAX_DATE_MS);
}

/** A step with its attempts, or a child workflow. */
export class Work<T> extends Waiter<T> {
  #attempts = 0;

  constructor(
    instance: Instance,
    private readonly definition: Definition,
    private readonly message: TurnCommand,
    private readonly retry?: Required<Retry>,
    place?: string,
  ) {
    super(instance, place);
    this.#attempt();
  }

  #attempt(): void {
    const { definition } = this;
    const ignoresInput = definition.kind === "step" && definition.options.compareInput === false;
    this.#attempts++;
    this.ask(
      { ...this.message },
      (event) => {
        this.#take(event);
      },
      ignoresInput,
    );
  }

  #take({ error, value, id }: TurnEvent): void {
    const { instance, retry } = this;
    if (!instance.waiters.has(this as Waiter)) return;
    if (!error) {
      this.resolve(load(value) as T);
    } else if (retry && id && this.#isRetried(id, error, retry)) {
      this.message.id = id;
      const at = timestamp(instance.now + pauseSeconds(retry, this.#attempts) * MS_PER_SECOND);
      this.ask({ type: BACKOFF, number: 0, name: id, at }, () => {
        this.#attempt();
      });
    } else if (error.type === "Rejected") {
      this.reject(new Rejected(error.message));
    } else {
      const message = `${this.definition.title} has failed with ${error.type}: ${error.message}`;
      this.reject(new StepFailed(message, error.type));
    }
  }

  #isRetried(key: string, error: CodeError, retry: Required<Retry>): boolean {
    // A replay follows the history, so a deploy may change the policy.
    if (this.instance.isReplaying)
      return this.instance.turn.commands.some((one) => one.type === BACKOFF && one.name === key);
    return !error.permanent && this.#attempts < retry.attempts;
  }
}

/** Ends as its first contender does, and then cancels the others. */
export class Race extends Waiter<{ index: number; value: unknown }> {
  readonly #waiters: Waiter[] = [];
  readonly #branches = new Set<Branch>();

  constructor(instance: Instance, contenders: readonly Contender[]) {
    if (contenders.length === 0) throw new RangeError("a race needs a contender");
    if (!contenders.every((one) => typeof one === "function" || WAITER in one))
      throw new TypeError("ctx.race cannot withdraw a plain promise: pass its async function");
    super(instance);
    contenders.forEach((contender, index) => {
      const branch = { instance, parent: this.branch };
      this.#start(contender, branch).then(
        (value) => {
          // What the winner has started goes on.
          this.#branches.delete(branch);
          this.resolve({ index, value });
          this.#cancelContenders();
        },
        (error: unknown) => {
          this.reject(error);
          this.#cancelContenders();
        },
      );
    });
  }

  override cancel(error: Cancelled): void {
    super.cancel(error);
    this.#cancelContenders();
  }

  #start(contender: Contender, branch: Branch): Promise<unknown> {
    if (typeof contender !== "function") {
      this.#waiters.push(contender[WAITER] as Waiter);
      return contender;
    }
    this.#branches.add(branch);
    return served.run({ branch }, async () => contender());
  }

  /** Only once, so that a loser may still clean up. */
  #cancelContenders(): void {
    const losers = this.#waiters.splice(0);
    if (this.#branches.size > 0)
      losers.push(...[...this.instance.waiters].filter(({ branch }) => this.#includes(branch)));
    this.#branches.clear();
    if (losers.length === 0) return;
    const error = new Cancelled("the race is over");
    for (const loser of losers) loser.cancel(error);
  }

  #includes(branch: Branch | undefined): boolean {
    return branch !== undefined && (this.#branches.has(branch) || this.#includes(branch.parent));
  }
}

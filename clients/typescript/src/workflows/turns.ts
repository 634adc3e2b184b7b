// Runs the turns of a worker one after the other, and keeps the instances that may have another.

import type { TurnItem } from "../generated.js";
import type { Workflow } from "./definitions.js";
import { arm, disarm, unguarded } from "./guard.js";
import { Instance, NotRegistered } from "./instance.js";
import { Diverged } from "./journal.js";
import { describe, type TurnResult, wellFormed } from "./payloads.js";
import { type Suspension, Watchdog } from "./watchdog.js";

/** Taken at once, since a test may fake it later. */
const inNextTask = setImmediate;

interface Job {
  item: TurnItem;
  maxBytes: number;
}

export class Turns {
  /** By the token of their last turn, the least recently used first. */
  readonly #cache = new Map<string, Instance>();
  /** The first is the one that runs. */
  readonly #jobs: Job[] = [];
  readonly #watchdog?: Watchdog;
  readonly #onActivation = () => this.#watchdog?.feed();
  #working?: Promise<void>;
  #onIdle?: () => void;

  constructor(
    private readonly workflows: ReadonlyMap<string, Workflow>,
    private readonly cacheSize: number,
    private readonly respond: (result: TurnResult) => void,
    suspension?: Suspension,
  ) {
    if (workflows.size > 0) this.#watchdog = new Watchdog(suspension);
  }

  submit(item: TurnItem, maxBytes: number): void {
    this.#jobs.push({ item, maxBytes });
    if (this.#working) return;
    this.#working = new Promise((resolve) => (this.#onIdle = resolve));
    // In a task of its own, so that no other code runs while the guard is armed.
    inNextTask(() => void unguarded(() => this.#work()));
  }

  async close(): Promise<void> {
    await this.#working;
    this.#cache.clear();
    await this.#watchdog?.close();
  }

  async #work(): Promise<void> {
    arm();
    for (let job; (job = this.#jobs[0]); this.#jobs.shift()) {
      this.#watchdog?.watch(job.item);
      this.respond(await this.#serve(job));
    }
    this.#watchdog?.rest();
    disarm();
    this.#working = undefined;
    this.#onIdle?.();
  }

  async #serve({ item, maxBytes }: Job): Promise<TurnResult> {
    const { token, after } = item;
    const instance = after ? this.#cache.get(after) : this.#create(item);
    if (after) this.#cache.delete(after);
    if (!instance) return { token, outcome: "uncached" };

    let result = await run(instance, item, maxBytes);
    if (result.outcome === "diverged") {
      // A second replay, of the whole history, finds the line.
      if (after) return { token, outcome: "uncached" };
      const traced = this.#create(item);
      traced.tracesCalls = true;
      const again = await run(traced, { ...item, next: null, query: null }, maxBytes);
      if (again.outcome === "diverged") result = again;
      console.error(
        "the workflow %s does not agree with its history: %s",
        instance.id,
        result.error?.message,
      );
    } else if (item.query) {
      // An instance that has replayed further turns is no longer the one that `after` names.
      if (after && item.history.length === 0) this.#keep(after, instance);
    } else if (item.next && result.outcome === "waiting") this.#keep(token, instance);
    return result;
  }

  #create({ instance: id, run }: TurnItem): Instance {
    const instance = new Instance(id, run, this.workflows);
    instance.onActivation = this.#onActivation;
    return instance;
  }

  #keep(token: string, instance: Instance): void {
    this.#cache.set(token, instance);
    if (this.#cache.size <= this.cacheSize) return;
    const [oldest = token] = this.#cache.keys();
    this.#cache.delete(oldest);
  }
}

async function run(instance: Instance, item: TurnItem, maxBytes: number): Promise<TurnResult> {
  const { token } = item;
  try {
    await instance.replay(item.history, maxBytes);
    if (item.query) return instance.answer(token, item.query, maxBytes);
    if (item.next) await instance.advance(item.next, maxBytes);
    if (instance.failure)
      console.error("the workflow %s is paused:", instance.id, instance.failure.error);
    return instance.result(token);
  } catch (error) {
    if (error instanceof NotRegistered)
      return { token, outcome: "unknown", error: { type: error.name, message: error.message } };
    if (error instanceof Diverged) {
      const reason = { type: "NotDeterministic", message: wellFormed(error.message) };
      return { token, outcome: "diverged", error: reason, number: error.number };
    }
    console.error("the workflow %s is paused:", instance.id, error);
    return { token, outcome: "raised", error: describe(error) };
  }
}

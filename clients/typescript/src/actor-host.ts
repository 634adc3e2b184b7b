// Runs the turns of one actor class.
//
// Each turn reads the state from the store, and gets a new instance. So memory can never be ahead of
// the store after a failure, nor behind it after a move, even if several processes share a port.

import { type ActorClass, type ActorContext, methodsOf, typeNameOf } from "./actor.js";
import type { Refusal } from "./actor-proxy.js";
import {
  ActorStorage,
  type Firing,
  RECEIPT_PREFIX,
  type Registration,
  SCHEDULE_KEY,
  STATE_KEY,
} from "./actor-storage.js";
import type { Client } from "./client.js";
import { OutriggerError, Rejected } from "./errors.js";
import { parseJson, stringifyJson } from "./json.js";

/** The outcome of a method. */
export interface Receipt {
  result?: unknown;
  rejected?: Refusal;
}

export class ActorHost {
  readonly methods: ReturnType<typeof methodsOf>;
  /** The latest turn of each actor that has one in progress. */
  readonly turns = new Map<string, Turn>();

  constructor(
    readonly type: ActorClass,
    readonly client: Client,
  ) {
    this.methods = methodsOf(type);
  }

  /** Runs a method, unless the call `callId` has been handled before. */
  call(id: string, method: string, given: unknown[], callId?: string): Promise<Receipt> {
    return this.#inTurn(id, async (turn) => {
      const key = callId && RECEIPT_PREFIX + callId;
      const stored = key && (await turn.storage.get<Receipt>(key));
      if (stored) return stored;
      const receipt = await turn.run(method, given);
      if (key) turn.writes.set(key, receipt);
      await turn.commit();
      return receipt;
    });
  }

  /** Runs a reminder or a timer, if it still counts. Returns whether it goes on. */
  fire(id: string, registrationId: string, firing: Firing): Promise<boolean> {
    return this.#inTurn(id, async (turn) => {
      const schedule = await turn.schedule();
      if (schedule.get(firing.name)?.id !== registrationId) return false;
      const { rejected } = await turn.run(firing.method, firing.arguments);
      if (rejected)
        console.warn("%s of the actor %s was rejected: %s", firing.name, id, rejected.message);
      if (!firing.repeats) {
        // In the same commit as the state, so that a duplicate is ignored.
        schedule.delete(firing.name);
        turn.writes.set(SCHEDULE_KEY, Object.fromEntries(schedule));
      }
      await turn.commit();
      return firing.repeats;
    });
  }

  deactivate(id: string): void {
    this.turns.delete(id);
  }

  async #inTurn<T>(id: string, work: (turn: Turn) => Promise<T>): Promise<T> {
    const turn = new Turn(this, id);
    this.turns.set(id, turn);
    try {
      return await work(turn);
    } finally {
      if (this.turns.get(id) === turn) this.turns.delete(id);
    }
  }
}

/** Collects the effects of one call, and commits them together. */
class Turn {
  readonly storage: ActorStorage;
  readonly writes = new Map<string, unknown>();
  #plans: ActorContext["plans"] = new Map();
  #schedule: Map<string, Registration> | undefined;

  constructor(
    private readonly host: ActorHost,
    private readonly id: string,
  ) {
    this.storage = new ActorStorage(host.client.scope.store.transport, typeNameOf(host.type), id);
  }

  async schedule(): Promise<Map<string, Registration>> {
    this.#schedule ??= new Map(
      Object.entries((await this.storage.get<Record<string, Registration>>(SCHEDULE_KEY)) ?? {}),
    );
    return this.#schedule;
  }

  /** Runs a method. A final refusal is an outcome without effects; other errors are thrown. */
  async run(name: string, given: unknown[]): Promise<Receipt> {
    const method = this.host.methods.get(name);
    if (!method) throw new OutriggerError(`the actor has no method ${name}`);
    const stored = await this.storage.get(STATE_KEY);
    const plans: ActorContext["plans"] = new Map();
    const actor = new this.host.type({ id: this.id, client: this.host.client, plans });
    // The initial state is copied, since it may be a constant that all instances share.
    actor.state = stored === undefined ? parseJson(stringifyJson(actor.state)) : stored;
    const before = stringifyJson(actor.state);
    let result: unknown;
    try {
      result = await method.apply(actor, given);
    } catch (error) {
      if (!(error instanceof Rejected && error.isFinal)) throw error;
      return { rejected: { status: error.status, message: error.message } };
    }
    const after = stringifyJson(actor.state);
    if (after !== before) this.writes.set(STATE_KEY, parseJson(after));
    this.#plans = plans;
    // A result without a JSON form must fail before the commit.
    return { result: parseJson(stringifyJson(result)) };
  }

  async commit(): Promise<void> {
    const ended: Registration[] = [];
    for (const [name, plan] of this.#plans) {
      const schedule = await this.schedule();
      const old = schedule.get(name);
      if (old) ended.push(old);
      if (plan) schedule.set(name, await this.storage.register(name, plan));
      else schedule.delete(name);
      this.writes.set(SCHEDULE_KEY, Object.fromEntries(schedule));
    }
    if (this.writes.size === 0) return;
    // The runtime cannot tell the save of a turn that it has cut off from that of the next turn.
    if (this.host.turns.get(this.id) !== this)
      throw new OutriggerError("the turn was cut off, so its changes are not saved");
    await this.storage.save(this.writes);
    for (const registration of ended) await this.storage.unregister(registration);
  }
}

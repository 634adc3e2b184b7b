import { checkNotEmpty } from "./errors.js";
import * as api from "./generated.js";
import type { Store } from "./store.js";

/** Integers of 64 bits to which many writers can add without conflicts. */
export class Counters {
  constructor(private readonly store: Store) {}

  /** Adds an amount, which may be negative. With `id`, it counts once however often it is sent. */
  async add(key: string, amount: number | bigint, { id }: { id?: string } = {}): Promise<void> {
    checkNotEmpty(id, "the id");
    const body: api.AddToCounterBody = { add: amount, inboxId: id };
    await this.store.write(api.addToCounter(this.store.name, key), { body });
  }

  /** The sum of all additions. */
  async get(key: string): Promise<number | bigint> {
    const route = api.getCounter(this.store.name, key);
    return (await this.store.transport.json<api.Counter>(route)).value;
  }
}

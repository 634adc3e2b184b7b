import { sha256 } from "./digest.js";
import { OutriggerError } from "./errors.js";
import { publishMetadata, type PublishOptions } from "./events.js";
import { parseJson, stringifyJson } from "./json.js";
import { retryConflicts } from "./retry.js";
import { strings } from "./route.js";
import { type Lifetime, lifetimeMetadata, storable } from "./state.js";
import { type Operation, type Store, type Stored, unchanged } from "./store.js";

/**
 * Writes and events that are committed together when your function returns.
 *
 * If a key that was read and then written has changed meanwhile, the function runs again. A key
 * that is only read is not checked: put it back, with its lifetime, if the commit depends on it.
 * After a failed read nothing is committed, even if the function catches the error.
 */
export interface Transaction {
  /** The value as this transaction sees it, or `undefined` if the key is absent. */
  get<T = unknown>(key: string): Promise<T | undefined>;
  /** Saves the value as it is now. */
  put(key: string, value: unknown, lifetime?: Lifetime): void;
  /** Deletes the key. */
  delete(key: string): void;
  /** Publishes an event if, and only if, the transaction commits. */
  publish(topic: string, data: unknown, options?: PublishOptions): void;
  /** An idempotency key for an outgoing call, the same in every attempt. It needs `once`. */
  key(name: string): string;
}

/** The function of a transaction. It may run several times. */
export type Work<T> = (tx: Transaction) => T | Promise<T>;

/** Where transactions have their effects. */
export interface Scope {
  store: Store;
  pubsub: string;
}

/** The result of one run of a function, and what is to be committed for it. */
interface Plan<T> {
  result: T;
  operations: Operation[];
}

/** One run of a function. Values are kept as text, so that changing an object changes nothing here. */
export class Attempt implements Transaction {
  readonly #reads = new Map<string, Promise<Stored | undefined>>();
  /** A deletion is `undefined`. */
  readonly #writes = new Map<string, (Lifetime & { text: string }) | undefined>();
  readonly #events: Operation[] = [];
  #hasEnded = false;

  constructor(
    private readonly scope: Scope,
    private readonly id?: string,
  ) {}

  async get<T>(key: string): Promise<T | undefined> {
    this.#checkOpen();
    const found = this.#writes.has(key) ? this.#writes.get(key) : await this.#read(key);
    return found && (parseJson(found.text) as T);
  }

  put(key: string, value: unknown, { ttlSeconds }: Lifetime = {}): void {
    this.#checkOpen();
    this.#writes.set(key, { text: stringifyJson(storable(value)), ttlSeconds });
  }

  delete(key: string): void {
    this.#checkOpen();
    this.#writes.set(key, undefined);
  }

  publish(topic: string, data: unknown, options: PublishOptions = {}): void {
    this.#checkOpen();
    const metadata = strings({
      ...publishMetadata(options),
      pubsubName: options.pubsub ?? this.scope.pubsub,
    });
    const value = parseJson(stringifyJson(data));
    this.#events.push({ operation: "publish", request: { key: topic, value, metadata } });
  }

  key(name: string): string {
    if (this.id === undefined)
      throw new OutriggerError("tx.key needs a transaction with an id: use once");
    return sha256(`${this.id}\n${name}`);
  }

  async run<T>(work: Work<T>): Promise<Plan<T>> {
    let result: T;
    try {
      result = await work(this);
    } finally {
      this.#hasEnded = true;
      // This throws if a read has failed: neither a write nor a refusal may rest on an unknown value.
      await Promise.all(this.#reads.values());
    }
    const changes = await Promise.all([...this.#writes.keys()].map((key) => this.#change(key)));
    return { result, operations: [...changes, ...this.#events] };
  }

  async #change(key: string): Promise<Operation> {
    const guard = this.#reads.has(key) ? unchanged(key, await this.#read(key)) : {};
    const write = this.#writes.get(key);
    if (!write) return { operation: "delete", request: { ...guard, key } };
    const metadata = lifetimeMetadata(write.ttlSeconds);
    return {
      operation: "upsert",
      request: { ...guard, key, value: parseJson(write.text), metadata },
    };
  }

  /** Each key is read once, also by concurrent calls, so the guard fits every value handed out. */
  #read(key: string): Promise<Stored | undefined> {
    const read = this.#reads.get(key) ?? this.scope.store.read(key, "strong");
    this.#reads.set(key, read);
    return read;
  }

  #checkOpen(): void {
    if (this.#hasEnded) throw new OutriggerError("the transaction has ended: is an await missing?");
  }
}

/** Runs and commits `work`. With an `id`, only one attempt commits. */
export function transact<T>(scope: Scope, work: Work<T>, id?: string): Promise<T> {
  return retryConflicts(
    () => new Attempt(scope, id).run(work),
    async ({ result, operations }) => {
      if (id !== undefined || operations.length > 0) await scope.store.commit(operations, id);
      return result;
    },
  );
}

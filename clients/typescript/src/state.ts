import { checkNotEmpty, OutriggerError } from "./errors.js";
import * as api from "./generated.js";
import { parseJson } from "./json.js";
import { isHidden } from "./keys.js";
import { retryConflicts } from "./retry.js";
import { asQuery, strings } from "./route.js";
import { IF_ABSENT, type Store, unchanged } from "./store.js";
import { NO_CONTENT } from "./transport.js";

const DEFAULT_PAGE_SIZE = 100;

/** A key with its value. */
export interface Entry<T> {
  key: string;
  value: T;
  etag: string | undefined;
}

export interface Lifetime {
  /** The value expires after this time. A write without it removes an earlier expiry. */
  ttlSeconds?: number;
}

export interface PutOptions extends Lifetime {
  /** Write only if the key has this etag. */
  etag?: string;
  /** Write only if the key is absent. */
  createOnly?: boolean;
}

export interface Query {
  /** For example `{ GT: { cents: 100 } }`. */
  filter?: Record<string, unknown>;
  sort?: { key: string; order?: "ASC" | "DESC" }[];
  /** Examine only the keys that begin with this. */
  prefix?: string;
  pageSize?: number;
}

/** The JSON values of a state store. Type arguments say what you expect, and are not checked. */
export class State {
  constructor(private readonly store: Store) {}

  /** The value, or `undefined` if the key is absent. */
  async get<T = unknown>(key: string): Promise<T | undefined> {
    return (await this.entry<T>(key))?.value;
  }

  /** The value with its etag, or `undefined` if the key is absent. */
  async entry<T = unknown>(key: string): Promise<Entry<T> | undefined> {
    const read = await this.store.read(key);
    return read && { key, value: parseJson(read.text) as T, etag: read.etag };
  }

  /** Saves a value. Throws `Conflict` if `etag` or `createOnly` does not hold. */
  async put(key: string, value: unknown, options: PutOptions = {}): Promise<void> {
    const { etag, createOnly } = options;
    checkNotEmpty(etag, "the etag");
    if (createOnly && etag !== undefined) throw new TypeError("give either etag or createOnly");
    await this.#save({ key, value, etag, options: createOnly ? IF_ABSENT : undefined }, options);
  }

  /** Deletes a key. Throws `Conflict` if `etag` is not the key's. */
  async delete(key: string, { etag }: { etag?: string } = {}): Promise<void> {
    checkNotEmpty(etag, "the etag");
    await this.store.write(api.deleteState(this.store.name, key), {
      query: asQuery(this.store.metadata()),
      headers: { "if-match": etag },
    });
  }

  /** Saves and returns what `change` makes of the value. After a conflict, `change` runs again. */
  update<T>(
    key: string,
    change: (value: T | undefined) => T | Promise<T>,
    lifetime: Lifetime = {},
  ): Promise<T> {
    return retryConflicts(
      async () => {
        const read = await this.store.read(key, "strong");
        return {
          ...unchanged(key, read),
          key,
          value: await change(read && (parseJson(read.text) as T)),
        };
      },
      async (item) => {
        await this.#save(item, lifetime);
        return item.value;
      },
    );
  }

  /** All entries whose keys begin with `prefix`. */
  async *list<T = unknown>(
    prefix = "",
    { pageSize = DEFAULT_PAGE_SIZE }: { pageSize?: number } = {},
  ): AsyncGenerator<Entry<T>, void> {
    const route = api.listState(this.store.name);
    let after: string | undefined;
    do {
      const query = { prefix, after, limit: pageSize, values: true };
      const page = await this.store.transport.json<api.StatePage>(route, { query });
      yield* visible<T>(page.items, prefix);
      after = page.next ?? undefined;
    } while (after !== undefined);
  }

  /** All entries that match. A query is not a snapshot. */
  async *query<T = unknown>(query: Query = {}): AsyncGenerator<Entry<T>, void> {
    const { filter, sort, prefix, pageSize = DEFAULT_PAGE_SIZE } = query;
    let token: string | undefined;
    do {
      const reply = await this.store.transport.send(api.queryStateAlpha1(this.store.name), {
        query: asQuery({ prefix }),
        body: { filter, sort, page: { limit: pageSize, token } },
      });
      if (reply.status === NO_CONTENT) return;
      const page = parseJson(reply.text) as api.StateQueryResults;
      yield* visible<T>(page.results, prefix ?? "");
      token = page.token;
    } while (token);
  }

  async #save(item: api.SaveStateItem, { ttlSeconds }: Lifetime): Promise<void> {
    const metadata = strings({ ...this.store.metadata(), ...lifetimeMetadata(ttlSeconds) });
    await this.store.write(api.saveState(this.store.name), {
      body: [{ ...item, value: storable(item.value), metadata }],
    });
  }
}

/** The runtime takes whole seconds. */
export function lifetimeMetadata(ttlSeconds: number | undefined): Record<string, string> {
  return strings({ ttlInSeconds: ttlSeconds && Math.ceil(ttlSeconds) });
}

/** Refuses `undefined`, with which a forgotten `return` would erase a value. */
export function storable(value: unknown): unknown {
  if (value === undefined)
    throw new TypeError("undefined cannot be saved: use null, or delete the key");
  return value;
}

function* visible<T>(items: api.BulkStateItem[], prefix: string): Generator<Entry<T>> {
  for (const { key, data, etag, error } of items) {
    if (isHidden(key, prefix)) continue;
    if (error) throw new OutriggerError(`${key} cannot be read: ${error}`);
    yield { key, value: (data ?? null) as T, etag: etag ?? undefined };
  }
}

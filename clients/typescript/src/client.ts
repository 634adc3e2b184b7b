import type { Actor, ActorClass } from "./actor.js";
import { type ActorCallOptions, type ActorProxy, actorProxy } from "./actor-proxy.js";
import { Counters } from "./counters.js";
import { CallFailed, checkNotEmpty } from "./errors.js";
import { publishMetadata, type PublishOptions } from "./events.js";
import * as api from "./generated.js";
import { jsonOrText } from "./json.js";
import { type Lock, type LockOptions, withLock } from "./lock.js";
import { once } from "./once.js";
import { asQuery, type Fields, strings } from "./route.js";
import { Sagas } from "./sagas.js";
import { State } from "./state.js";
import { type OnPending, Store } from "./store.js";
import { Stream } from "./stream.js";
import { type Scope, transact, type Work } from "./transaction.js";
import { type ConnectionOptions, describe, Transport } from "./transport.js";
import { Workflows } from "./workflows/handle.js";

/** Which components a client uses, and how. */
export interface Components {
  /** By default `statestore`. */
  store?: string;
  /** By default `pubsub`. */
  pubsub?: string;
  /** By default `lockstore`. */
  lockStore?: string;
  /** By default `proceed`. */
  onPending?: OnPending;
}

export interface ClientOptions extends ConnectionOptions, Components {
  /** A store's outbox gets only the events of `tx.publish`, and none for `tx.put`. */
  skipOutbox?: boolean;
}

export interface CallOptions {
  /** By default `POST`. */
  method?: string;
  /** Use the same key for every attempt. Inside `once`, take it from `tx.key`. */
  idempotencyKey?: string;
  query?: Fields;
  headers?: Fields;
  /** By default the client's. */
  timeoutSeconds?: number;
}

/** An app's access to its runtime. Create one and share it. */
export class Client {
  readonly state: State;
  readonly counters: Counters;
  readonly sagas: Sagas;
  readonly workflows: Workflows;
  /** @internal */
  readonly scope: Scope & { lockStore: string };
  readonly #options: ClientOptions;
  readonly #transport: Transport;

  constructor(options?: ClientOptions);
  /** @internal */
  // eslint-disable-next-line @typescript-eslint/unified-signatures -- only the first is published
  constructor(options: ClientOptions, transport: Transport);
  constructor(options: ClientOptions = {}, transport = new Transport(options)) {
    const { pubsub = "pubsub", lockStore = "lockstore" } = options;
    const store = new Store(transport, options.store ?? "statestore", options);
    this.#options = options;
    this.#transport = transport;
    this.scope = { store, pubsub, lockStore };
    this.state = new State(store);
    this.counters = new Counters(store);
    this.sagas = new Sagas(transport);
    this.workflows = new Workflows(transport);
  }

  /** A client for other components, on the same connections. */
  with(components: Components): Client {
    return new Client({ ...this.#options, ...strings({ ...components }) }, this.#transport);
  }

  /** Publishes an event. If it goes with a change of state, use `tx.publish` instead. */
  async publish(topic: string, data: unknown, options: PublishOptions = {}): Promise<void> {
    const route = api.publishEvent(options.pubsub ?? this.scope.pubsub, topic);
    await this.#transport.send(route, {
      query: asQuery(publishMetadata(options)),
      body: data ?? null,
    });
  }

  /**
   * Calls an app, and returns the response's JSON, or else its text. Throws `CallFailed` unless the
   * status is 2xx. `path` is encoded for you, so give a query in the options.
   */
  async call<T = unknown>(
    app: string,
    path: string,
    body?: unknown,
    options: CallOptions = {},
  ): Promise<T> {
    const route = api.invokeService(app, path);
    const { method = route.method, idempotencyKey, query, timeoutSeconds } = options;
    checkNotEmpty(idempotencyKey, "the idempotency key");
    const headers = {
      "idempotency-key": idempotencyKey && headerText(idempotencyKey),
      ...options.headers,
    };
    const reply = await this.#transport.exchange(
      { ...route, method },
      { body, query, headers, timeoutSeconds },
    );
    const response = jsonOrText(reply.text);
    if (reply.ok) return response as T;
    const { message, ...details } = describe(reply);
    throw new CallFailed(
      `${method} ${path} of ${app} failed with ${reply.status}: ${message}`,
      response,
      details,
    );
  }

  /** A proxy whose methods call the actor `id` of a class. They throw `Rejected` or `CallFailed`. */
  actor<A extends Actor<unknown>>(
    type: ActorClass<A>,
    id: string,
    { idempotencyKey }: ActorCallOptions = {},
  ): ActorProxy<A> {
    checkNotEmpty(idempotencyKey, "the idempotency key");
    const headers = { "idempotency-key": idempotencyKey && headerText(idempotencyKey) };
    return actorProxy(this.#transport, type, id, headers);
  }

  /** Commits the writes and events of `work` together. After a conflict, `work` runs again. */
  transaction<T>(work: Work<T>): Promise<T> {
    return transact(this.scope, work);
  }

  /**
   * A transaction that has its effect once for `id`, within a week. A duplicate gets the first
   * result, or the first final `Rejected`. After any other error, retry with the same id.
   *
   * The result passes through JSON, so a `Date` becomes a string, and `undefined` becomes `null`.
   */
  once<T>(id: string, work: Work<T>): Promise<T> {
    return once(this.scope, id, work);
  }

  /**
   * Runs `block` under a lock, which is renewed meanwhile and released afterwards. Throws
   * `LockTimeout` if the lock does not become free, and `LockLost` if it was lost during the block.
   */
  lock<T>(
    name: string,
    block: (lock: Lock) => T | Promise<T>,
    options: LockOptions = {},
  ): Promise<T> {
    return withLock(this.scope, name, block, options);
  }

  /** The stream `id`, in a topic that the broker lists under `streams`. */
  stream<T = unknown>(topic: string, id: string): Stream<T> {
    return new Stream(this.#transport, this.scope.pubsub, topic, id);
  }

  /** Closes the connections. This is optional, since idle connections keep no process alive. */
  close(): void {
    this.#transport.close();
  }
}

/** Percent-encodes what a header cannot hold, and `%` itself, so that different keys stay different. */
function headerText(text: string): string {
  return text.replace(/[^!-~]|["%\\]/gu, encodeURIComponent);
}

// The requests to one state store, which state, counters and transactions share.

import { served } from "./context.js";
import { OutriggerError } from "./errors.js";
import * as api from "./generated.js";
import { asQuery, type Fields, type Route, strings } from "./route.js";
import { NO_CONTENT, type Reply, type RequestOptions, type Transport } from "./transport.js";

/** After first-write, Redis would refuse all writes to the key that have no etag. */
export const IF_ABSENT = { concurrency: "if-absent" };
export const SKIP_OUTBOX = { "outbox.skip": "true" };

export type Operation = NonNullable<api.ExecuteStateTransactionBody["operations"]>[number];

/** What a request does about a key that another saga has marked as pending. */
export type OnPending = "proceed" | "fail" | "wait";

/** Sends a request under a lock, and gives it the value for `If-Fence`. */
export type Fence = (send: (ifFence: string) => Promise<Reply>) => Promise<Reply>;

export interface Stored {
  text: string;
  etag: string | undefined;
}

export class Store {
  constructor(
    readonly transport: Transport,
    readonly name: string,
    private readonly options: { onPending?: OnPending; skipOutbox?: boolean },
    private readonly fence?: Fence,
  ) {}

  fencedBy(fence: Fence): Store {
    return new Store(this.transport, this.name, this.options, fence);
  }

  /** The metadata for semantic locks: a saga's step is not held up by that saga's own marks. */
  metadata(): Fields {
    return { onPending: this.options.onPending, sagaId: served.getStore()?.sagaId };
  }

  /** A strong read bypasses caches, as one must that decides about a write or is under a lock. */
  async read(key: string, consistency?: "strong"): Promise<Stored | undefined> {
    const query = { consistency: this.fence ? "strong" : consistency, ...asQuery(this.metadata()) };
    const reply = await this.transport.send(api.getState(this.name, key), { query });
    return reply.status === NO_CONTENT ? undefined : { text: reply.text, etag: reply.headers.etag };
  }

  write(route: Route, options: RequestOptions): Promise<Reply> {
    const send = (ifFence?: string) =>
      this.transport.send(route, {
        ...options,
        headers: { ...options.headers, "if-fence": ifFence },
      });
    return this.fence ? this.fence(send) : send();
  }

  /** Returns false if the inbox id was committed before, so that nothing has changed. */
  async commit(operations: Operation[], inboxId?: string, workflowStep?: string): Promise<boolean> {
    const body: api.ExecuteStateTransactionBody = {
      operations,
      metadata: strings({
        ...this.metadata(),
        inboxId,
        workflowStep,
        ...(this.options.skipOutbox ? SKIP_OUTBOX : {}),
      }),
    };
    const reply = await this.write(api.executeStateTransaction(this.name), { body });
    return !("outrigger-already-done" in reply.headers);
  }
}

/** The condition that a key is still as it was read. */
export function unchanged(key: string, read: Stored | undefined): api.SaveStateItem {
  if (read && !read.etag)
    throw new OutriggerError(`${key} cannot be updated safely: its store has no etags`);
  return read?.etag ? { etag: read.etag } : { options: IF_ABSENT };
}

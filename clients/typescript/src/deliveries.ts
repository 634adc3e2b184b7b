// Applies delivered events once, whatever the web framework.

import type { Client } from "./client.js";
import { identity } from "./digest.js";
import { OutriggerError, Rejected } from "./errors.js";
import type { CloudEvent } from "./events.js";
import * as api from "./generated.js";
import { PROGRESS_PREFIX } from "./keys.js";
import { type StreamEvent, streamEvent } from "./stream.js";
import { transact, type Transaction } from "./transaction.js";

/** Handles an event. Binary data arrives as a `Buffer`. */
export type Subscriber<T> = (
  data: T,
  tx: Transaction,
  event: CloudEvent<T>,
) => void | Promise<void>;

/** Applies an event of a stream to a view. */
export type Projection<T> = (event: StreamEvent<T>, tx: Transaction) => void | Promise<void>;

export type Outcome = "SUCCESS" | "DROP";

/** The deliveries of one topic. */
export class Deliveries {
  #appId = process.env.APP_ID;

  constructor(
    private readonly client: Client,
    private readonly pubsub: string,
    private readonly topic: string,
  ) {}

  async toSubscriber<T>(event: CloudEvent<T>, handler: Subscriber<T>): Promise<Outcome> {
    // Events without an id would all pass for duplicates of the first.
    if (!event.id) throw new OutriggerError(`an event of ${this.topic} has no id`);
    const id = await this.#identity(event.source, event.subject ?? "", event.id);
    const data =
      typeof event.data_base64 === "string"
        ? (Buffer.from(event.data_base64, "base64") as T)
        : event.data;
    try {
      await this.client.once(id, async (tx) => {
        await handler(data, tx, event);
      });
      return "SUCCESS";
    } catch (error) {
      if (error instanceof Rejected) return "DROP";
      throw error;
    }
  }

  /**
   * A stream's events arrive in order, so its last applied version tells the duplicates. Receipts
   * would outlive the view, and make a rebuild skip every event.
   */
  async toProjection<T>(delivered: CloudEvent<T>, handler: Projection<T>): Promise<Outcome> {
    const event = streamEvent(delivered);
    const progress = PROGRESS_PREFIX + (await this.#identity(event.stream));
    const apply = async (tx: Transaction) => {
      if (event.version <= ((await tx.get<number>(progress)) ?? 0)) return;
      await handler(event, tx);
      tx.put(progress, event.version);
    };
    await transact(this.client.scope, apply, `${progress}/${event.version}`);
    return "SUCCESS";
  }

  /** It includes the app, since apps that share a key prefix must each handle the event. */
  async #identity(...names: string[]): Promise<string> {
    const { transport } = this.client.scope.store;
    // An app beside a sidecar may not have the variable.
    this.#appId ||= (await transport.json<api.RuntimeMetadata>(api.getMetadata())).id;
    return identity(this.#appId, this.pubsub, this.topic, ...names);
  }
}

// Applies delivered events once, whatever the web framework.

import type { Client } from "./client.js";
import { copy } from "./copy.js";
import { identity, sha256 } from "./digest.js";
import { OutriggerError, Rejected } from "./errors.js";
import type { CloudEvent } from "./events.js";
import * as api from "./generated.js";
import { GENERATION_PREFIX } from "./keys.js";
import { type StreamEvent, streamEvent } from "./stream.js";
import { transact, type Transaction, type Work } from "./transaction.js";

const INBOX_PREFIX = "inbox:";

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
    const id = await this.#identity(event);
    const data =
      typeof event.data_base64 === "string"
        ? (Buffer.from(event.data_base64, "base64") as T)
        : event.data;
    try {
      await this.#applyOnce(id, (tx) => handler(copy(data), tx, copy(event)));
      return "SUCCESS";
    } catch (error) {
      if (!(error instanceof Rejected && error.isFinal)) throw error;
      console.warn("the event %s of %s was rejected: %s", event.id, this.topic, error.message);
      return "DROP";
    }
  }

  async toProjection<T>(event: CloudEvent<T>, handler: Projection<T>): Promise<Outcome> {
    let id = sha256(`${await this.#identity(event)}\n${await this.#generation()}`);
    // What a rebuild delivers again is no duplicate.
    const rebuild = event.projectionrebuild;
    if (typeof rebuild === "string") id = sha256(`${id}\n${rebuild}`);
    await this.#applyOnce(id, (tx) => handler(streamEvent(copy(event)), tx));
    return "SUCCESS";
  }

  /** A rejection leaves no record, so that a redriven dead letter is handled anew. */
  async #applyOnce(id: string, work: Work<void>): Promise<void> {
    const { scope } = this.client;
    if (!(await scope.store.read(INBOX_PREFIX + id, "strong"))) await transact(scope, work, id);
  }

  /** It includes the app, since apps that share a key prefix must each handle the event. */
  async #identity({ source, subject, id }: CloudEvent): Promise<string> {
    // Events without an id would all pass for duplicates of the first.
    if (!id) throw new OutriggerError(`an event of ${this.topic} has no id`);
    return identity(await this.#app(), this.pubsub, this.topic, source, subject ?? "", id);
  }

  /** An operator can change this, so that no event of a replay passes for a duplicate. */
  async #generation(): Promise<string> {
    const key = `${GENERATION_PREFIX}${this.pubsub}/${this.topic}/${await this.#app()}`;
    return (await this.client.scope.store.read(key, "strong"))?.text ?? "";
  }

  async #app(): Promise<string> {
    const { transport } = this.client.scope.store;
    // An app beside a sidecar may not have the variable.
    this.#appId ||= (await transport.json<api.RuntimeMetadata>(api.getMetadata())).id;
    return this.#appId;
  }
}

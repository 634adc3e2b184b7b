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
const WILDCARD = /\*$|(^|[/.])[*#+>]($|[/.])/;

/** Handles an event. Binary data arrives as a `Buffer`. */
export type Subscriber<T> = (
  data: T,
  tx: Transaction,
  event: CloudEvent<T>,
) => void | Promise<void>;

/** Applies an event of a stream to a view. */
export type Projection<T> = (event: StreamEvent<T>, tx: Transaction) => void | Promise<void>;

export type Outcome = "SUCCESS" | "DROP";

/** The deliveries to one handler. */
export class Deliveries {
  #appId = process.env.APP_ID;

  constructor(
    private readonly client: Client,
    private readonly pubsub: string,
    private readonly topic: string,
    private readonly consumerId?: string,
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
    let id = sha256(`${await this.#identity(event)}\n${await this.#generation(event)}`);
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

  async #identity(event: CloudEvent): Promise<string> {
    const { source, subject, id } = event;
    // Events without an id would all pass for duplicates of the first.
    if (!id) throw new OutriggerError(`an event of ${this.topic} has no id`);
    const topic = this.#topicOf(event);
    return identity(await this.#group(), this.pubsub, topic, source, subject ?? "", id);
  }

  /** An operator can change this, so that no event of a replay passes for a duplicate. */
  async #generation(event: CloudEvent): Promise<string> {
    const key = `${GENERATION_PREFIX}${this.pubsub}/${this.#topicOf(event)}/${await this.#group()}`;
    return (await this.client.scope.store.read(key, "strong"))?.text ?? "";
  }

  /** The attribute of a dead letter names the topic where it failed, so only a pattern uses it. */
  #topicOf({ topic }: CloudEvent): string {
    return WILDCARD.test(this.topic) && topic ? topic : this.topic;
  }

  /** Handlers and apps may share an inbox, and each has to handle the event. */
  async #group(): Promise<string> {
    if (this.consumerId) return this.consumerId;
    const { transport } = this.client.scope.store;
    // An app beside a sidecar may not have the variable.
    this.#appId ||= (await transport.json<api.RuntimeMetadata>(api.getMetadata())).id;
    return WILDCARD.test(this.topic) ? `${this.#appId}--${this.topic}` : this.#appId;
  }
}

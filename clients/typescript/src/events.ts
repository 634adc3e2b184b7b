import type { Fields } from "./route.js";
import { MS_PER_SECOND } from "./time.js";

export interface PublishOptions {
  /** By default the client's broker. */
  pubsub?: string;
  /** Events with the same key are handled in order. */
  partitionKey?: string;
  /** The event is delivered no earlier than this. */
  delaySeconds?: number;
}

/** An event with all of its attributes. */
export interface CloudEvent<T = unknown> {
  id: string;
  source: string;
  type: string;
  subject?: string;
  time?: string;
  /** The topic that it was published to. */
  topic?: string;
  data: T;
  [attribute: string]: unknown;
}

export function publishMetadata({ partitionKey, delaySeconds }: PublishOptions): Fields {
  const deliverAfter = delaySeconds ? `${Math.ceil(delaySeconds * MS_PER_SECOND)}ms` : undefined;
  return { partitionKey, deliverAfter };
}

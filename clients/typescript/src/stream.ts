import { sha256 } from "./digest.js";
import { checkNotEmpty, OutriggerError } from "./errors.js";
import type { CloudEvent } from "./events.js";
import * as api from "./generated.js";
import { retryConflicts } from "./retry.js";
import type { Transport } from "./transport.js";

const DEFAULT_PROJECTION_WAIT_SECONDS = 10;

/** An event to append. */
export interface NewEvent<T = unknown> {
  type: string;
  data: T;
  /** Unique in the stream. It makes a retry of the append harmless. */
  id?: string;
}

/** An event of a stream. Versions count from 1. */
export interface StreamEvent<T = unknown> extends Required<NewEvent<T>> {
  stream: string;
  version: number;
  attributes: CloudEvent<T>;
}

/** The last event of an append. `position` is for `waitForProjection`. */
export interface Appended {
  version: number;
  position: string;
}

/** Returns the state after an event. */
export type Fold<S, T> = (state: S, event: StreamEvent<T>) => S;

/** The events of one entity, whose data has the type `T`. */
export class Stream<T = unknown> {
  constructor(
    private readonly transport: Transport,
    private readonly pubsub: string,
    readonly topic: string,
    readonly id: string,
  ) {}

  /** All events, or those from a version on. */
  async *read({ from = 1, pageSize }: { from?: number; pageSize?: number } = {}): AsyncGenerator<
    StreamEvent<T>,
    void
  > {
    const route = api.readStream(this.pubsub, this.topic, this.id);
    let next: api.StreamPage["next"] = from;
    while (next !== null) {
      const page: api.StreamPage = await this.transport.json(route, {
        query: { from: next, limit: pageSize },
      });
      yield* (page.events as CloudEvent<T>[]).map(streamEvent);
      next = page.next;
    }
  }

  /** Appends all events or none. Throws `Conflict` unless the stream has `expectedVersion` (new: 0). */
  async append(
    events: NewEvent<T>[],
    { expectedVersion }: { expectedVersion?: number } = {},
  ): Promise<Appended> {
    const route = api.appendToStream(this.pubsub, this.topic, this.id);
    const body: api.AppendToStreamBody = {
      expectedVersion,
      events: events.map(({ id, type, data }) => ({ id, type, data })),
    };
    const { version, position } = await this.transport.json<api.StreamPosition>(route, { body });
    return { version: Number(version), position };
  }

  /** Folds all events into the new state that `initial` makes, which `fold` may change in place. */
  async load<S>(initial: () => S, fold: Fold<S, T>): Promise<{ state: S; version: number }> {
    let loaded = { state: initial(), version: 0 };
    for await (const event of this.read())
      loaded = { state: fold(loaded.state, event), version: event.version };
    return loaded;
  }

  /**
   * Loads the state and appends the events that `decide` returns. After a conflict, `decide` runs
   * again with the newer state, which it must not change. Returns `undefined` if nothing was appended.
   *
   * With `id`, events are appended once however often the update is repeated. A decision for no
   * events leaves no record, so a retry decides anew.
   */
  async update<S>(
    initial: () => S,
    fold: Fold<S, T>,
    decide: (state: S) => Omit<NewEvent<T>, "id">[] | Promise<Omit<NewEvent<T>, "id">[]>,
    { id }: { id?: string } = {},
  ): Promise<Appended | undefined> {
    checkNotEmpty(id, "the id");
    const eventId = (index: number) => (id ? sha256(`${id}\n${index}`) : undefined);
    const firstId = eventId(0);
    // A retry goes on from here, and reads only the new events.
    let state = initial();
    let version = 0;
    return retryConflicts(
      async () => {
        for await (const event of this.read({ from: version + 1 })) {
          if (event.id === firstId) return [];
          state = fold(state, event);
          version = event.version;
        }
        return (await decide(state)).map((event, index) => ({ ...event, id: eventId(index) }));
      },
      async (events) =>
        events.length > 0 ? this.append(events, { expectedVersion: version }) : undefined,
    );
  }

  /**
   * Returns when a projection has handled an append. `group` is usually the id of its app. After
   * `waitSeconds` (10, at most 60), it throws an error with the code `ERR_PROJECTION_BEHIND`.
   */
  async waitForProjection(
    group: string,
    position: string,
    { waitSeconds = DEFAULT_PROJECTION_WAIT_SECONDS }: { waitSeconds?: number } = {},
  ): Promise<void> {
    await this.transport.send(api.awaitProjection(this.pubsub, this.topic, group), {
      query: { reached: position, waitInSeconds: waitSeconds },
      timeoutSeconds: waitSeconds + this.transport.timeoutSeconds,
    });
  }
}

export function streamEvent<T>(attributes: CloudEvent<T>): StreamEvent<T> {
  const { id, type, data, subject: stream, streamversion: version } = attributes;
  if (stream === undefined || typeof version !== "number") {
    throw new OutriggerError(
      `the event ${id} belongs to no stream: list its topic in the broker's "streams"`,
    );
  }
  return { stream, version, id, type, data, attributes };
}

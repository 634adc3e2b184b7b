import { Client } from "../client.js";
import { OutriggerError } from "../errors.js";
import { stringifyJson } from "../json.js";
import type { Route } from "../route.js";
import { type ConnectionOptions, type RequestOptions, Transport } from "../transport.js";
import type {
  CallFilter,
  Duration,
  Fault,
  FaultFilter,
  FinishOptions,
  Ports,
  RecordedCall,
  RecordedEvent,
  SettleOptions,
  Stub,
  StubOptions,
} from "./messages.js";

/** A last resort. The runtime has its own limits, and its errors say what hangs. */
const CONTROL_TIMEOUT_SECONDS = 600;
/** `advance` and `finish` may take ten timeouts. With one more, the runtime reports first. */
const TIMEOUTS_PER_WAIT = 11;

/** The test routes are not in the OpenAPI document, since no production runtime serves them. */
export function testRoute(method: string, name: string): Route {
  return { method, path: `/v1.0-alpha1/test/${name}` };
}

/** Controls a test runtime. */
export class TestRuntime {
  /** Acts as the first app, so it sees that app's state and sagas. */
  readonly client: Client;
  readonly #transport: Transport;

  constructor(
    readonly ports: Ports,
    private readonly connection: ConnectionOptions,
    private readonly timeoutSeconds?: number,
  ) {
    this.#transport = new Transport(connection);
    this.client = new Client({}, this.#transport);
  }

  /** A client that acts as another app of the run file, or of the option `stubs`. */
  clientOf(app: string): Client {
    const found = this.ports.apps[app];
    if (!found)
      throw new OutriggerError(
        `there is no app ${app}, only ${Object.keys(this.ports.apps).join(", ")}`,
      );
    return new Client({ ...this.connection, endpoint: `127.0.0.1:${found.port}` });
  }

  /** Responds in place of an app, an endpoint, a binding or a host. */
  async stub(target: string, path: string, options: StubOptions = {}): Promise<Stub> {
    await this.#control("POST", "stubs", { body: { ...options, target, path } });
    return { calls: () => this.calls({ target, path, method: options.method }) };
  }

  /** Settles, and returns the calls that have reached an app or a stub. */
  async calls<T = unknown>(filter: CallFilter = {}): Promise<RecordedCall<T>[]> {
    await this.settle();
    const query = { ...filter };
    return (await this.#control<{ calls: RecordedCall<T>[] }>("GET", "calls", { query })).calls;
  }

  /** Settles, and returns the published events in the order of their commits. */
  async events<T = unknown>(
    topic?: string,
    { pubsub }: { pubsub?: string } = {},
  ): Promise<RecordedEvent<T>[]> {
    await this.settle();
    const query = { topic, pubsub };
    return (await this.#control<{ events: RecordedEvent<T>[] }>("GET", "events", { query })).events;
  }

  /** Returns when nothing is due or in flight. For retries that are due later, use `finish`. */
  async settle(options: SettleOptions = {}): Promise<void> {
    await this.#wait("settle", options);
  }

  /** Moves the runtime's clock by a duration or to a date, and does all work that becomes due. */
  async advance(time: Duration | Date, options: SettleOptions = {}): Promise<void> {
    const move = typeof time === "object" ? { to: time.toISOString() } : { by: time };
    await this.#wait("advance", { ...options, ...move });
  }

  /** Moves the clock until all sagas, events and jobs have ended. Throws if work is left. */
  async finish(options: FinishOptions = {}): Promise<void> {
    const { unfinished } = await this.#wait<{ unfinished: { name: string; detail: string }[] }>(
      "finish",
      options,
    );
    const lines = unfinished.map(({ name, detail }) => `\n  ${name}: ${detail}`);
    if (lines.length > 0) throw new OutriggerError(`work has not ended:${lines.join("")}`);
  }

  /** The time on the runtime's clock. */
  async now(): Promise<Date> {
    return new Date((await this.#control<{ now: string }>("GET", "clock")).now);
  }

  /** Injects a fault into the next interaction that matches. If none does, the test fails. */
  async fault(fault: Fault, filter: FaultFilter = {}): Promise<void> {
    await this.#control("POST", "faults", { body: { ...filter, fault } });
  }

  /** Throws if a fault was never injected. The fixture calls this at the end of a test. */
  async checkFaults(): Promise<void> {
    if ((await this.#pendingFaults()).length === 0) return;
    // The interaction may still be on its way.
    await this.settle();
    const pending = await this.#pendingFaults();
    if (pending.length > 0)
      throw new OutriggerError(`faults were never injected: ${stringifyJson(pending)}`);
  }

  async #pendingFaults(): Promise<unknown[]> {
    return (await this.#control<{ pending: unknown[] }>("GET", "faults")).pending;
  }

  #wait<T>(
    name: string,
    { timeoutSeconds = this.timeoutSeconds, ...fields }: SettleOptions,
  ): Promise<T> {
    const timeout = timeoutSeconds === undefined ? undefined : `${timeoutSeconds}s`;
    return this.#transport.json(testRoute("POST", name), {
      body: { ...fields, timeout },
      timeoutSeconds: Math.max(CONTROL_TIMEOUT_SECONDS, TIMEOUTS_PER_WAIT * (timeoutSeconds ?? 0)),
    });
  }

  #control<T>(method: string, name: string, options?: RequestOptions): Promise<T> {
    return this.#transport.json(testRoute(method, name), {
      ...options,
      timeoutSeconds: CONTROL_TIMEOUT_SECONDS,
    });
  }
}

import { createServer, type Server } from "node:http";
import type { ErrorRequestHandler, Express, Request, RequestHandler, Response } from "express";
import type { ActorClass } from "./actor.js";
import { ActorRoutes } from "./actor-routes.js";
import { Client } from "./client.js";
import { SAGA_HEADER } from "./context.js";
import { copy } from "./copy.js";
import { Deliveries, type Outcome, type Projection, type Subscriber } from "./deliveries.js";
import { identity } from "./digest.js";
import { OutriggerError, Rejected } from "./errors.js";
import type { CloudEvent } from "./events.js";
import { checkToken, parseBody, passContext, sendError, sendJson } from "./middleware.js";
import type { Transaction } from "./transaction.js";
import { declared } from "./workflows/definitions.js";
import { STOP_SIGNALS, Worker, type WorkerOptions } from "./workflows/worker.js";

export { type Projection, sendJson, type Subscriber };

const INBOX_HEADER = "outrigger-inbox-id";
/** Room for an envelope around the 4 MiB that the runtime accepts by default. */
const DEFAULT_BODY_LIMIT = "16mb";
const NEEDS_KEY =
  "send this request through the runtime with the header Idempotency-Key, and switch idempotency " +
  "keys on for this app (spec.idempotency in its Configuration, or --idempotency-keys)";
const INTERCEPTED =
  "another handler has responded to an event at %s, which will not be delivered again. If that " +
  "is not intended, subscribe before you add a catch-all or 404 handler";

export interface ServiceOptions {
  /** By default a client for the runtime in the environment. */
  client?: Client;
  /** The largest JSON body, in bytes or such as `16mb`, the default. */
  bodyLimit?: number | string;
  /** Gets each error that becomes a 500. By default it is written to standard error. */
  onError?: (error: unknown, request: Request) => void;
  /** For the worker that `listen` starts if the app declares workflows or steps. `false` starts none. */
  worker?: WorkerOptions | false;
}

export interface SubscribeOptions {
  /** By default the client's broker. */
  pubsub?: string;
  /** Gets the events that are rejected, or that have used up their retries. */
  deadLetterTopic?: string;
  /** The handler's own consumer group. A further handler of a topic needs one. */
  consumerId?: string;
}

/** Handles a request, and returns the response's JSON. The type of `body` is not checked. */
export type OnceHandler<T> = (body: T, tx: Transaction, request: Request) => unknown;

/**
 * Connects an Express app to its runtime. Create it before you add routes: for all later routes it
 * checks `APP_API_TOKEN`, parses JSON, and passes the trace and the deadline on to every client.
 */
export class Service {
  readonly client: Client;
  readonly #onError: NonNullable<ServiceOptions["onError"]>;
  readonly #worker: WorkerOptions | false;
  readonly #actors: ActorRoutes;
  /** By route. */
  readonly #subscriptions = new Map<string, object>();
  /** The events that have reached their handlers. */
  readonly #delivered = new WeakSet<Request>();
  readonly #warnedRoutes = new Set<string>();

  constructor(
    private readonly app: Express,
    options: ServiceOptions = {},
  ) {
    this.client = options.client ?? new Client();
    this.#worker = options.worker ?? {};
    this.#onError = options.onError ?? logError;
    if (process.env.APP_API_TOKEN) app.use(checkToken(process.env.APP_API_TOKEN));
    app.use(passContext, parseBody(options.bodyLimit ?? DEFAULT_BODY_LIMIT));
    app.use((request, response, next) => {
      const isEvent = request.method === "POST" && this.#subscriptions.has(request.path);
      if (isEvent) this.#warnIfIntercepted(request, response);
      next();
    });
    app.get("/dapr/subscribe", (_request, response) => {
      sendJson(response, [...this.#subscriptions.values()]);
    });
    this.#actors = new ActorRoutes(app, options.bodyLimit ?? DEFAULT_BODY_LIMIT, this.#onError);
  }

  /** Hosts a subclass of `Actor`. Call it before the app listens. */
  actor(type: ActorClass): void {
    this.#actors.add(type, this.client);
  }

  /**
   * A route handler whose effect happens once for each `Idempotency-Key`. `Rejected` becomes its
   * 4xx. Any other error becomes a 500, after which the caller retries with the same key.
   */
  once<T = unknown>(handler: OnceHandler<T>): RequestHandler {
    return async (request, response) => {
      const id = request.get(INBOX_HEADER);
      if (!id) {
        // A saga would take a 4xx for a refusal of its step.
        sendError(response, request.get(SAGA_HEADER) ? 500 : 400, NEEDS_KEY);
        return;
      }
      const body = request.body as T;
      const attempt = (tx: Transaction) => {
        request.body = copy(body);
        return handler(request.body as T, tx, request);
      };
      try {
        sendJson(response, await this.client.once(id, attempt));
      } catch (error) {
        this.#refuseOrFail(error, request, response);
      }
    };
  }

  /** Applies each event of a topic once. A final `Rejected` drops it; any other error redelivers it. */
  subscribe<T = unknown>(
    topic: string,
    handler: Subscriber<T>,
    options: SubscribeOptions = {},
  ): void {
    this.#serve<T>(topic, options, (deliveries, event) => deliveries.toSubscriber(event, handler));
  }

  /**
   * Applies each event of a topic of streams once and in order. Any error holds up the stream, so
   * ignore the types that you do not need. A rebuild applies every event again, so delete the view
   * first.
   */
  project<T = unknown>(
    topic: string,
    handler: Projection<T>,
    options: Pick<SubscribeOptions, "pubsub" | "consumerId"> = {},
  ): void {
    this.#serve<T>(topic, options, (deliveries, event) => deliveries.toProjection(event, handler));
  }

  /**
   * Responds to this library's errors in plain routes. Express would use their `status`, and so pass
   * off a callee's 404 as this app's refusal. `listen` adds it; otherwise add it after your routes.
   */
  readonly errors: ErrorRequestHandler = (error: unknown, request, response, next) => {
    if (error instanceof OutriggerError && !response.headersSent)
      this.#refuseOrFail(error, request, response);
    else next(error);
  };

  /**
   * Listens on 127.0.0.1 at `APP_PORT`, or without it at a free port, which the runtime finds.
   * The app's workflows and steps run until the server closes, or the process is told to stop.
   */
  listen(): Server {
    const server = createServer(this.app.use(this.errors));
    // Only the runtime closes idle connections, so that no call meets one that is closing.
    server.keepAliveTimeout = 0;
    if (this.#worker && (this.#worker.definitions ?? declared()).length > 0)
      runBeside(server, new Worker({ client: this.client, ...this.#worker }));
    return server.listen(Number(process.env.APP_PORT ?? 0), "127.0.0.1");
  }

  #serve<T>(
    topic: string,
    { pubsub = this.client.scope.pubsub, deadLetterTopic, consumerId }: SubscribeOptions,
    deliver: (deliveries: Deliveries, event: CloudEvent<T>) => Promise<Outcome>,
  ): void {
    // No gateway serves /dapr. The digest keeps a topic's characters out of Express's path syntax.
    const names = consumerId ? [pubsub, topic, consumerId] : [pubsub, topic];
    const route = `/dapr/events/${identity(...names)}`;
    if (this.#subscriptions.has(route))
      throw new OutriggerError(`the topic ${topic} already has a handler; use another consumerId`);
    // In the app's group, it would not find the duplicates that it has recorded so far.
    const metadata = consumerId ? { consumerID: consumerId, requireConsumerID: "true" } : undefined;
    this.#subscriptions.set(route, { pubsubname: pubsub, topic, route, deadLetterTopic, metadata });
    const deliveries = new Deliveries(this.client, pubsub, topic, consumerId);
    this.app.post(route, async (request, response) => {
      this.#delivered.add(request);
      try {
        sendJson(response, { status: await deliver(deliveries, request.body as CloudEvent<T>) });
      } catch (error) {
        // Only the runtime reads this response, and shows its message to the operator.
        sendError(response, 500, String(error));
        this.#onError(error, request);
      }
    });
  }

  /** Only warns, since a catch-all looks the same as middleware that filters events on purpose. */
  #warnIfIntercepted(request: Request, response: Response): void {
    const route = request.path;
    response.once("finish", () => {
      const isFinal = response.statusCode < 300 || response.statusCode === 404;
      if (!isFinal || this.#delivered.has(request) || this.#warnedRoutes.has(route)) return;
      this.#warnedRoutes.add(route);
      console.warn(INTERCEPTED, route);
    });
  }

  #refuseOrFail(error: unknown, request: Request, response: Response): void {
    if (error instanceof Rejected) {
      sendError(response, error.status, error.message);
      return;
    }
    sendError(response, 500, "the request failed, and may have had its effect");
    this.#onError(error, request);
  }
}

function runBeside(server: Server, worker: Worker): void {
  server.once("close", () => void worker.stop());
  let isHandledByApp = false;
  // This comes first, since the app's own listener may remove itself.
  const look = (signal: NodeJS.Signals) => (isHandledByApp = process.listenerCount(signal) > 1);
  for (const signal of STOP_SIGNALS) process.prependOnceListener(signal, look);
  void worker.run().then((signal) => {
    for (const other of STOP_SIGNALS) process.off(other, look);
    // The worker has only put off what the signal would have done.
    if (signal && !isHandledByApp) process.kill(process.pid, signal);
  });
}

function logError(error: unknown, request: Request): void {
  console.error("%s %s failed:", request.method, request.path, error);
}

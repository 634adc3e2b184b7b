// Serves Dapr's callbacks for actors with Express.

import { type Express, type Request, type RequestHandler, type Response, text } from "express";
import { type ActorClass, typeNameOf } from "./actor.js";
import { ActorHost } from "./actor-host.js";
import type { Refusal } from "./actor-proxy.js";
import type { Firing } from "./actor-storage.js";
import type { Client } from "./client.js";
import { withoutDeadline } from "./context.js";
import { identity } from "./digest.js";
import { OutriggerError, Rejected } from "./errors.js";
import { parseJson } from "./json.js";
import { sendError, sendJson } from "./middleware.js";

const ACTOR_PATH = "/actors/:type/:id";
const CALLER_HEADERS = ["dapr-caller-namespace", "dapr-caller-app-id"];
const CANCEL_HEADER = "x-daprremindercancel";
/** The refusal's own status is in the body, since the runtime takes a 404 for a missing method. */
const REFUSAL_STATUS = 422;

type Callback = Request<{ type: string; id: string; name: string }>;
type Endpoint = (host: ActorHost, request: Callback, response: Response) => Promise<void> | void;

/** The actor types of an app. Requests for any other type are left to the app's own routes. */
export class ActorRoutes {
  readonly #hosts = new Map<string, ActorHost>();
  readonly #readText: RequestHandler;

  /** Adds the routes at once, so that no catch-all route of the app acknowledges a reminder. */
  constructor(
    app: Express,
    bodyLimit: number | string,
    private readonly onError: (error: unknown, request: Request) => void,
  ) {
    this.#readText = text({ type: () => true, limit: bodyLimit });
    app.get("/dapr/config", (_request, response, next) => {
      if (this.#hosts.size > 0) sendJson(response, { entities: [...this.#hosts.keys()] });
      else next();
    });
    app.delete(ACTOR_PATH, this.#serve(deactivate));
    app.put(`${ACTOR_PATH}/method/:name`, this.#serve(call));
    app.put(`${ACTOR_PATH}/method/remind/:name`, this.#serve(fire));
    app.put(`${ACTOR_PATH}/method/timer/:name`, this.#serve(fire));
  }

  add(type: ActorClass, client: Client): void {
    const name = typeNameOf(type);
    if (this.#hosts.has(name)) throw new OutriggerError(`the actor type ${name} is already hosted`);
    this.#hosts.set(name, new ActorHost(type, client));
  }

  #serve(endpoint: Endpoint): RequestHandler<Callback["params"]> {
    return async (request, response, next) => {
      const host = this.#hosts.get(request.params.type);
      if (!host) {
        next();
        return;
      }
      try {
        await this.#parseBody(request, response);
        // A turn outlasts its caller's patience. A save that is cut short has an unknown outcome.
        await withoutDeadline(() => endpoint(host, request, response));
      } catch (error) {
        if (error instanceof Rejected) {
          refuse(response, error);
          return;
        }
        sendError(response, 500, "the actor failed; the app's log has the reason");
        this.onError(error, request);
      }
    };
  }

  /** Not all of Dapr's SDKs say that a body is JSON, and the Service has parsed only those that do. */
  async #parseBody(request: Request, response: Response): Promise<void> {
    if (request.readableEnded) return;
    const failure = await new Promise((resolve) => this.#readText(request, response, resolve));
    if (failure) throw new OutriggerError("the body cannot be read", { cause: failure });
    try {
      request.body = request.body ? parseJson(request.body as string) : undefined;
    } catch {
      throw new Rejected("the body is not valid JSON", 400);
    }
  }
}

const call: Endpoint = async (host, request, response) => {
  const { id, name } = request.params;
  if (!host.methods.has(name)) {
    sendError(response, 404, "the actor has no such method");
    return;
  }
  // As in the runtime, each calling app and each method has keys of its own.
  const caller = CALLER_HEADERS.map((header) => request.get(header) ?? "");
  const key = request.get("idempotency-key");
  const given: unknown[] = request.body === undefined ? [] : [request.body];
  const receipt = await host.call(id, name, given, key && identity(...caller, name, key));
  if (receipt.rejected) refuse(response, receipt.rejected);
  else sendJson(response, receipt.result);
};

const fire: Endpoint = async (host, request, response) => {
  const { data } = request.body as { data: Partial<Firing> };
  // Ending a reminder of Dapr's SDK, which has other data, would lose it without a word.
  if (!data.name || !data.method) throw new OutriggerError("this library has not set the reminder");
  const goesOn = await host.fire(request.params.id, request.params.name, data as Firing);
  response.set(goesOn ? {} : { [CANCEL_HEADER]: "true" }).end();
};

const deactivate: Endpoint = (host, request, response) => {
  host.deactivate(request.params.id);
  response.end();
};

function refuse(response: Response, { status, message }: Refusal): void {
  sendJson(response.status(REFUSAL_STATUS), { rejected: { status, message } });
}

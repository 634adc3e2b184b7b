// Calls actors.

import { type Actor, type ActorClass, methodsOf, typeNameOf } from "./actor.js";
import { CallFailed, type OutriggerError, Rejected } from "./errors.js";
import * as api from "./generated.js";
import { jsonOrText } from "./json.js";
import type { Fields, Route } from "./route.js";
import { describe, type Reply, type Transport } from "./transport.js";

/** The runtime turns each status but 200 into a 500, whose message ends with the actor's response. */
const ACTOR_RESPONSE = /error from actor service: \(\d+\) (.*)/s;
/** Some of Dapr's SDKs report an exception with the status 200 and this header. */
const ERROR_HEADER = "x-daprerrorresponseheader";

export interface ActorCallOptions {
  /** With a key, each method has its effect once, however often it is called. */
  idempotencyKey?: string;
}

/** The methods of an actor class. Results pass through JSON, so a `Date` becomes a string. */
export type ActorProxy<A> = {
  [M in Exclude<keyof A, keyof Actor<unknown>>]: A[M] extends (...given: infer P) => infer R
    ? (...given: P) => Promise<Awaited<R>>
    : never;
};

/** How a refusal is stored and sent. */
export interface Refusal {
  status: number;
  message: string;
}

export function actorProxy<A extends Actor<unknown>>(
  transport: Transport,
  type: ActorClass<A>,
  id: string,
  headers: Fields,
): ActorProxy<A> {
  const remote = (route: Route) => async (body?: unknown) => {
    const reply = await transport.exchange(route, { body, headers });
    if (!reply.ok || ERROR_HEADER in reply.headers) throw failure(route, reply);
    return jsonOrText(reply.text);
  };
  const names = [...methodsOf(type).keys()];
  const calls = names.map((name) => [name, remote(api.invokeActor(typeNameOf(type), id, name))]);
  return Object.fromEntries(calls) as ActorProxy<A>;
}

function failure(route: Route, reply: Reply): OutriggerError {
  const { message, ...details } = describe(reply);
  const response = jsonOrText(ACTOR_RESPONSE.exec(message)?.[1] ?? "");
  const { rejected } = (response ?? {}) as { rejected?: Partial<Refusal> };
  if (typeof rejected?.message === "string" && typeof rejected.status === "number")
    return new Rejected(rejected.message, rejected.status);
  return new CallFailed(`${route.path} failed: ${message}`, jsonOrText(reply.text), details);
}

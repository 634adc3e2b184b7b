// The base class of actors, and what a subclass declares.

import type { Client } from "./client.js";
import { checkNotEmpty } from "./errors.js";
import { parseJson, stringifyJson } from "./json.js";

/** When a reminder or a timer is due. */
export interface Schedule {
  afterSeconds: number;
  /** Without it, there is one call. */
  everySeconds?: number;
}

/** A reminder or a timer that a method has asked for. */
export interface Plan extends Schedule {
  isTimer: boolean;
  method: string;
  arguments: unknown[];
}

/** What the library gives to each instance. */
export interface ActorContext {
  id: string;
  client: Client;
  /** By name. `undefined` cancels. */
  plans: Map<string, Plan | undefined>;
}

export interface ActorClass<A extends Actor<unknown> = Actor<unknown>> {
  new (context: ActorContext): A;
  readonly name: string;
  /** By default the name of the class. Set it if a bundler renames classes. */
  readonly actorType?: string;
}

/** Dapr's protocol has one body for each call. */
type Arguments = [] | [unknown];
type HasMethod<M extends string, A extends Arguments> = Actor<unknown> &
  NoInfer<Record<M, (...given: A) => unknown>>;
type Method = (this: Actor<unknown>, ...given: unknown[]) => unknown;

/**
 * An object with an `id` and a `state`, which handles one call at a time.
 *
 * Each call gets a new instance, so only `state` lasts. Callers can reach every method but the
 * `#private` ones, since TypeScript's `private` does not exist at run time. Such a method takes one
 * argument or none, whose type is not checked at run time.
 */
export abstract class Actor<S> {
  /** Plain JSON. Initialize it for a new actor. It is saved when a method returns, unless it throws. */
  abstract state: S;
  readonly id: string;
  readonly client: Client;
  readonly #plans: ActorContext["plans"];

  constructor(context: ActorContext) {
    this.id = context.id;
    this.client = context.client;
    this.#plans = context.plans;
  }

  /**
   * Calls `method` of this actor later, even after a restart, until the call succeeds. It replaces
   * the reminder or timer `name`, and takes effect only if the state is saved.
   */
  remind<M extends string, A extends Arguments>(
    this: HasMethod<M, A>,
    name: string,
    schedule: Schedule,
    method: M,
    ...given: A
  ): void {
    this.#plan(name, { ...schedule, isTimer: false, method, arguments: given });
  }

  /** Like `remind`, but it is not retried, and ends when the actor is idle or moves. */
  startTimer<M extends string, A extends Arguments>(
    this: HasMethod<M, A>,
    name: string,
    schedule: Schedule,
    method: M,
    ...given: A
  ): void {
    this.#plan(name, { ...schedule, isTimer: true, method, arguments: given });
  }

  /** Ends the reminder or timer `name`, if there is one and the state is saved. */
  cancel(name: string): void {
    this.#plans.set(name, undefined);
  }

  #plan(name: string, plan: Plan): void {
    checkNotEmpty(name, "the name");
    if (!methodsOf(this.constructor as ActorClass).has(plan.method))
      throw new TypeError(`${plan.method} is not a method of this actor`);
    if (plan.everySeconds !== undefined && !(plan.everySeconds > 0))
      throw new RangeError("everySeconds must be positive");
    // A copy, which later changes of the argument do not reach.
    this.#plans.set(name, parseJson(stringifyJson(plan)) as Plan);
  }
}

export function typeNameOf(type: ActorClass): string {
  return type.actorType ?? type.name;
}

/** The methods that callers can reach, by name. */
export function methodsOf(type: ActorClass): Map<string, Method> {
  const methods = new Map<string, Method>();
  let prototype: unknown = (type as { prototype?: unknown }).prototype;
  for (; prototype instanceof Actor; prototype = Object.getPrototypeOf(prototype)) {
    for (const [name, member] of Object.entries(Object.getOwnPropertyDescriptors(prototype))) {
      if (name === "constructor" || typeof member.value !== "function") continue;
      const method = member.value as Method;
      if (Object.hasOwn(Actor.prototype, name))
        throw new TypeError(`${type.name}.${name} needs another name: every actor has ${name}`);
      if (method.length > 1)
        throw new TypeError(`${type.name}.${name} must take one argument, or none`);
      if (!methods.has(name)) methods.set(name, method);
    }
  }
  return methods;
}

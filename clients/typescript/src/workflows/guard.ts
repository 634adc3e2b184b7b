// Stops the code of a workflow at a call whose result or effect a replay would not repeat.
//
// Functions that start nothing asynchronous, or that must not even begin, are wrapped. An async hook
// sees the rest. All of it lets other code pass, which it tells apart by the async context.

import { createHook } from "node:async_hooks";
import childProcess from "node:child_process";
import crypto from "node:crypto";
import fs from "node:fs";
import http from "node:http";
import https from "node:https";
import { syncBuiltinESMExports } from "node:module";
import timers from "node:timers";
import { served } from "../context.js";
import { Cancelled } from "../errors.js";
import { currentFrames, isOfApp, isOwn, placeIn, UNKNOWN_PLACE } from "./places.js";

export const EFFECT = "does I/O: move that into a step";
const CLOCK = "reads the clock: use ctx.now()";
const RANDOM = "makes a random value: use ctx.random() or ctx.uuid()";
const TIMER = "is no durable timer: use ctx.sleep()";
const ENVIRONMENT = "differs between workers: read it in a step";
const TIMERS = ["setTimeout", "setInterval", "setImmediate"];
const RANDOM_FUNCTIONS = ["randomUUID", "randomBytes", "randomInt", "randomFillSync"];
const HARMLESS_RESOURCES = new Set(["PROMISE", "Microtask"]);
const TIMER_RESOURCES = new Set(["Timeout", "Immediate", "TickObject"]);
/** What the console, the module loader, loggers and telemetry do has no influence on a workflow. */
const EXEMPT =
  /^node:internal\/(console|modules\/cjs|source_map)\/|node_modules.(pino|winston|debug|prom-client|@opentelemetry|@sentry)[\\/]/;

/** The code of a workflow has done something that a replay would not repeat. */
export class NotDeterministic extends Error {
  override name = "NotDeterministic";
}

/** Pauses the calling workflow, if there is one. The code may catch an error, but not this. */
function report(what: string, why: string, applies?: (frames: string[]) => boolean) {
  const instance = served.getStore()?.branch?.instance;
  if (!instance) return undefined;
  // Source maps are read from files.
  return unguarded(() => {
    const frames = currentFrames();
    if (frames.some((frame) => EXEMPT.test(frame)) || applies?.(frames) === false) return undefined;
    const place = placeIn(frames) ?? UNKNOWN_PLACE;
    const error = new NotDeterministic(`${place} uses ${what}, which ${why}`);
    instance.fail(error);
    return error;
  });
}

/** Throws if the caller is the code of a workflow. */
export function check(what: string, why: string, applies?: (frames: string[]) => boolean): void {
  const error = report(what, why, applies);
  if (error) throw error;
}

export function unguarded<T>(work: () => T): T {
  return served.run({}, work);
}

function forbid(owner: object, prefix: string, names: string[], why: string): void {
  for (const name of names) {
    const original: unknown = Reflect.get(owner, name);
    if (typeof original !== "function") continue;
    const what = `${prefix}${name}()`;
    // A proxy keeps the function's properties, such as the one for `promisify`.
    const wrapped = new Proxy(original, {
      apply(target, self, parameters): unknown {
        check(what, why);
        return Reflect.apply(target, self, parameters);
      },
    });
    Reflect.set(owner, name, wrapped);
  }
}

/**
 * Keeps what a workflow leaves unhandled from ending the process. A listener would not do: the app's
 * own listeners would still end it, and Node would no longer end it for the errors of other code.
 */
function containErrors(): void {
  const emit = process.emit.bind(process) as (event: string, ...details: unknown[]) => boolean;
  const contained = (event: string, ...details: unknown[]): boolean => {
    const isError = event === "unhandledRejection" || event === "uncaughtException";
    const instance = isError ? served.getStore()?.branch?.instance : undefined;
    if (!instance) return emit(event, ...details);
    const [error] = details;
    if (!(error instanceof Cancelled || error instanceof NotDeterministic))
      console.warn("the workflow %s has not handled an error:", instance.id, error);
    return true;
  };
  process.emit = contained as typeof process.emit;
}

let isInstalled = false;

function install(): void {
  isInstalled = true;
  const functionsOf = (owner: object) => Object.keys(owner).filter((name) => /^[a-z]/.test(name));
  forbid(Math, "Math.", ["random"], RANDOM);
  forbid(crypto, "crypto.", RANDOM_FUNCTIONS, RANDOM);
  forbid(crypto.webcrypto, "crypto.", ["randomUUID", "getRandomValues"], RANDOM);
  forbid(performance, "performance.", ["now"], CLOCK);
  forbid(process.hrtime, "process.hrtime.", ["bigint"], CLOCK);
  forbid(process, "process.", ["hrtime", "uptime"], CLOCK);
  forbid(globalThis, "", TIMERS, TIMER);
  forbid(timers, "", TIMERS, TIMER);
  forbid(globalThis, "", ["fetch"], EFFECT);
  forbid(http, "http.", ["request", "get"], EFFECT);
  forbid(https, "https.", ["request", "get"], EFFECT);
  forbid(fs, "fs.", functionsOf(fs), EFFECT);
  forbid(fs.promises, "fs.", functionsOf(fs.promises), EFFECT);
  forbid(childProcess, "", functionsOf(childProcess), EFFECT);
  syncBuiltinESMExports();
  containErrors();
}

const hook = createHook({
  init(_id, type) {
    // An error that is thrown here would end the process.
    if (HARMLESS_RESOURCES.has(type)) return;
    report(`a ${type}`, TIMER_RESOURCES.has(type) ? TIMER : EFFECT);
  },
});

const RealDate = Date;
const now = () => served.getStore()?.branch?.instance.now ?? RealDate.now();
/** In a workflow, the current time is that of `ctx.now()`. */
const WorkflowDate = new Proxy(RealDate, {
  apply: () => new RealDate(now()).toString(),
  construct: (target, parameters, derived) =>
    Reflect.construct(target, parameters.length > 0 ? parameters : [now()], derived) as object,
  get: (target, name): unknown => (name === "now" ? now : Reflect.get(target, name)),
});

const isOfGuard = (frame: string) =>
  isOwn(frame) ||
  frame.startsWith("node:async_hooks") ||
  frame.startsWith("node:internal/async_local_storage");

const environmentGuard: ProxyHandler<NodeJS.ProcessEnv> = {
  get(target, name): unknown {
    // Node and packages look at their settings all the time.
    const isReadByApp = (frames: string[]) =>
      isOfApp(frames.find((one) => !isOfGuard(one)) ?? "node:");
    check(`process.env.${String(name)}`, ENVIRONMENT, isReadByApp);
    return Reflect.get(target, name);
  },
  set: (target, name, value) => Reflect.set(target, name, value),
};

let holders = 0;
let outside = { date: Date, env: process.env };

/** Switches on what would slow down or surprise other code, for as long as turns run. */
export function arm(): void {
  if (!isInstalled) install();
  if (holders++ > 0) return;
  outside = { date: Date, env: process.env };
  globalThis.Date = RealDate.prototype.constructor = WorkflowDate;
  process.env = new Proxy(process.env, environmentGuard);
  hook.enable();
}

export function disarm(): void {
  if (--holders > 0) return;
  hook.disable();
  process.env = outside.env;
  globalThis.Date = outside.date;
  RealDate.prototype.constructor = RealDate;
}

// Stops the code of a workflow at a call whose result or effect a replay would not repeat.
//
// Functions that start nothing asynchronous, or that must not even begin, are wrapped. An async hook
// sees the rest. All of it lets other code pass, which it tells apart by the async context.
//
// The wrappers are in place only while turns run. Those never wait for I/O or a timer, so the rest of
// the app finds Node's own functions, or the fakes that a test has put there.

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
const RANDOM_FUNCTIONS = [
  "randomUUID",
  "randomUUIDv7",
  "randomBytes",
  "randomInt",
  "randomFillSync",
];
const TIMER_RESOURCES = new Set(["Timeout", "Immediate", "TickObject"]);
/**
 * What the console, the module loader, loggers and telemetry do has no influence on a workflow. Nor
 * has the handling of an uncaught exception, where a further error would end the process.
 */
const EXEMPT =
  /^node:internal\/(console|modules\/cjs|source_map)\/|^node:internal\/process\/execution:|node_modules.(pino|winston|debug|prom-client|@opentelemetry|@sentry)[\\/]/;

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

let holders = 0;
/** What puts back the properties that `replace` has changed. */
const restorations: (() => void)[] = [];

/** Puts a proxy in the place of a property until `disarm`. It keeps those of the original. */
function wrap<T extends object>(owner: object, name: string, handler: ProxyHandler<T>): void {
  const original: unknown = Reflect.get(owner, name);
  if (original) replace(owner, name, new Proxy(original as T, handler));
}

function replace(owner: object, name: string, value: unknown): void {
  const before = Reflect.getOwnPropertyDescriptor(owner, name);
  const enumerable = before?.enumerable;
  Reflect.defineProperty(owner, name, { value, enumerable, writable: true, configurable: true });
  restorations.push(() => {
    // A module that was loaded meanwhile may have put its own wrapper around this one.
    if (Reflect.get(owner, name) !== value) return;
    if (before) Reflect.defineProperty(owner, name, before);
    else Reflect.deleteProperty(owner, name);
  });
}

function forbid(owner: object, prefix: string, names: string[], why: string): void {
  for (const name of names) {
    if (typeof Reflect.get(owner, name) !== "function") continue;
    wrap<() => unknown>(owner, name, {
      apply(target, self, parameters): unknown {
        if (holders > 0) check(`${prefix}${name}()`, why);
        return Reflect.apply(target, self, parameters);
      },
    });
  }
}

function forbidAll(): void {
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
}

let containsErrors = false;

/**
 * Keeps a rejection that a workflow has not handled yet, and the guard's own errors, from ending the
 * process, which each replay would do again. A listener would not do: the app's own listeners would
 * still end it, and Node would no longer end it for the errors of other code. Node reports these
 * after the turn, so this wrapper stays.
 */
function containErrors(): void {
  containsErrors = true;
  const emit = process.emit.bind(process) as (event: string, ...details: unknown[]) => boolean;
  const contained = (event: string, ...details: unknown[]): boolean => {
    const [error] = details;
    // Its instance is paused already.
    if (event === "uncaughtException" && error instanceof NotDeterministic) return true;
    const instance = event === "unhandledRejection" && served.getStore()?.branch?.instance;
    if (!instance) return emit(event, ...details);
    if (!(error instanceof Cancelled || error instanceof NotDeterministic))
      unguarded(() => {
        console.warn("the workflow %s has not handled an error:", instance.id, error);
      });
    return true;
  };
  process.emit = contained as typeof process.emit;
}

const hook = createHook({
  trackPromises: false,
  init(_id, type) {
    if (type === "Microtask") return;
    // An error that is thrown here would end the process.
    report(`a ${type}`, TIMER_RESOURCES.has(type) ? TIMER : EFFECT);
  },
});

/** In a workflow, the current time is that of `ctx.now()`. */
const now = () => served.getStore()?.branch?.instance.now;

function wrapDate(): void {
  wrap<() => number>(Date, "now", { apply: (target, self) => now() ?? target.call(self) });
  wrap<DateConstructor>(globalThis, "Date", {
    apply: (target) => new target(target.now()).toString(),
    construct(target, parameters, derived) {
      const time = parameters.length === 0 ? now() : undefined;
      return Reflect.construct(target, time === undefined ? parameters : [time], derived) as object;
    },
  });
  replace(Date.prototype, "constructor", Date);
}

/** How each clock of `Temporal.Now` presents a time. */
const TEMPORAL_CLOCKS: Record<string, (time: Temporal.ZonedDateTime) => unknown> = {
  instant: (time) => time.toInstant(),
  zonedDateTimeISO: (time) => time,
  plainDateTimeISO: (time) => time.toPlainDateTime(),
  plainDateISO: (time) => time.toPlainDate(),
  plainTimeISO: (time) => time.toPlainTime(),
};

function wrapTemporal(): void {
  // Node can be built without it.
  if (typeof Temporal === "undefined") return;
  for (const [name, present] of Object.entries(TEMPORAL_CLOCKS)) {
    wrap<() => unknown>(Temporal.Now, name, {
      apply(target, self, parameters: [Temporal.TimeZoneLike?]): unknown {
        const time = now();
        if (time === undefined) return Reflect.apply(target, self, parameters);
        const [zone = Temporal.Now.timeZoneId()] = parameters;
        return present(Temporal.Instant.fromEpochMilliseconds(time).toZonedDateTimeISO(zone));
      },
    });
  }
}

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

const realSetTimeout = timers.setTimeout;
let areImportsWrapped = false;

/** Switches the guard on, for as long as turns run. */
export function arm(): void {
  if (!containsErrors) containErrors();
  if (holders++ > 0) return;
  // Named imports of ES modules keep their wrappers. Node can only update all of them at once, which
  // would also make a test's fakes permanent. So this is done once, and not under fake timers.
  const wrapsImports = !areImportsWrapped && timers.setTimeout === realSetTimeout;
  forbidAll();
  wrapDate();
  wrapTemporal();
  if (wrapsImports) syncBuiltinESMExports();
  areImportsWrapped ||= wrapsImports;
  wrap(process, "env", environmentGuard);
  hook.enable();
}

export function disarm(): void {
  if (--holders > 0) return;
  hook.disable();
  for (let restore; (restore = restorations.pop());) restore();
}

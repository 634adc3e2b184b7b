// Finds the code of a workflow that does not reach a wait, logs its line, and suspends its instance.
//
// That code blocks the process, so a thread does it. Through the inspector, the thread has the main
// thread call `#probe` on top of whatever it is running, which then goes on.
//
// The loop is not broken. The inspector can terminate it, but that leaves Node's stack of async
// contexts unbalanced, and Node aborts. Nor is the turn answered with an error: the runtime would
// offer it to all other workers, and again to each new one. No worker gets a suspended instance.

import { randomUUID } from "node:crypto";
import type { RequestOptions } from "node:http";
import { Worker as Thread } from "node:worker_threads";
import { served } from "../context.js";
import type { TurnItem } from "../generated.js";
import { unguarded } from "./guard.js";
import { messageOf } from "./payloads.js";
import { currentFrames, placeIn, UNKNOWN_PLACE } from "./places.js";

/** Looks are counted, and not seconds, so that a pause of the whole process does not count. */
const LOOK_MS = 250;
/** After so many looks without progress, each look probes the main thread. */
const QUIET_LOOKS = 4;
/**
 * So many probes must find the workflow's code. The next is sent only when the last is answered, so
 * a garbage collection or a native call counts once, however long it takes.
 */
const BLOCKED_PROBES = 16;
/** After so many looks, a block is logged even if the probes have not proved whose it is. */
const UNEXPLAINED_LOOKS = 60;
const REQUEST_MS = 10_000;
const RESTING = 0;
const MAX_POSITION = 2 ** 30;
const MAX_ID_BYTES = 1024;

/** As text, so that it survives a bundler. The console of a thread would need the main thread. */
const THREAD = `
const { writeSync } = require("node:fs");
const { position, id, expression } = require("node:worker_threads").workerData;
let stall = { position: ${RESTING} };
let isBusy = false;

setInterval(() => {
  const now = Atomics.load(position, 0);
  if (now !== stall.position) stall = { position: now, looks: 0, probes: 0 };
  if (now === ${RESTING} || stall.isSuspended) return;
  if (++stall.looks === ${UNEXPLAINED_LOOKS}) log(stall, "is not suspended");
  if (stall.looks < ${QUIET_LOOKS} || isBusy) return;
  isBusy = true;
  examine(stall).finally(() => (isBusy = false));
}, ${LOOK_MS});

async function examine(stall) {
  // Node may lack the inspector, or forbid it.
  const finding = await probe().catch(() => undefined);
  if (!finding || Atomics.load(position, 0) !== stall.position) return;
  stall.place = finding.place ?? stall.place;
  if (!finding.suspension || ++stall.probes < ${BLOCKED_PROBES}) return;
  stall.name = currentName();
  try {
    await send(finding.suspension);
    stall.isSuspended = true;
    log(stall, "is suspended until you resume it");
  } catch (error) {
    // If the block lasts, it is tried again.
    stall.probes = 0;
    log(stall, "could not be suspended (" + error.message + ")");
  }
}

async function probe() {
  const session = new (require("node:inspector/promises").Session)();
  session.connectToMainThread();
  try {
    const options = { expression, includeCommandLineAPI: true, returnByValue: true, silent: true };
    return (await session.post("Runtime.evaluate", options)).result.value;
  } finally {
    session.disconnect();
  }
}

function send(options) {
  const { request } = require(options.protocol === "https:" ? "node:https" : "node:http");
  return new Promise((resolve, reject) => {
    const signal = AbortSignal.timeout(${REQUEST_MS});
    const onResponse = (response) => {
      response.resume();
      if (response.statusCode < 300) resolve();
      else reject(new Error("status " + response.statusCode));
    };
    request({ ...options, agent: false, signal }, onResponse).on("error", reject).end();
  });
}

function currentName() {
  return Buffer.from(id).toString().split("\\0")[0];
}

function log({ name = currentName(), place = "${UNKNOWN_PLACE}" }, state) {
  const reason = place + " blocks its worker: await something of ctx, or use a step";
  try {
    writeSync(2, "the workflow " + name + " " + state + ": " + reason + "\\n");
  } catch {
    // A full pipe must not end the thread.
  }
}
`;

/** The request that suspends an instance, as plain data. */
export type Suspension = (instanceId: string) => RequestOptions;

interface Finding {
  place?: string;
  /** Only if the probe has found code that a suspension keeps from other workers. */
  suspension?: RequestOptions;
}

export class Watchdog {
  readonly #position = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  /** Of the instance that runs, padded with zeros. */
  readonly #id = Buffer.from(new SharedArrayBuffer(MAX_ID_BYTES));
  /** The inspector reaches only globals. This is the key of the symbol for `#probe`. */
  readonly #key = `outrigger.watchdog.${randomUUID()}`;
  readonly #thread?: Thread;
  #item?: TurnItem;
  #count = 0;

  constructor(private readonly suspension?: Suspension) {
    const warn = (error: unknown) => {
      console.warn("an endless loop in a workflow will not be found: %s", messageOf(error));
    };
    Reflect.defineProperty(globalThis, Symbol.for(this.#key), {
      value: (debuggerUrl?: string) => this.#probe(debuggerUrl !== undefined),
      configurable: true,
    });
    // This `require` is the inspector's own. The URL keeps the frame from counting as the app's.
    const expression = `globalThis[Symbol.for("${this.#key}")](require("node:inspector").url())
      //# sourceURL=node:watchdog`;
    try {
      const workerData = { position: this.#position, id: this.#id, expression };
      this.#thread = new Thread(THREAD, { eval: true, workerData, execArgv: [], env: {} });
      this.#thread.on("error", warn).unref();
    } catch (error) {
      // Node's permission model may forbid threads.
      warn(error);
    }
  }

  watch(item: TurnItem): void {
    this.#item = item;
    this.#id.fill(0).write(item.instance);
    this.feed();
  }

  /** Shows that the turns make progress. */
  feed(): void {
    this.#count = (this.#count % MAX_POSITION) + 1;
    Atomics.store(this.#position, 0, this.#count);
  }

  rest(): void {
    this.#item = undefined;
    Atomics.store(this.#position, 0, RESTING);
  }

  async close(): Promise<void> {
    await this.#thread?.terminate();
    Reflect.deleteProperty(globalThis, Symbol.for(this.#key));
  }

  /** Runs in the middle of any other code, so it must leave everything as it is. */
  #probe(mayBeDebugged: boolean): Finding {
    const running = served.getStore()?.branch?.instance.id;
    return unguarded(() => {
      const place = placeIn(currentFrames());
      // A query or a check must not change the instance, and would reach a suspended one too.
      const isInTurn = this.#item?.next && this.#item.instance === running;
      if (!isInTurn || mayBeDebugged) return { place };
      return { place, suspension: this.suspension?.(running) };
    });
  }
}

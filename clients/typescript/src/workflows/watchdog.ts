// Ends the code of a workflow that does not reach a wait. Only a debugger can interrupt JavaScript,
// so a thread watches the turns, and attaches to the main thread as one if they stand still.

import { executionAsyncId } from "node:async_hooks";
import { isMainThread, Worker as Thread } from "node:worker_threads";
import { unguarded } from "./guard.js";
import { messageOf } from "./payloads.js";
import { placeIn, UNKNOWN_PLACE } from "./places.js";

/** Looks are counted, and not seconds, so that a pause of the whole process does not count. */
const BLOCKED_LOOKS = 5;
const LOOK_MS = 1000;
const RESTING = 0;
const MAX_POSITION = 2 ** 30;

/** As text, so that it survives a bundler. */
const THREAD = `
const { Session } = require("node:inspector");
const { parentPort, workerData: { position, key } } = require("node:worker_threads");
let seen = ${RESTING};
let looks = 0;

setInterval(() => {
  const now = Atomics.load(position, 0);
  looks = now !== ${RESTING} && now === seen ? looks + 1 : 0;
  seen = now;
  if (looks === ${BLOCKED_LOOKS}) interrupt(now);
}, ${LOOK_MS});

function interrupt(blockedAt) {
  const session = new Session();
  const urls = new Map();
  session.connectToMainThread();
  session.on("Debugger.scriptParsed", ({ params }) => urls.set(params.scriptId, params.url));
  session.once("Debugger.paused", ({ params }) => {
    const frames = params.callFrames.map(
      ({ location }) => urls.get(location.scriptId) + ":" + (location.lineNumber + 1),
    );
    const resume = (terminateOnResume) =>
      session.post("Debugger.resume", { terminateOnResume }, () => {
        session.disconnect();
        if (terminateOnResume) parentPort.postMessage(frames);
      });
    // The code may have gone on meanwhile.
    if (Atomics.load(position, 0) !== blockedAt) return resume(false);
    const expression = "process[Symbol.for('" + key + "')](" + JSON.stringify(frames) + ")";
    session.post("Runtime.evaluate", { expression }, (error, answer) =>
      resume(answer?.result.value === true),
    );
  });
  session.post("Debugger.enable");
  session.post("Debugger.setBlackboxPatterns", { patterns: ["^node:"] });
  session.post("Debugger.pause");
}
`;

let watchdogs = 0;

export class Watchdog {
  readonly #position = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  readonly #thread?: Thread;
  /** Names the function on `process` that the thread calls. */
  readonly #key = `outrigger.watchdog.${watchdogs++}`;
  #count = 0;

  /** `onEnding` is called just before blocked code and its callers are ended, and `onEnded` later. */
  constructor(onEnding: () => void, onEnded: (place: string) => void) {
    if (!isMainThread || !process.features.inspector || isDebugged()) return;
    Reflect.set(process, Symbol.for(this.#key), (frames: string[]) => {
      const canEnd = unwind(frames);
      if (canEnd) onEnding();
      return canEnd;
    });
    this.#thread = new Thread(THREAD, {
      eval: true,
      workerData: { position: this.#position, key: this.#key },
      execArgv: [],
      env: {},
    });
    this.#thread.on("message", (frames: string[]) => {
      onEnded(placeIn(frames) ?? UNKNOWN_PLACE);
    });
    this.#thread.on("error", (error) => {
      console.warn("an endless loop in a workflow will not be found: %s", messageOf(error));
    });
    this.#thread.unref();
  }

  /** Shows that the turns make progress. */
  feed(): void {
    this.#count = (this.#count % MAX_POSITION) + 1;
    Atomics.store(this.#position, 0, this.#count);
  }

  rest(): void {
    Atomics.store(this.#position, 0, RESTING);
  }

  async close(): Promise<void> {
    await this.#thread?.terminate();
    Reflect.deleteProperty(process, Symbol.for(this.#key));
  }
}

/**
 * Runs on top of the blocked code, and says whether that can be ended. Node aborts if code ends with
 * its async context still entered. It leaves all contexts after an uncaught exception that has been
 * handled, so this feigns one, which no listener gets.
 */
function unwind(frames: string[]): boolean {
  return unguarded(() => {
    console.error("a workflow blocks its worker at %s", placeIn(frames) ?? UNKNOWN_PLACE);
    const onUncaught: unknown = Reflect.get(process, "_fatalException");
    if (typeof onUncaught !== "function" || process.hasUncaughtExceptionCaptureCallback())
      return false;
    const emit: unknown = Reflect.get(process, "emit");
    Reflect.set(process, "emit", () => true);
    try {
      Reflect.apply(onUncaught, process, [new Error("blocked"), false]);
    } finally {
      Reflect.set(process, "emit", emit);
    }
    return executionAsyncId() === 0;
  });
}

/** Code that stands at a breakpoint is not blocked. */
function isDebugged(): boolean {
  // eslint-disable-next-line @typescript-eslint/no-require-imports -- an import fails in a Node without it
  return (require("node:inspector") as typeof import("node:inspector")).url() !== undefined;
}

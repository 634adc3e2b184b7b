// Ends the code of a workflow that does not reach a wait. Only a debugger can interrupt JavaScript,
// so a thread watches the turns, and attaches to the main thread as one if they stand still.

import { isMainThread, Worker as Thread } from "node:worker_threads";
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
const { parentPort, workerData: position } = require("node:worker_threads");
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
    // The code may have gone on meanwhile.
    const isBlocked = Atomics.compareExchange(position, 0, blockedAt, ${RESTING}) === blockedAt;
    const frames = params.callFrames.map(
      ({ location }) => urls.get(location.scriptId) + ":" + (location.lineNumber + 1),
    );
    session.post("Debugger.resume", { terminateOnResume: isBlocked }, () => {
      session.disconnect();
      if (isBlocked) parentPort.postMessage(frames);
    });
  });
  session.post("Debugger.enable");
  session.post("Debugger.pause");
}
`;

export class Watchdog {
  readonly #position = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  readonly #thread?: Thread;
  #count = 0;

  /** `onEnded` is called after blocked code, and all that had called it, has been ended. */
  constructor(onEnded: (place: string) => void) {
    if (!isMainThread || !process.features.inspector || isDebugged()) return;
    this.#thread = new Thread(THREAD, {
      eval: true,
      workerData: this.#position,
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
  }
}

/** Code that stands at a breakpoint is not blocked. */
function isDebugged(): boolean {
  // eslint-disable-next-line @typescript-eslint/no-require-imports -- an import fails in a Node without it
  return (require("node:inspector") as typeof import("node:inspector")).url() !== undefined;
}

// Logs the instance whose code does not reach a wait. That code blocks the process, so a thread does
// it. The thread only reports: Node has no safe way to end code that runs.

import { Worker as Thread } from "node:worker_threads";
import { messageOf } from "./payloads.js";

/** Looks are counted, and not seconds, so that a pause of the whole process does not count. */
const BLOCKED_LOOKS = 5;
const LOOK_MS = 1000;
const RESTING = 0;
const MAX_POSITION = 2 ** 30;
const MAX_ID_BYTES = 1024;

/** As text, so that it survives a bundler. The console of a thread would need the main thread. */
const THREAD = `
const { writeSync } = require("node:fs");
const { position, id } = require("node:worker_threads").workerData;
let seen = ${RESTING};
let looks = 0;

setInterval(() => {
  const now = Atomics.load(position, 0);
  looks = now !== ${RESTING} && now === seen ? looks + 1 : 0;
  seen = now;
  if (looks !== ${BLOCKED_LOOKS}) return;
  const [name] = Buffer.from(id).toString().split("\\0");
  writeSync(2, "the workflow " + name + " blocks its worker: await something of ctx, or use a step\\n");
}, ${LOOK_MS});
`;

export class Watchdog {
  readonly #position = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  /** Of the instance that runs, padded with zeros. */
  readonly #id = Buffer.from(new SharedArrayBuffer(MAX_ID_BYTES));
  readonly #thread?: Thread;
  #count = 0;

  constructor() {
    const warn = (error: unknown) => {
      console.warn("an endless loop in a workflow will not be logged: %s", messageOf(error));
    };
    try {
      const workerData = { position: this.#position, id: this.#id };
      this.#thread = new Thread(THREAD, { eval: true, workerData, execArgv: [], env: {} });
      this.#thread.on("error", warn).unref();
    } catch (error) {
      // Node's permission model may forbid threads.
      warn(error);
    }
  }

  watch(instanceId: string): void {
    this.#id.fill(0).write(instanceId);
    this.feed();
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

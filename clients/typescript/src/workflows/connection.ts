// The requests of a worker: one long response brings its work, and others deliver its results.

import type { ClientRequest, IncomingMessage } from "node:http";
import { setImmediate as nextTask, setTimeout as sleep } from "node:timers/promises";
import { OutriggerError, TimedOut } from "../errors.js";
import * as api from "../generated.js";
import { errorOf, readReply, type Transport } from "../transport.js";
import { messageOf, type StepResult, type TurnResult } from "./payloads.js";

/** The runtime sends a ping every ten seconds. */
const SILENCE_MS = 35_000;
const BATCH_BYTES = 1 << 20;
/** How long a worker that stops waits for its runtime to confirm that no more work comes. */
const DRAIN_MS = 10_000;
/** A worker that stops gives up on its last results if its runtime is away for this long. */
const LAST_RESULTS_MS = 5000;
const FIRST_PAUSE_MS = 10;
const MAX_PAUSE_MS = 1000;
const OK = 200;
const REFUSED_STATUSES = new Set([400, 413]);

interface Result {
  list: "turns" | "steps";
  token: string;
  json: string;
}

/** Connects, and connects again, until it is drained. */
export class Connection {
  readonly #results: Result[] = [];
  #worker = "";
  #maxBytes = 0;
  #request?: ClientRequest;
  #sending?: Promise<void>;
  #mustPost = false;
  #isDraining = false;
  #isDrained = false;
  #isClosed = false;
  #onDrained?: () => void;
  /** Since the last hello. */
  #failures = 0;
  #lastFailure = "";
  /** Ends a request for results that hangs. */
  #posting?: AbortController;

  constructor(
    private readonly transport: Transport,
    private readonly options: api.ConnectWorkerBody,
    private readonly onItem: (item: api.WorkerItem, maxBytes: number) => void,
  ) {
    void this.#receive();
  }

  respond(list: Result["list"], result: TurnResult | StepResult): void {
    this.#results.push({ list, token: result.token, json: JSON.stringify(result) });
    this.#sending ??= this.#send();
  }

  /** Returns when no more work will come. */
  async drain(): Promise<void> {
    const drained = new Promise<void>((resolve) => (this.#onDrained = resolve));
    this.#isDraining = true;
    this.#postSoon();
    await atMost(DRAIN_MS, drained);
  }

  /** Delivers the results that are left, and hangs up. */
  async close(): Promise<void> {
    await atMost(LAST_RESULTS_MS, this.#sending);
    this.#isClosed = true;
    this.#posting?.abort();
    this.#request?.destroy();
  }

  #postSoon(): void {
    this.#mustPost = true;
    this.#sending ??= this.#send();
  }

  #markDrained(): void {
    this.#isDrained = true;
    this.#onDrained?.();
  }

  async #receive(): Promise<void> {
    while (!this.#isDraining) {
      await this.#read().catch((error: unknown) => {
        const message = messageOf(error);
        if (message !== this.#lastFailure && !this.#isDraining)
          console.warn("the worker has no connection, and keeps trying: %s", message);
        this.#lastFailure = message;
      });
      await pause(this.#failures++);
    }
    this.#markDrained();
  }

  /** Passes the items of one connection on. */
  #read(): Promise<void> {
    return new Promise((resolve, reject) => {
      const request = this.transport.open(api.connectWorker(), { body: this.options });
      this.#request = request;
      request.setTimeout(SILENCE_MS, () => request.destroy(new TimedOut("the runtime is silent")));
      request.on("error", reject).on("response", (response) => {
        if (response.statusCode === OK)
          this.#readLines(response.on("error", reject).on("close", resolve));
        else
          readReply(
            response,
            (reply) => {
              reject(errorOf(reply));
            },
            reject,
          );
      });
    });
  }

  #readLines(response: IncomingMessage): void {
    let rest = "";
    response.setEncoding("utf8").on("data", (chunk: string) => {
      const lines = chunk.split("\n");
      lines[0] = rest + (lines[0] ?? "");
      rest = lines.pop() ?? "";
      try {
        for (const line of lines) this.#take(JSON.parse(line) as api.WorkerItem);
      } catch (error) {
        response.destroy(error as Error);
      }
    });
  }

  #take(item: api.WorkerItem): void {
    if (item.hello) {
      this.#worker = item.hello.worker;
      this.#maxBytes = item.hello.maxBytes;
      this.#failures = 0;
      this.#lastFailure = "";
    }
    if (item.turn ?? item.step) this.onItem(item, this.#maxBytes);
    else if (item.drained) this.#markDrained();
    // The answer to a ping. After a hello, it tells the runtime of a drain.
    else this.#postSoon();
  }

  async #send(): Promise<void> {
    do {
      // Other results that are nearly ready join the batch.
      await nextTask();
      this.#mustPost = false;
      if (this.#worker) await this.#post(this.#takeBatch());
    } while (this.#hasMore());
    this.#sending = undefined;
  }

  #hasMore(): boolean {
    return !this.#isClosed && (this.#mustPost || this.#results.length > 0);
  }

  #takeBatch(): Result[] {
    let bytes = 0;
    const excess = this.#results.findIndex(
      ({ json }) => (bytes += Buffer.byteLength(json)) > BATCH_BYTES,
    );
    return this.#results.splice(0, excess < 0 ? this.#results.length : Math.max(excess, 1));
  }

  async #post(batch: Result[]): Promise<void> {
    const listed = (list: Result["list"]) =>
      batch
        .filter((result) => result.list === list)
        .map(({ json }) => json)
        .join();
    const lists = `"turns":[${listed("turns")}],"steps":[${listed("steps")}]`;
    for (let failures = 0; !this.#isClosed; failures++) {
      try {
        const json = `{${lists},"drain":${String(this.#isDraining)}}`;
        this.#posting = this.#isDraining ? new AbortController() : undefined;
        await this.transport.send(api.postWorkerResults(this.#worker), {
          json,
          signal: this.#posting?.signal,
        });
        return;
      } catch (error) {
        if (error instanceof OutriggerError && REFUSED_STATUSES.has(error.status ?? 0))
          return this.#split(batch, error);
        if (batch.length === 0 && this.#isDrained) return;
      }
      await pause(failures);
    }
  }

  /** Finds the result that the runtime does not accept, and sends an error in its place. */
  async #split(batch: Result[], refusal: OutriggerError): Promise<void> {
    const [only] = batch;
    if (!only || batch.length > 1) {
      for (const result of batch) await this.#post([result]);
      return;
    }
    const error = {
      type: "InvalidValue",
      message: `the runtime refuses the result: ${refusal.message}`,
    };
    const json = JSON.stringify({ token: only.token, outcome: "raised", error });
    if (json !== only.json) await this.#post([{ ...only, json }]);
  }
}

function pause(failures: number): Promise<void> {
  return sleep(Math.min(FIRST_PAUSE_MS * 2 ** failures, MAX_PAUSE_MS));
}

async function atMost(limitMs: number, work: Promise<void> | undefined): Promise<void> {
  let timer: NodeJS.Timeout | undefined;
  await Promise.race([work, new Promise((resolve) => (timer = setTimeout(resolve, limitMs)))]);
  clearTimeout(timer);
}

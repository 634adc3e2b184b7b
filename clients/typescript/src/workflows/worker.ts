// The worker, which runs an app's workflows and steps.

import { Client } from "../client.js";
import * as api from "../generated.js";
import { MS_PER_SECOND } from "../time.js";
import * as builtins from "./builtins.js";
import { Connection } from "./connection.js";
import { byName, declared, type Definition, type Step } from "./definitions.js";
import { unguarded } from "./guard.js";
import { COMPONENT } from "./handle.js";
import { Steps } from "./steps.js";
import { Turns } from "./turns.js";

export const STOP_SIGNALS = ["SIGTERM", "SIGINT"] as const;
const DEFAULT_MAX_STEPS = 100;
const DEFAULT_CACHE_SIZE = 2000;

export interface WorkerOptions {
  /** What it runs. By default, all workflows and steps that the loaded modules declare. */
  definitions?: readonly Definition[];
  /** How many steps it runs at once. By default 100. */
  maxSteps?: number;
  /** How many instances it keeps between their turns. Any other is replayed. By default 2000. */
  cacheSize?: number;
  /** By default a client for the runtime in the environment. */
  client?: Client;
}

/** Runs workflows and steps. It connects by itself, and again whenever the runtime is back. */
export class Worker {
  #parts?: { connection: Connection; turns: Turns; steps: Steps };
  #stopping?: Promise<void>;
  #onStop?: () => void;

  constructor(private readonly options: WorkerOptions = {}) {}

  /** Works until `stop`, SIGTERM or SIGINT, and returns the signal. A second one ends the process. */
  async run(): Promise<NodeJS.Signals | undefined> {
    this.start();
    const signal = await new Promise<NodeJS.Signals | undefined>((resolve) => {
      const end = (received?: NodeJS.Signals) => {
        for (const name of STOP_SIGNALS) process.off(name, end);
        resolve(received);
      };
      for (const name of STOP_SIGNALS) process.on(name, end);
      this.#onStop = end;
    });
    await this.stop();
    return signal;
  }

  /** Works in the background until `stop`. */
  start(): void {
    if (this.#parts) throw new TypeError("a worker starts only once");
    // It must not inherit the deadline of a request.
    this.#parts = unguarded(() => this.#connect());
  }

  /** Takes no more work, and returns when its steps have ended and their results are delivered. */
  async stop(): Promise<void> {
    if (!this.#parts) return;
    const { connection, turns, steps } = this.#parts;
    this.#onStop?.();
    await (this.#stopping ??= unguarded(async () => {
      await connection.drain();
      await steps.finish();
      await turns.close();
      await connection.close();
    }));
  }

  #connect() {
    const {
      definitions = declared(),
      maxSteps = DEFAULT_MAX_STEPS,
      cacheSize = DEFAULT_CACHE_SIZE,
      client = new Client(),
    } = this.options;
    const ownSteps = byName("step", [...definitions, builtins.call, builtins.publish]);
    const timeouts = Object.fromEntries(
      [...ownSteps].map(([name, step]) => [name, timeoutsOf(step)]),
    );
    const { transport } = client.scope.store;
    const turns = new Turns(
      byName("workflow", definitions),
      cacheSize,
      (result) => {
        connection.respond("turns", result);
      },
      (id) => transport.plainRequest(api.pauseWorkflow(COMPONENT, id)),
    );
    const steps = new Steps(ownSteps, client, (result) => {
      connection.respond("steps", result);
    });
    const connection: Connection = new Connection(
      transport,
      { maxSteps, timeouts },
      (item, maxBytes) => {
        if (item.turn) turns.submit(item.turn, maxBytes);
        if (item.step) steps.start(item.step, maxBytes);
      },
    );
    return { connection, turns, steps };
  }
}

function timeoutsOf({ options }: Step) {
  const toMs = (seconds?: number) =>
    seconds === undefined ? null : Math.ceil(seconds * MS_PER_SECOND);
  return {
    totalMs: toMs(options.timeoutSeconds),
    heartbeatMs: toMs(options.heartbeatTimeoutSeconds),
  };
}

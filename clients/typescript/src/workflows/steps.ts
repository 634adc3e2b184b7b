// Runs the steps of a worker.

import type { Client } from "../client.js";
import { served } from "../context.js";
import { Rejected } from "../errors.js";
import type { StepItem } from "../generated.js";
import { onceAsStep } from "../once.js";
import type { Transaction } from "../transaction.js";
import { RunningStep } from "./attempt.js";
import type { Step } from "./definitions.js";
import { NotRegistered } from "./instance.js";
import { describe, dump, loadInput, type StepResult } from "./payloads.js";

export class Steps {
  readonly #attempts = new Map<string, RunningStep>();
  readonly #runs = new Set<Promise<void>>();

  constructor(
    private readonly steps: ReadonlyMap<string, Step>,
    private readonly client: Client,
    private readonly respond: (result: StepResult) => void,
  ) {}

  start(item: StepItem, maxBytes: number): void {
    const id = `${item.number} ${item.key}`;
    // After a lost connection, the runtime asks again for the attempts that still run here.
    const running = this.#attempts.get(id);
    if (running) {
      running.join(item.token);
      return;
    }
    const attempt = new RunningStep(item, this.client, maxBytes);
    this.#attempts.set(id, attempt);
    const trace = { traceparent: item.traceparent ?? undefined };
    const run = served
      .run({ trace }, () => this.#run(item, attempt, maxBytes))
      .then((result) => {
        this.#attempts.delete(id);
        this.#runs.delete(run);
        this.respond({ ...result, token: attempt.token });
      });
    this.#runs.add(run);
  }

  async finish(): Promise<void> {
    while (this.#runs.size > 0) await Promise.all(this.#runs);
  }

  async #run(
    item: StepItem,
    attempt: RunningStep,
    maxBytes: number,
  ): Promise<Omit<StepResult, "token">> {
    try {
      const step = this.steps.get(item.name);
      if (!step) throw new NotRegistered(`no step is called ${item.name}`);
      const { heartbeatTimeoutSeconds } = step.options;
      if (heartbeatTimeoutSeconds !== undefined) await attempt.resume(heartbeatTimeoutSeconds);
      // The input is read anew for each run of a transaction, which may have changed it.
      const work = async (tx?: Transaction) => {
        const result = await step.run(loadInput(step, item.input) as never, attempt, tx);
        return dump(result, `the result of ${step.title}`, maxBytes);
      };
      const value = await (step.isTransactional
        ? onceAsStep(this.client.scope, item.key, () => attempt.token, work)
        : work());
      attempt.end();
      return { value };
    } catch (error) {
      attempt.end();
      if (!(error instanceof Rejected || error instanceof NotRegistered || attempt.isCancelled))
        console.warn("the step %s of %s has failed:", item.name, item.instance, error);
      await attempt.flush();
      return { error: describe(error) };
    }
  }
}

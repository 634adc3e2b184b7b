// What the code of a step can find out and report while it runs.

import type { Client } from "../client.js";
import { StepCancelled } from "../errors.js";
import * as api from "../generated.js";
import { MS_PER_SECOND } from "../time.js";
import { dump, load, messageOf, type Payload } from "./payloads.js";

/** Heartbeats are sent this often, or several times within the step's heartbeat timeout. */
const HEARTBEAT_MS = 5000;
const HEARTBEATS_PER_TIMEOUT = 4;

/** One attempt of a step. */
export interface StepAttempt {
  /** An idempotency key, which is the same for all attempts of this step. */
  readonly key: string;
  /** The id of the instance that the step is of. */
  readonly workflowId: string;
  /** The worker's client. */
  readonly client: Client;
  /** Aborts within a few seconds once the attempt has timed out, or its workflow is cancelled. */
  readonly signal: AbortSignal;
  /**
   * Shows that the step is alive, and keeps `progress` for its next attempt. It does not wait, so
   * call it as often as you like. Throws `StepCancelled` once `signal` has aborted.
   */
  heartbeat(progress?: unknown): void;
  /**
   * The last progress of an earlier attempt, if the step has a heartbeat timeout. The last moments
   * before a crash may be missing from it.
   */
  progress<T = unknown>(): T | undefined;
}

export class RunningStep implements StepAttempt {
  readonly key: string;
  readonly workflowId: string;
  token: string;
  #progress: Payload;
  #controller?: AbortController;
  #timer?: NodeJS.Timeout;
  #timeoutMs?: number;
  #hasBeaten = false;
  #isWatched = false;
  #hasEnded = false;
  #sent: Promise<void> | undefined;

  constructor(
    item: api.StepItem,
    readonly client: Client,
    private readonly maxBytes: number,
  ) {
    this.key = item.key;
    this.workflowId = item.instance;
    this.token = item.token;
  }

  get signal(): AbortSignal {
    // Only the answer to a heartbeat tells of a cancellation. With a timeout, the step must ask.
    this.#isWatched = this.#timeoutMs === undefined;
    this.#schedule(this.#intervalMs);
    return (this.#controller ??= new AbortController()).signal;
  }

  get isCancelled(): boolean {
    return this.#controller?.signal.aborted === true;
  }

  get #intervalMs(): number {
    return Math.min(HEARTBEAT_MS, (this.#timeoutMs ?? Infinity) / HEARTBEATS_PER_TIMEOUT);
  }

  readonly heartbeat = (progress?: unknown): void => {
    this.#controller?.signal.throwIfAborted();
    if (progress !== undefined) this.#progress = dump(progress, "the progress", this.maxBytes);
    this.#hasBeaten = true;
    this.#schedule(0);
  };

  readonly progress = <T>(): T | undefined => (load(this.#progress) ?? undefined) as T | undefined;

  /** Fetches the progress of the earlier attempts. */
  async resume(heartbeatTimeoutSeconds: number): Promise<void> {
    this.#timeoutMs = heartbeatTimeoutSeconds * MS_PER_SECOND;
    this.#progress = (await this.#post()).progress;
  }

  /** The runtime has asked for this attempt again. */
  join(token: string): void {
    this.token = token;
    if (this.isCancelled) this.#controller = undefined;
  }

  end(): void {
    this.#hasEnded = true;
    clearTimeout(this.#timer);
  }

  /** Sends the last progress, from which the next attempt goes on. */
  async flush(): Promise<void> {
    await this.#sent;
    if (this.#hasBeaten) await this.#send();
  }

  #schedule(delayMs: number): void {
    if (this.#timer || this.#hasEnded) return;
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      if (!this.#hasBeaten && !this.#isWatched) return;
      this.#schedule(this.#intervalMs);
      // One at a time, so that older progress never replaces newer.
      this.#sent ??= this.#send().finally(() => (this.#sent = undefined));
    }, delayMs);
  }

  async #send(): Promise<void> {
    const { token } = this;
    this.#hasBeaten = false;
    try {
      if (!(await this.#post()).cancelled || token !== this.token) return;
      this.#controller ??= new AbortController();
      this.#controller.abort(new StepCancelled("the workflow no longer waits for this attempt"));
    } catch (error) {
      console.warn("a heartbeat of a step of %s is lost: %s", this.workflowId, messageOf(error));
      this.#hasBeaten = true;
    }
  }

  #post(): Promise<api.StepPulse> {
    const body: api.HeartbeatStepBody = {
      token: this.token,
      key: this.key,
      progress: this.#progress,
    };
    return this.client.scope.store.transport.json(api.heartbeatStep(), { body });
  }
}

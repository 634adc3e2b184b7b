// One grant of a lock: taking it, renewing it, and noticing its loss in time.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { withoutDeadline } from "./context.js";
import { LockLost, LockTimeout, OutriggerError } from "./errors.js";
import * as api from "./generated.js";
import type { Fence } from "./store.js";
import { MAX_TIMER_MS, MS_PER_SECOND } from "./time.js";
import type { Transport } from "./transport.js";

/** The share of the lifetime between renewals, which leaves room for one that fails. */
const RENEWAL_SHARE = 0.3;
/** The share of the lifetime after which a failed renewal is tried again. */
const RETRY_SHARE = 0.05;
/** The share of the lifetime that is relied on. The rest allows for drift and late timers. */
const TRUSTED_SHARE = 0.8;
const RELEASE_TIMEOUT_SECONDS = 5;
const RELEASED = 0;

export class Lease {
  token: number | bigint | undefined;
  readonly #owner = randomUUID();
  readonly #lost = new AbortController();
  /** Aborted at a loss, and at the release. */
  readonly #ended = new AbortController();
  #renewAt = 0;
  #trustedUntil = Infinity;
  #expiry: NodeJS.Timeout | undefined;

  constructor(
    private readonly transport: Transport,
    private readonly store: string,
    private readonly name: string,
    private readonly ttlSeconds: number,
  ) {}

  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  async acquire(waitSeconds: number): Promise<void> {
    const sentAt = performance.now();
    const body: api.TryLockAlpha1Body = {
      ...this.#grant(),
      expiryInSeconds: this.ttlSeconds,
      waitInSeconds: waitSeconds,
    };
    const timeoutSeconds = waitSeconds + this.transport.timeoutSeconds;
    const granted = await this.transport.json<api.LockResponse>(api.tryLockAlpha1(this.store), {
      body,
      timeoutSeconds,
    });
    if (!granted.success)
      throw new LockTimeout(`the lock ${this.name} was not free within ${waitSeconds} s`);
    this.token = granted.fencingToken ?? undefined;
    // The lease began at an unknown moment of the wait. Only a renewal tells how much is left.
    if (performance.now() - sentAt > this.#shareMs(RENEWAL_SHARE)) await this.#renew();
    else this.#trustFrom(sentAt);
    this.check();
    void withoutDeadline(() => this.#keepRenewing());
  }

  /** Throws unless the lock is held. It reads the clock, since busy code keeps timers from firing. */
  check(): void {
    if (performance.now() >= this.#trustedUntil) this.#expire();
    this.#ended.signal.throwIfAborted();
  }

  readonly fence: Fence = async (send) => {
    this.check();
    if (this.token === undefined)
      throw new OutriggerError(`${this.store} has no fencing tokens, so it cannot guard a write`);
    try {
      return await send(`${this.store}/${encodeURIComponent(this.name)}; token=${this.token}`);
    } catch (error) {
      if (error instanceof LockLost) this.#lose(error);
      throw error;
    }
  };

  /** Never throws. If the lock turns out to be gone, the signal is aborted. */
  async release(): Promise<void> {
    clearTimeout(this.#expiry);
    this.#ended.abort(new LockLost(`the lock ${this.name} was released`));
    const request = { body: this.#grant(), timeoutSeconds: RELEASE_TIMEOUT_SECONDS };
    try {
      const { status } = await withoutDeadline(() =>
        this.transport.json<api.UnlockResponse>(api.unlockAlpha1(this.store), request),
      );
      if (status !== RELEASED) this.#lose();
    } catch {
      // The lease ends by itself, and an error here would hide the outcome of the block.
    }
  }

  async #keepRenewing(): Promise<void> {
    const { signal } = this.#ended;
    while (!signal.aborted) {
      try {
        const pauseMs = Math.max(this.#renewAt - performance.now(), this.#shareMs(RETRY_SHARE));
        await sleep(pauseMs, undefined, { signal });
        this.check();
        await this.#renew();
      } catch {
        // The next round tries again. If none succeeds in time, the timer reports the loss.
      }
    }
  }

  async #renew(): Promise<void> {
    const { signal } = this.#ended;
    const sentAt = performance.now();
    const body: api.RenewLockBody = { ...this.#grant(), expiryInSeconds: this.ttlSeconds };
    const renewed = await this.transport.json<api.LockResponse>(api.renewLock(this.store), {
      body,
      signal,
      timeoutSeconds: this.ttlSeconds * RENEWAL_SHARE,
    });
    if (signal.aborted) return;
    if (renewed.success) this.#trustFrom(sentAt);
    else this.#lose();
  }

  /** The lifetime counts from before the request, since the store cannot have begun it earlier. */
  #trustFrom(sentAt: number): void {
    this.#renewAt = sentAt + this.#shareMs(RENEWAL_SHARE);
    this.#trustedUntil = sentAt + this.#shareMs(TRUSTED_SHARE);
    clearTimeout(this.#expiry);
    this.#expiry = setTimeout(
      () => {
        this.#expire();
      },
      Math.max(0, this.#trustedUntil - performance.now()),
    );
  }

  #expire(): void {
    this.#lose(new LockLost(`the lock ${this.name} could not be renewed in time`));
  }

  #lose(reason = new LockLost(`the lock ${this.name} is no longer held`)): void {
    this.#ended.abort(reason);
    this.#lost.abort(reason);
  }

  #shareMs(share: number): number {
    return Math.min(this.ttlSeconds * MS_PER_SECOND, MAX_TIMER_MS) * share;
  }

  #grant(): api.UnlockAlpha1Body {
    return { resourceId: this.name, lockOwner: this.#owner, fencingToken: this.token };
  }
}

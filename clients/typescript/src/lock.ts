import { Counters } from "./counters.js";
import { Lease } from "./lease.js";
import { once } from "./once.js";
import { State } from "./state.js";
import { type Scope, transact, type Work } from "./transaction.js";

const DEFAULT_TTL_SECONDS = 30;
const DEFAULT_WAIT_SECONDS = 30;

export interface LockOptions {
  /** How long the lock outlives a holder that has died. By default 30. */
  ttlSeconds?: number;
  /** How long to wait for the lock. By default 30. */
  waitSeconds?: number;
}

/** A held lock. Its writes are fenced: once it is lost, they throw `LockLost` and change nothing. */
export interface Lock {
  /** Aborted with `LockLost` before the lease can have expired. Pass it to whatever you await. */
  readonly signal: AbortSignal;
  /** Grows with each holder, for fencing writes to other systems. Not all lock stores have one. */
  readonly token: number | bigint | undefined;
  readonly state: State;
  readonly counters: Counters;
  /** Like `Client.transaction`. */
  transaction<T>(work: Work<T>): Promise<T>;
  /** Like `Client.once`. */
  once<T>(id: string, work: Work<T>): Promise<T>;
}

export async function withLock<T>(
  scope: Scope & { lockStore: string },
  name: string,
  block: (lock: Lock) => T | Promise<T>,
  { ttlSeconds = DEFAULT_TTL_SECONDS, waitSeconds = DEFAULT_WAIT_SECONDS }: LockOptions,
): Promise<T> {
  const lease = new Lease(scope.store.transport, scope.lockStore, name, ttlSeconds);
  const fenced = { ...scope, store: scope.store.fencedBy(lease.fence) };
  let result: T;
  try {
    // Also a request that fails may have taken the lock, so it is followed by a release.
    await lease.acquire(waitSeconds);
    result = await block({
      signal: lease.signal,
      token: lease.token,
      state: new State(fenced.store),
      counters: new Counters(fenced.store),
      transaction: (work) => transact(fenced, work),
      once: (id, work) => once(fenced, id, work),
    });
    lease.check();
  } catch (error) {
    // What the signal has cut short throws an AbortError, but the caller needs the reason.
    lease.signal.throwIfAborted();
    throw error;
  } finally {
    await lease.release();
  }
  lease.signal.throwIfAborted();
  return result;
}

const DEFAULT_REJECTION_STATUS = 422;
/** The runtime does not store these either, since a retry with the same key may succeed. */
export const TEMPORARY_STATUSES = new Set([401, 403, 408, 425, 429, 431]);

interface Details {
  code?: string;
  status?: number;
  cause?: unknown;
}

/** The base of this library's errors. After one without a 4xx status, a write may have happened. */
export class OutriggerError extends Error {
  override name = "OutriggerError";
  /** The runtime's `errorCode`, if it gave one. */
  readonly code: string | undefined;
  /** The HTTP status, if there was a response. */
  readonly status: number | undefined;

  constructor(message: string, details: Details = {}) {
    super(message, details);
    this.code = details.code;
    this.status = details.status;
  }
}

/** Another writer came first. Nothing was changed. */
export class Conflict extends OutriggerError {
  override name = "Conflict";
}

/** The lock may have another holder by now. */
export class LockLost extends OutriggerError {
  override name = "LockLost";
}

/** The lock did not become free in time. */
export class LockTimeout extends OutriggerError {
  override name = "LockTimeout";
}

/** A saga was compensated or terminated. */
export class SagaFailed extends OutriggerError {
  override name = "SagaFailed";

  constructor(
    readonly id: string,
    readonly reason: string,
  ) {
    super(`the saga ${id} failed: ${reason}`);
  }
}

/** A call got a status other than 2xx. `body` is the response's JSON, or else its text. */
export class CallFailed extends OutriggerError {
  override name = "CallFailed";
  declare readonly status: number;

  constructor(
    message: string,
    readonly body: unknown,
    details: Details & { status: number },
  ) {
    super(message, details);
  }
}

/** Throw this to refuse a request or an event. Its transaction then has no effect. */
export class Rejected extends OutriggerError {
  override name = "Rejected";
  declare readonly status: number;

  constructor(message: string, status: number = DEFAULT_REJECTION_STATUS) {
    super(message, { status });
    // A caller would take any other status for a success, or for a reason to retry.
    if (!Number.isInteger(status) || status < 400 || status > 499) {
      throw new RangeError(`a refusal needs a 4xx status, not ${status}`);
    }
  }

  /** False for a status such as 429, after which a retry runs the handler again. */
  get isFinal(): boolean {
    return !TEMPORARY_STATUSES.has(this.status);
  }
}

/** A wait has reached its timeout. What was waited for may still happen. */
export class TimedOut extends OutriggerError {
  override name = "TimedOut";
}

/**
 * A step has used up its attempts, or a child workflow has failed. `type` names the error.
 * A workflow that does not catch this pauses until it is retried or cancelled.
 */
export class StepFailed extends OutriggerError {
  override name = "StepFailed";

  constructor(
    message: string,
    readonly type: string,
  ) {
    super(message);
  }
}

/** Thrown at the waits of a workflow that is cancelled, and at those that have lost a race. */
export class Cancelled extends OutriggerError {
  override name = "Cancelled";
}

/** Thrown by a heartbeat: nothing waits for this attempt any longer. */
export class StepCancelled extends OutriggerError {
  override name = "StepCancelled";
}

/** A value of a workflow cannot be written as JSON, is too large, or is refused by its `parse`. */
export class InvalidValue extends OutriggerError {
  override name = "InvalidValue";
}

/** The instance was cancelled or terminated, or has failed with an error. */
export class WorkflowFailed extends OutriggerError {
  override name = "WorkflowFailed";
}

/** The instance has ended, and has not handled the signal or the update. */
export class WorkflowEnded extends OutriggerError {
  override name = "WorkflowEnded";
}

/** Refuses an empty id, key or etag, which the runtime would take for none. */
export function checkNotEmpty(text: string | undefined, what: string): void {
  if (text === "") throw new RangeError(`${what} must not be empty`);
}

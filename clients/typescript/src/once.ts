// Transactions that happen once. The runtime's inbox mark refuses a second commit, and a receipt in
// the same commit tells a duplicate what the first outcome was.

import { OutriggerError, Rejected } from "./errors.js";
import { parseJson, stringifyJson } from "./json.js";
import { RECEIPT_PREFIX } from "./keys.js";
import { retryConflicts } from "./retry.js";
import { IF_ABSENT, type Operation, SKIP_OUTBOX } from "./store.js";
import { Attempt, type Scope, type Work } from "./transaction.js";

interface Receipt {
  result?: unknown;
  rejected?: { status: number; message: string };
}

interface Decision {
  receipt: Receipt;
  /** Absent if the receipt is already stored. */
  operations?: Operation[];
}

export async function once<T>(scope: Scope, id: string, work: Work<T>): Promise<T> {
  // The runtime takes an empty inbox id for none.
  if (!id) throw new RangeError("once needs an id");
  const { result, rejected } = await retryConflicts(
    () => decide(scope, id, work),
    (decision) => commit(scope, id, decision),
  );
  if (rejected) throw new Rejected(rejected.message, rejected.status);
  return result as T;
}

async function decide(scope: Scope, id: string, work: Work<unknown>): Promise<Decision> {
  const receipt = await storedReceipt(scope, id);
  if (receipt) return { receipt };
  try {
    const { result, operations } = await new Attempt(scope, id).run(work);
    // The first caller gets the result in the same form as a duplicate does.
    return { receipt: { result: parseJson(stringifyJson(result)) }, operations };
  } catch (error) {
    if (!(error instanceof Rejected && error.isFinal)) throw error;
    // A refusal is committed too, so that no other attempt can succeed after it was given.
    return {
      receipt: { rejected: { status: error.status, message: error.message } },
      operations: [],
    };
  }
}

async function commit(
  scope: Scope,
  id: string,
  { receipt, operations }: Decision,
): Promise<Receipt> {
  if (!operations) return receipt;
  if (await scope.store.commit([...operations, putReceipt(id, receipt)], id)) return receipt;
  const first = await storedReceipt(scope, id);
  if (!first)
    throw new OutriggerError(
      `${id} was handled before, but its outcome is unknown: it has no receipt`,
    );
  return first;
}

/**
 * Commits the step of a workflow once. `work` returns the JSON of its result, as this does.
 * Unlike `once`, it stores no refusal, so that an operator can retry the step.
 */
export async function onceAsStep(
  scope: Scope,
  stepKey: string,
  token: () => string,
  work: Work<string>,
): Promise<string> {
  const id = `step-${stepKey}`;
  let failure: OutriggerError | undefined;
  let first = await storedReceipt(scope, id);
  if (!first) {
    try {
      const committed = await retryConflicts(
        () => new Attempt(scope, id).run(work),
        async ({ result, operations }) => {
          const all = [...operations, putReceipt(id, { result: parseJson(result) })];
          return (await scope.store.commit(all, id, token())) ? result : undefined;
        },
      );
      if (committed !== undefined) return committed;
    } catch (error) {
      if (!(error instanceof OutriggerError)) throw error;
      failure = error;
    }
    // Its commit may have happened after all, or that of an attempt which was thought lost.
    first = await storedReceipt(scope, id);
  }
  if (!first) throw failure ?? new OutriggerError(`${id} was already done, but has no receipt`);
  return stringifyJson(first.result);
}

/** The runtime lets a receipt expire with its inbox id. */
function putReceipt(id: string, receipt: Receipt): Operation {
  const request = {
    key: RECEIPT_PREFIX + id,
    value: receipt,
    metadata: SKIP_OUTBOX,
    // A runtime before 0.4 cannot keep a receipt out of its outbox, and refuses this.
    options: IF_ABSENT,
  };
  return { operation: "upsert", request };
}

async function storedReceipt({ store }: Scope, id: string): Promise<Receipt | undefined> {
  const read = await store.read(RECEIPT_PREFIX + id, "strong");
  return read && (parseJson(read.text) as Receipt);
}

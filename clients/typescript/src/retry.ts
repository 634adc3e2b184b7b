import { setTimeout as sleep } from "node:timers/promises";
import { Conflict } from "./errors.js";

const MAX_ATTEMPTS = 50;
const FIRST_PAUSE_MS = 5;
const MAX_PAUSE_MS = 400;

/**
 * Prepares and commits until the commit has no conflict. A conflict inside `prepare` belongs to the
 * user's own code, so it is not retried.
 */
export async function retryConflicts<Plan, Result>(
  prepare: () => Promise<Plan>,
  commit: (plan: Plan) => Promise<Result>,
): Promise<Result> {
  for (let attempt = 1; ; attempt++) {
    const plan = await prepare();
    try {
      return await commit(plan);
    } catch (error) {
      if (!(error instanceof Conflict) || attempt === MAX_ATTEMPTS) throw error;
    }
    await sleep(Math.random() * Math.min(FIRST_PAUSE_MS * 2 ** (attempt - 1), MAX_PAUSE_MS));
  }
}

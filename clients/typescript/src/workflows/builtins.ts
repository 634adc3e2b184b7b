// The steps behind `ctx.call` and `ctx.publish`. All libraries have them, with the same inputs.

import { CallFailed, Rejected, TEMPORARY_STATUSES } from "../errors.js";
import { makeStep } from "./definitions.js";

const NOT_FOUND = 404;
const SERVER_ERROR = 500;
/** The other app may get the route with its next deploy. */
const RETRIED_STATUSES = new Set([...TEMPORARY_STATUSES, NOT_FOUND]);

export const call = makeStep<{ app: string; method: string; path: string; body: unknown }, unknown>(
  "outrigger.call",
  async ({ app, method, path, body }, { client, key }) => {
    try {
      return await client.call(app, path, body ?? undefined, { method, idempotencyKey: key });
    } catch (error) {
      // An error with a code is the runtime's, and no decision of the other app.
      const isRefusal = error instanceof CallFailed && error.status < SERVER_ERROR && !error.code;
      throw isRefusal && !RETRIED_STATUSES.has(error.status) ? new Rejected(error.message) : error;
    }
  },
  {},
  false,
);

export const publish = makeStep(
  "outrigger.publish",
  ({ topic, data, key }: { topic: string; data: unknown; key: string | null }, _attempt, tx) => {
    tx.publish(topic, data, { partitionKey: key ?? undefined });
  },
  {},
  true,
);

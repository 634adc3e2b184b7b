// The workflows of the scenarios in clients/scenarios. The other languages have the same.
//
// Each step writes a line to the file `NOTES`, so that a test can count executions.
// `VERSION` chooses the code of the workflow `changing`.

import { appendFileSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import {
  InvalidValue,
  query,
  Rejected,
  signal,
  step,
  type StepAttempt,
  StepFailed,
  transactionalStep,
  update,
  Worker,
  workflow,
  WorkflowEnded,
  WorkflowFailed,
} from "outrigger-client";

const { NOTES = "", VERSION = "first", CACHE_SIZE = "2000" } = process.env;
const TICK_MS = 20;
const CART_ROUNDS = 3;
const HOUR = 3600;
const DAY = 24 * HOUR;
const HUGE_LENGTH = 5_000_000;

interface Credit {
  account: string;
  cents: number;
}

interface Cart {
  items: string[];
  balance: number;
}

function parseString(data: unknown): string {
  if (typeof data !== "string") throw new TypeError("it must be a string");
  return data;
}

function parseNumber(data: unknown): number {
  if (typeof data !== "number") throw new TypeError("it must be a number");
  return data;
}

const go = signal("go");
const item = signal("item", { parse: parseString });
const items = query<undefined, string[]>("items");
const deposit = update<number, number>("deposit", { parse: parseNumber });

function note({ workflowId }: StepAttempt, line: string): void {
  appendFileSync(NOTES, `${workflowId} ${line}\n`);
}

/** A test steers a step by writing such a line. */
function isNoted({ workflowId }: StepAttempt, line: string): boolean {
  return readFileSync(NOTES, "utf8").includes(`${workflowId} ${line}\n`);
}

async function untilNoted(attempt: StepAttempt, line: string): Promise<void> {
  while (!isNoted(attempt, line)) await sleep(TICK_MS);
}

const echo = step("echo", (value: unknown) => value);

const mark = step("mark", async (what: string, attempt) => {
  note(attempt, what);
  if (isNoted(attempt, `refuse ${what}`)) throw new Rejected(`no ${what}`);
  if (isNoted(attempt, `hold ${what}`)) await untilNoted(attempt, `release ${what}`);
  return what;
});

const flaky = step(
  "flaky",
  (_input, attempt) => {
    note(attempt, `flaky ${attempt.key}`);
    if (!isNoted(attempt, "repaired")) throw new Error("the mail server is down");
    return "sent";
  },
  { retry: { attempts: 3, firstPauseSeconds: 60 } },
);

const credit = transactionalStep(
  "credit",
  async (payment: Credit, tx) => {
    const balance = ((await tx.get<number>(payment.account)) ?? 0) + payment.cents;
    tx.put(payment.account, balance);
    tx.publish("credited", payment);
    return balance;
  },
  { retry: { attempts: 100, firstPauseSeconds: 0.1, longestPauseSeconds: 1 } },
);

const lateCredit = transactionalStep(
  "late_credit",
  async (account: string, tx, attempt) => {
    tx.put(account, 1);
    await untilNoted(attempt, "release late");
    note(attempt, "committing");
  },
  { timeoutSeconds: 0.3, retry: { attempts: 1 } },
);

/** Counts to 3, and then hangs unless it has gone on from an earlier attempt. */
const copy = step(
  "copy",
  async (_input, attempt) => {
    const resumedAt = attempt.progress<number>();
    note(attempt, `copy from ${resumedAt ?? 0}`);
    if (resumedAt) return resumedAt;
    try {
      while (!isNoted(attempt, "hang")) {
        attempt.heartbeat(3);
        await sleep(TICK_MS, undefined, { signal: attempt.signal });
      }
    } catch (error) {
      if (attempt.signal.aborted) note(attempt, "copy cancelled");
      throw error;
    }
    await untilNoted(attempt, "copy from 3");
    return -1;
  },
  { heartbeatTimeoutSeconds: 1, retry: { attempts: 2, firstPauseSeconds: 0 } },
);

const huge = step("huge", (_input, attempt) => {
  note(attempt, "huge");
  return "x".repeat(HUGE_LENGTH);
});

workflow("sequence", async (ctx, count: number) => {
  let total = 0;
  for (let number = 0; number < count; number++) total += Number(await ctx.step(echo, number));
  return total;
});

workflow("passing", (ctx, value: unknown) => ctx.step(echo, value));

// What the context gives must be the same in a replay, since it is the input of a step.
workflow("timed", async (ctx) => {
  const began = ctx.now().getTime();
  await ctx.step(echo, [began, ctx.uuid(), ctx.random()]);
  await ctx.sleep(30 * DAY);
  const signalled = (await ctx.wait(go, { timeoutSeconds: DAY })) ?? false;
  return { days: Math.floor((ctx.now().getTime() - began) / 1000 / DAY), signalled };
});

workflow("mailing", async (ctx) => {
  ctx.compensate(mark, "undo");
  await ctx.step(mark, "before");
  return ctx.step(flaky);
});

workflow("paying", (ctx, payment: Credit) => ctx.step(credit, payment));

workflow("giving_up", async (ctx) => {
  try {
    await ctx.step(lateCredit, ctx.id);
    return "done";
  } catch (error) {
    if (error instanceof StepFailed) return error.type;
    throw error;
  }
});

const trip = workflow("trip", async (ctx) => {
  try {
    for (const part of ["hotel", "flight", "car"]) {
      await ctx.step(mark, part);
      ctx.compensate(mark, `undo ${part}`);
    }
    await ctx.wait(go);
    return "travelled";
  } finally {
    await ctx.step(mark, "cleanup");
  }
});

workflow("family", async (ctx) => {
  ctx.compensate(mark, "undo family");
  const ids = [`${ctx.id}-a`, `${ctx.id}-b`];
  const children = ids.map((id) => ctx.child(trip, undefined, { id }));
  await ctx.wait(go);
  for (const id of ids) ctx.send(id, go);
  return Promise.all(children);
});

workflow("branches", async (ctx) => {
  const book = async (part: string) => {
    await ctx.step(mark, part);
    ctx.compensate(mark, `undo ${part}`);
    await ctx.step(mark, `after ${part}`);
  };
  await Promise.all([book("hotel"), book("car")]);
});

const racing = workflow("racing", async (ctx) => {
  const { index } = await ctx.race([async () => ctx.wait(item), ctx.wait(go), ctx.sleep(HOUR)]);
  await ctx.step(mark, "raced");
  return [index, await ctx.wait(item, { timeoutSeconds: HOUR })];
});

/** Takes items until one is `close`, and continues as new after every few. */
const cart = workflow("cart", async (ctx, state: Cart): Promise<Cart> => {
  ctx.on(items, () => state.items);
  ctx.on(deposit, async (cents) => {
    if (cents <= 0) throw new Rejected("the amount must be positive");
    state.balance = await ctx.step(credit, { account: ctx.id, cents });
    return state.balance;
  });
  for (let round = 0; round < CART_ROUNDS; round++) {
    const name = await ctx.wait(item);
    if (name === "close") return state;
    ctx.setStatus(state.items.push(name));
  }
  await ctx.updatesDone();
  return ctx.continueAsNew(cart, state);
});

workflow("copying", (ctx) => ctx.step(copy));

workflow("oversized", async (ctx) => {
  const errors: string[] = [];
  for (const value of ["x".repeat(HUGE_LENGTH), NaN]) {
    try {
      await ctx.step(echo, value);
    } catch (error) {
      if (error instanceof InvalidValue) errors.push(error.name);
    }
  }
  await ctx.step(huge).catch((error: unknown) => {
    if (error instanceof StepFailed) errors.push(error.type);
  });
  return errors;
});

workflow("calling", async (ctx) => {
  const receipt = await ctx.call("bank", "/charge", { cents: 5 });
  await ctx.publish("credited", { account: ctx.id });
  return receipt;
});

workflow("changing", async (ctx) => {
  const order: Record<string, unknown> = { cents: VERSION === "other-input" ? 6 : 5 };
  if (VERSION === "added-field") order.currency = "EUR";
  if (VERSION === "added-step" || (VERSION === "patched" && ctx.patched("greeting")))
    await ctx.step(mark, "greeting");
  if (VERSION !== "early-return") {
    await ctx.step(echo, order);
    await ctx.wait(go);
  }
  if (VERSION === "bug") throw new RangeError("oops");
  return VERSION;
});

/** Uses each method of the client, and returns what they have returned. */
const tour = step(
  "tour",
  async (_input, { workflowId, client: { workflows } }) => {
    const id = `${workflowId}-cart`;
    const empty = { items: [], balance: 0 };
    const handle = await workflows.start(cart, empty, { id });
    const again = await workflows.start(cart, { items: ["ignored"], balance: 0 }, { id });
    await handle.signal(item, "tea", { id: "once" });
    await handle.signal(item, "tea", { id: "once" });
    await workflows.signalWithStart(item, "milk", cart, empty, { id });
    const seen: unknown[] = [handle.isNew, again.isNew, await handle.query(items)];
    seen.push(await handle.update(deposit, 5, { id: "once" }));
    seen.push(await handle.update(deposit, 5, { id: "once" }));
    await handle.update(deposit, -1).catch((error: unknown) => {
      if (error instanceof Rejected) seen.push(error.message);
    });
    const { status, customStatus } = await handle.status();
    seen.push(status, customStatus);
    await handle.signal(item, "close");
    seen.push((await workflows.get(cart, id).result()).balance);
    await handle.signal(item, "late").catch((error: unknown) => {
      if (error instanceof WorkflowEnded) seen.push("ended");
    });

    const cancelled = await workflows.start(racing);
    await cancelled.cancel();
    const terminated = await workflows.start(racing);
    await terminated.terminate();
    for (const ended of [cancelled, terminated]) {
      await ended.result().catch((error: unknown) => {
        if (error instanceof WorkflowFailed) seen.push(error.name);
      });
    }
    return seen;
  },
  { retry: { attempts: 1 } },
);

workflow("touring", (ctx) => ctx.step(tour));

await new Worker({ cacheSize: Number(CACHE_SIZE) }).run();

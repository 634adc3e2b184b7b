// A workflow gives the same commands whether it is cached or replayed.

import assert from "node:assert/strict";
import { mock, test } from "node:test";
import {
  query,
  Rejected,
  signal,
  step,
  StepFailed,
  update,
  workflow,
  type WorkflowContext,
} from "outrigger-client";
import type { TurnResult } from "#workflows/payloads";
import {
  CANCEL,
  type Command,
  done,
  Driver,
  type Event,
  failed,
  signalled,
  updated,
} from "./driver.mjs";

const SEEDS = 300;
const MAX_TURNS = 12;
const DEPTH = 3;
const LEAVES = ["step", "step", "child", "sleep", "signal", "until", "compensate"] as const;
const BRANCHES = ["sequence", "all", "settled", "any", "race", "cleanup", "catch"] as const;
type Plan = [(typeof LEAVES)[number] | (typeof BRANCHES)[number], ...Plan[]];

const echo = step("echo", (value: unknown) => value, { retry: { attempts: 2 } });
const other = workflow("other", (_ctx, value: unknown) => Promise.resolve(value));
const item = signal<number>("item");
const add = update<number, number>("add");
const look = query<number, unknown>("look");
const typesOf = ({ commands = [] }: TurnResult) => commands.map(({ type }) => type);

// Instances pause here on purpose.
mock.method(console, "error", () => undefined);
mock.method(console, "warn", () => undefined);

/** A linear congruential generator. */
class Dice {
  constructor(private state: number) {}

  below(limit: number): number {
    this.state = (Math.imul(this.state, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((this.state / 2 ** 32) * limit);
  }

  pick<T>(all: readonly T[]): T {
    return all[this.below(all.length)] as T;
  }

  plan(depth: number): Plan {
    if (depth === 0 || this.below(100) < 15) return [this.pick(LEAVES)];
    const parts = Array.from({ length: 2 + this.below(2) }, () => this.plan(depth - 1));
    return [this.pick(BRANCHES), ...parts];
  }

  event(open: Command[]): Event {
    const chance = this.below(100);
    if (chance < 6) return CANCEL;
    if (chance < 20) return updated(this.pick(["add", "unknown"]), String(this.state));
    const [command] = chance < 30 ? [] : open.splice(this.below(open.length), 1);
    if (!command) return signalled("item", this.below(100));
    const { type, number, id } = command;
    if (!["step", "child"].includes(type) || this.below(100) >= 30) return done(number, number);
    return failed(number, id ?? `key-${number}`, this.pick(["Error", "Error", "Rejected"]));
  }
}

/** All that it does goes into a trace, and the trace into its commands. */
const planned = workflow("planned", async (ctx, whole: Plan) => {
  const trace: unknown[] = [];
  const sequence = async (parts: Plan[]) => {
    for (const part of parts) await run(part);
  };
  const run = async ([kind, ...parts]: Plan): Promise<number> => {
    const number = Math.floor(ctx.random() * 1000);
    const deadline = Date.now() + 1000;
    const acts: Record<Plan[0], () => unknown> = {
      step: () => ctx.step(echo, trace),
      child: () => ctx.child(other, trace),
      sleep: () => ctx.sleep(number),
      signal: () => ctx.wait(item, number % 2 ? { timeoutSeconds: 5 } : undefined),
      until: () => ctx.until(() => Date.now() >= deadline),
      compensate: () => {
        ctx.compensate(echo, trace);
      },
      sequence: () => sequence(parts),
      all: () => Promise.all(parts.map(run)),
      settled: async () => (await Promise.allSettled(parts.map(run))).length,
      any: () => Promise.any(parts.map(run)),
      race: () => ctx.race(parts.map((part) => () => run(part))),
      cleanup: () => sequence(parts.slice(0, 1)).finally(() => sequence(parts.slice(1))),
      catch: () =>
        sequence(parts.slice(0, 1)).catch((error: unknown) => {
          if (!(error instanceof Rejected || error instanceof StepFailed)) throw error;
          return sequence(parts.slice(1));
        }),
    };
    try {
      trace.push(await acts[kind]());
      return number;
    } finally {
      trace.push(number);
    }
  };
  ctx.on(add, (number) => ctx.step(echo, trace).then(() => number));
  await run(whole);
  return trace;
});

test("random workflows give the same turns cached and replayed", async () => {
  const outcomes = new Set<string>();
  for (let seed = 0; seed < SEEDS; seed++) {
    const dice = new Dice(seed * 7919);
    const [cached, replayed] = [new Driver(planned), new Driver(planned, false)];
    const open: Command[] = [];
    let events: Event[] = [
      { type: "start", name: "planned", value: JSON.stringify(dice.plan(DEPTH)) },
    ];
    for (let turn = 0; turn < MAX_TURNS; turn++) {
      const result = await cached.turn(...events);
      assert.deepEqual([seed, await replayed.turn(...events)], [seed, result]);
      outcomes.add(result.outcome);
      if (result.outcome === "raised") {
        assert.match(result.error?.type ?? "", /StepFailed|CompensationFailed/, `seed ${seed}`);
        events = [CANCEL];
        continue;
      }
      if (result.outcome !== "waiting") break;
      const ends = ({ type, at }: Command) => ["step", "child"].includes(type) || Boolean(at);
      open.push(...(result.commands ?? []).filter(ends));
      events = Array.from({ length: 1 + dice.below(3) }, () => dice.event(open));
    }
  }
  assert.equal([...outcomes].sort().join(), "cancelled,raised,rejected,returned,waiting");
});

test("a backoff is sent if it is withdrawn, the instance stops, or the run ends", async () => {
  const impatient = workflow("impatient", async (ctx, goesOn: boolean) => {
    void ctx.step(echo, "beside");
    await ctx.race([ctx.step(echo, "slow"), ctx.wait(item)]);
    if (goesOn) await ctx.step(echo, "next");
  });
  for (const [goesOn, event, types] of [
    [true, signalled("item"), ["backoff", "step"]],
    [true, CANCEL, ["backoff"]],
    [false, signalled("item"), ["backoff"]],
  ] as const) {
    const driver = new Driver(impatient);
    await driver.start(goesOn);
    assert.deepEqual(typesOf(await driver.turn(failed(2, "key-2"), event)), types);
  }
});

test("an unhandled update runs no code, and a replay does not answer it again", async () => {
  const timed = workflow("timed", async (ctx) => {
    const began = Date.now();
    await ctx.until(() => Date.now() > began);
    await ctx.step(echo, null);
  });
  const driver = new Driver(timed, false);
  await driver.start();
  assert.deepEqual(typesOf(await driver.turn(updated("unknown", "u"))), ["reply"]);
  driver.history.at(-1)?.events.push(updated("unknown", "u"));
  assert.deepEqual(typesOf(await driver.turn(signalled("item"))), ["step"]);
});

test("children and timers are told apart by their stored ids and times", async () => {
  const ids = ["a", "b", undefined];
  const seconds = [1, 2];
  const parent = workflow("parent", async (ctx) => {
    const children = new Map(ids.map((id) => [id, ctx.child(other, 1, { id })]));
    const first = await Promise.race(seconds.map((one) => ctx.sleep(one).then(() => one)));
    return [first, await children.get("a"), await children.get("b")];
  });
  const driver = new Driver(parent, false);
  await driver.start();
  ids.reverse();
  seconds.reverse();
  assert.equal((await driver.turn(done(1, "A"), done(2, "B"), done(4))).value, '[1,"A","B"]');
});

test("a query changes nothing", async () => {
  const changes: ((ctx: WorkflowContext) => unknown)[] = [
    (ctx) => ctx.random(),
    (ctx) => ctx.uuid(),
    (ctx) => ctx.patched("new"),
    (ctx) => ctx.step(echo, 1),
    (ctx) => {
      ctx.compensate(echo, 1);
    },
    (ctx) => {
      ctx.setStatus("seen");
    },
    (ctx) => {
      ctx.on(add, (number) => number);
    },
  ];
  const curious = workflow("curious", async (ctx) => {
    ctx.on(look, (index) => changes[index]?.(ctx));
    await ctx.wait(item);
    throw new Rejected(ctx.uuid());
  });
  const [asked, left] = [new Driver(curious), new Driver(curious)];
  await Promise.all([asked.start(), left.start()]);
  for (const index of changes.keys()) {
    const { error } = await asked.submit({ query: { name: "look", input: String(index) } });
    assert.match(error?.message ?? "", /a query must/);
  }
  const events = [updated("add", "u"), signalled("item")];
  assert.deepEqual(await asked.turn(...events), await left.turn(...events));
});

test("the handler of a query cannot be async", async () => {
  const late = workflow("late", async (ctx) => {
    ctx.on(look, async () => ctx.sleep(1));
    await ctx.wait(item);
  });
  assert.match((await new Driver(late).start()).error?.message ?? "", /cannot be async/);
});

test("an instance that has replayed turns for a query leaves the cache", async () => {
  const counting = workflow("counting", async (ctx) => {
    let sum = 0;
    ctx.on(look, () => sum);
    await ctx.until(() => false, { timeoutSeconds: 1 });
    sum++;
    await ctx.until(() => false);
  });
  const driver = new Driver(counting);
  await driver.start();
  const history = [{ time: 2000, events: [done(1)], commands: [] }];
  assert.equal((await driver.submit({ history, query: { name: "look" } })).value, "1");
  assert.equal((await driver.submit({ history })).outcome, "uncached");
});

test("an update whose alternatives all refuse is refused", async () => {
  const choosy = workflow("choosy", async (ctx) => {
    ctx.on(add, () => Promise.any([Promise.reject<number>(new Rejected("no"))]));
    await ctx.wait(item);
  });
  const driver = new Driver(choosy);
  await driver.start();
  assert.equal((await driver.turn(updated("add", "u"))).commands?.[0]?.error?.type, "Rejected");
});

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import {
  remoteWorkflow,
  signal,
  step,
  TimedOut,
  update,
  workflow,
  WorkflowFailed,
  type WorkflowHandle,
} from "outrigger-client";
import { replay, withRuntime } from "outrigger-client/testing";

const POLL_MS = 50;
const MISTAKES = {
  random: "Math.random",
  uuid: "randomUUID",
  webUuid: "randomUUID",
  timer: "setTimeout",
  promisedTimer: "no durable timer",
  fetch: "fetch",
  file: "readFileSync",
  promisedFile: "readFile",
  client: "the client",
  direct: "the step echo",
  environment: "process.env.HOME",
  caught: "Math.random",
  counter: "asks for the step echo",
};

const act = remoteWorkflow<string, unknown>("careless", "act");

async function whyStalled(port: number, handle: WorkflowHandle<unknown>): Promise<string> {
  for (;;) {
    const { status, error } = await handle.status();
    if (status === "STALLED" && error) return error;
    if (status === "STALLED") break;
    assert.match(status, /PENDING|RUNNING/, handle.id);
    await sleep(POLL_MS);
  }
  // Only the history says why a replay has diverged.
  const history = `http://127.0.0.1:${port}/v1.0-alpha1/workflows/dapr/${handle.id}/history`;
  return (await fetch(history)).text();
}

test(
  "a mistake pauses its instance with its line, and harms no other",
  { timeout: 90_000 },
  withRuntime(
    async (runtime) => {
      const { workflows } = runtime.client;
      for (const [id, reason] of Object.entries(MISTAKES)) {
        const why = await whyStalled(runtime.ports.port, await workflows.start(act, id, { id }));
        assert.match(why, new RegExp(`mistakes\\.mjs:\\d+ .*${reason}`), id);
      }

      const harmless = await workflows.start(act, "harmless");
      await runtime.advance("1m");
      assert.equal(await harmless.result(), true);

      const paused = workflows.get(act, "random");
      await assert.rejects(paused.result({ timeoutSeconds: 0.1 }), TimedOut);
      await paused.cancel();
      await assert.rejects(paused.result(), WorkflowFailed);
    },
    { runFile: "test/mistakes.yaml" },
  ),
);

const charge = step("charge", (cents: number) => `${cents} charged`);
const paid = signal<{ cents: number }>("paid");
const tip = update<number, string>("tip");
workflow("order", async (ctx, cents: number) => ctx.step(charge, cents));

test("replay names the line that does not agree with a history", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "replay-"));
  t.after(() => {
    rmSync(folder, { recursive: true });
  });
  const exported = (input: string) => {
    const events = [{ type: "start", name: "order", value: "5" }];
    const history = [
      { time: 1, events, commands: [{ type: "step", number: 1, name: "charge", input }] },
    ];
    const file = join(folder, input);
    writeFileSync(file, `${JSON.stringify({ turns: { instance: "a", run: "b", history } })}\n`);
    return file;
  };

  assert.equal(await replay(exported("5")), 1);
  await assert.rejects(
    replay(exported("6")),
    /workflow\.test\.mjs:\d+ asks for the step charge with 5/,
  );
});

// The build fails if the compiler accepts one of these.
workflow("wrong types", async (ctx, handle: WorkflowHandle<void>) => {
  // @ts-expect-error -- the input is a number
  await ctx.step(charge, "5");
  // @ts-expect-error -- the input is missing
  await ctx.step(charge);
  // @ts-expect-error -- the result is a string
  (await ctx.step(charge, 5)) satisfies number;
  // @ts-expect-error -- the data is an object
  await handle.signal(paid, 5);
  // @ts-expect-error -- the data is missing
  ctx.send("other", paid);
  // @ts-expect-error -- the input is a number
  await handle.update(tip, "5");
  // @ts-expect-error -- the answer is a string
  ctx.on(tip, (cents: number) => cents);
  // @ts-expect-error -- a plain promise cannot be withdrawn
  await ctx.race([Promise.resolve(1)]);

  const first = await ctx.race([ctx.wait(paid), ctx.sleep(1)]);
  return first.index === 0 ? first.value.cents : 0;
});

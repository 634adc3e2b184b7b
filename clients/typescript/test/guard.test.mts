// The guard of workflows leaves the rest of the process as it is.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import nodeCrypto from "node:crypto";
import fs, { read } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { workflow } from "outrigger-client";
import { Driver } from "./driver.mjs";

const clock = workflow("clock", () => Promise.resolve([Date.now(), new Date().getTime()]));

/** The arguments for a process that runs one turn of a workflow with this body, and then `rest`. */
function program(body: string, rest = ""): string[] {
  const code = `
    import { workflow } from "outrigger-client";
    import { Driver } from "${new URL("driver.mjs", import.meta.url).href}";
    await new Driver(workflow("it", async () => { ${body} })).start();
    ${rest}`;
  return ["--input-type=module", "--eval", code];
}

test("turns run under fake timers, and leave them in place", async (t) => {
  const before = sleep;
  t.mock.timers.enable({ apis: ["setTimeout", "setImmediate", "Date"], now: 5 });
  assert.equal((await new Driver(clock).start()).value, "[1000,1000]");
  const fired = t.mock.fn();
  setTimeout(fired, 10);
  t.mock.timers.tick(10);
  assert.deepEqual([Date.now(), fired.mock.callCount()], [15, 1]);
  assert.equal(sleep, before);
});

test("Temporal.Now gives the time of the turn", async () => {
  const temporal = workflow("temporal", () =>
    Promise.resolve([
      Temporal.Now.instant(),
      Temporal.Now.zonedDateTimeISO().epochMilliseconds,
      Temporal.Now.plainDateTimeISO("+02:00"),
      Temporal.Now.plainDateISO("-02:00"),
      Temporal.Now.plainTimeISO("UTC"),
    ]),
  );
  assert.equal(
    (await new Driver(temporal).start()).value,
    '["1970-01-01T00:00:01Z",1000,"1970-01-01T02:00:01","1969-12-31","00:00:01"]',
  );
});

test("random values and I/O pause an instance", async (t) => {
  t.mock.method(console, "error", () => undefined);
  const mistakes = {
    randomUUIDv7: () => nodeCrypto.randomUUIDv7(),
    getRandomValues: () => nodeCrypto.getRandomValues(new Uint8Array(1)),
    globSync: () => fs.globSync("*.json"),
    "no durable timer": () => sleep(1),
  };
  for (const [name, mistake] of Object.entries(mistakes)) {
    const { error } = await new Driver(workflow(name, async () => await mistake())).start();
    assert.match(error?.message ?? "", new RegExp(`guard\\.test\\.mjs:\\d+ .*${name}`));
  }
});

test("after a turn, the app has Node's own functions", async () => {
  const all = () => [
    ...[setTimeout, Math.random, Date, Date.now, Date.prototype.constructor, fetch, process.env],
    ...[fs.readFileSync, fs.promises.readFile, process.hrtime, promisify(setTimeout)],
    Reflect.get(Temporal.Now, "instant"),
    Object.hasOwn(performance, "now"),
  ];
  const before = all();
  assert.equal((await new Driver(clock).start()).value, "[1000,1000]");
  for (const [index, one] of all().entries()) assert.equal(one, before[index], String(index));

  const file = fs.openSync("package.json", "r");
  const { bytesRead } = await promisify(read)(file, Buffer.alloc(2), 0, 2, 0);
  fs.closeSync(file);
  assert.equal(bytesRead, 2);
});

test("only the rejections of workflows and the guard's errors are contained", () => {
  const exitCode = (body: string, rest?: string) =>
    spawnSync(process.execPath, program(body, rest)).status;
  const reject = "Promise.reject(new Error('no'));";
  assert.equal(exitCode(`${reject} queueMicrotask(() => Math.random());`), 0);
  assert.equal(exitCode("", reject), 1);
  assert.equal(exitCode("queueMicrotask(() => { throw new Error('no'); });"), 1);
});

// The guard of workflows leaves the rest of the process as it is.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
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

test("after a turn, the app has Node's own functions", async () => {
  const all = () => [
    ...[setTimeout, Math.random, Date, Date.now, Date.prototype.constructor, fetch, process.env],
    ...[fs.readFileSync, fs.promises.readFile, process.hrtime, promisify(setTimeout)],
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

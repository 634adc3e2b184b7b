// An endless loop suspends its instance, and nothing else does. The runtime is a mock.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

const PROGRAM = fileURLToPath(new URL("blocking.mjs", import.meta.url));
const POLL_MS = 50;

function firstTurn(name: string) {
  const next = { time: 1, events: [{ type: "start", name }], commands: [] };
  return { turn: { token: "1", instance: "a b", run: "run", history: [], next } };
}

/** Starts a worker, and gives it one item. */
async function serve(t: TestContext, item: object, flags: string[] = []) {
  const seen = { suspensions: [] as string[], results: "", log: "" };
  const server = createServer((request, response) => {
    const { url = "", headers } = request;
    if (url.endsWith("/workflow-workers")) {
      const hello = { hello: { worker: "w", maxBytes: 1000 } };
      response.write(`${JSON.stringify(hello)}\n${JSON.stringify(item)}\n`);
      return;
    }
    void text(request).then((body) => {
      if (url.endsWith("/results")) seen.results += body;
      else seen.suspensions.push(`${url} ${String(headers["dapr-api-token"])}`);
      response.end();
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as AddressInfo;
  const env = { ...process.env, DAPR_HTTP_ENDPOINT: `127.0.0.1:${port}`, DAPR_API_TOKEN: "token" };
  const child = spawn(process.execPath, [...flags, PROGRAM], { env });
  child.stderr.on("data", (chunk) => (seen.log += String(chunk)));
  t.after(() => {
    child.kill("SIGKILL");
    server.close();
  });
  const until = async (holds: () => boolean) => {
    while (!holds()) await sleep(POLL_MS, undefined, { signal: t.signal });
  };
  return { seen, child, until };
}

async function isSuspended(t: TestContext, name: string): Promise<void> {
  const { seen, until } = await serve(t, firstTurn(name));
  await until(() => seen.log.includes(" is suspended"));
  const lines = readFileSync(PROGRAM, "utf8").split("\n");
  const line = lines.findIndex((one) => one.endsWith(`// here: ${name}`)) + 1;
  assert.match(seen.log, new RegExp(`a b is suspended.*blocking\\.mjs:${line} blocks its worker`));
  assert.deepEqual(seen.suspensions, ["/v1.0/workflows/dapr/a%20b/pause token"]);
  // The runtime would offer a turn that has raised an error to the next worker.
  assert.doesNotMatch(seen.results, /outcome/);
}

async function isLeftAlone({ seen, until }: Awaited<ReturnType<typeof serve>>): Promise<void> {
  await until(() => seen.results.includes('"token":"1"'));
  assert.doesNotMatch(seen.results, /error/);
  assert.deepEqual(seen.suspensions, []);
}

const cases: Record<string, (t: TestContext) => Promise<void>> = {
  "suspends a loop, and logs its line": (t) => isSuspended(t, "loop"),
  "does so for a loop of awaits": (t) => isSuspended(t, "awaits"),
  "ignores a long step": async (t) => {
    const step = { token: "1", instance: "a", number: 1, name: "slow step", key: "key" };
    await isLeftAlone(await serve(t, { step }));
  },
  "ignores one long native call": async (t) => isLeftAlone(await serve(t, firstTurn("native"))),
  "ignores other code that runs during a turn": async (t) =>
    isLeftAlone(await serve(t, firstTurn("wakes other code"))),
  "ignores a process that may be debugged": async (t) =>
    isLeftAlone(await serve(t, firstTurn("slow"), ["--inspect=127.0.0.1:0"])),
  "ignores the time for which the process was stopped": async (t) => {
    const worker = await serve(t, firstTurn("slow"));
    await worker.until(() => worker.seen.log.includes("slow has begun"));
    await sleep(1500);
    worker.child.kill("SIGSTOP");
    await sleep(7000);
    worker.child.kill("SIGCONT");
    await isLeftAlone(worker);
  },
};

test("the watchdog", { concurrency: true, timeout: 60_000 }, async (t) => {
  await Promise.all(Object.entries(cases).map(([name, check]) => t.test(name, check)));
});

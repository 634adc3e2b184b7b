import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, type Lock, LockLost } from "outrigger-client";
import { withRuntime } from "outrigger-client/testing";

test("while renewals hang, the block is aborted before the lease ends", async (t) => {
  const server = createServer((request, response) => {
    if (!request.url?.endsWith("/renew")) response.end('{"success":true,"status":0}');
  }).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const client = new Client({ endpoint: `127.0.0.1:${(server.address() as AddressInfo).port}` });
  // Timers fire in order, so this comparison holds on a busy machine too.
  const leaseEnd = sleep(2000, "expired");
  let first: unknown;
  const block = async ({ signal }: Lock) => {
    first = await Promise.race([leaseEnd, once(signal, "abort").then(() => "aborted")]);
  };
  await assert.rejects(client.lock("nightly", block, { ttlSeconds: 2 }), LockLost);
  assert.equal(first, "aborted");
});

test(
  "a transaction is fenced before the holder knows of its loss",
  withRuntime(async (runtime) => {
    const holding = runtime.client.lock("a/b; ü%", async (lock) => {
      await lock.state.put("report", "in time");
      await runtime.advance("1h");
      await lock.transaction((tx) => {
        tx.put("report", "late");
      });
    });
    await assert.rejects(holding, { name: "LockLost", code: "ERR_STATE_FENCED" });
    assert.equal(await runtime.client.state.get("report"), "in time");
  }),
);

test(
  "a block that throws releases its lock",
  withRuntime(async ({ client }) => {
    await assert.rejects(
      client.lock("nightly", () => Promise.reject(new Error("mine"))),
      /mine/,
    );
    assert.equal(await client.lock("nightly", () => "free", { waitSeconds: 0 }), "free");
  }),
);

test("a holder outlasts one renewal that hangs, and its reads are strong", async (t) => {
  let renewals = 0;
  const server = createServer(({ url }, response) => {
    if (url?.endsWith("/renew") && ++renewals === 1) return;
    response.end(JSON.stringify({ success: true, status: 0, url }));
  }).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const client = new Client({ endpoint: `127.0.0.1:${(server.address() as AddressInfo).port}` });
  const block = async ({ signal, state }: Lock) => {
    await sleep(6000, undefined, { signal });
    return state.get<{ url: string }>("key");
  };
  const read = await client.lock("nightly", block, { ttlSeconds: 6 });
  assert.match(read?.url ?? "", /consistency=strong/);
});

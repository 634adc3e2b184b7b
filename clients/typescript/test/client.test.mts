import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import { Rejected } from "outrigger-client";
import { withRuntime } from "outrigger-client/testing";

test("import and require give the same classes", () => {
  const required = createRequire(import.meta.url)("outrigger-client") as Record<string, unknown>;
  assert.equal(required.Rejected, Rejected);
});

test(
  "a transaction sees copies of its own writes, and cannot be used after its end",
  withRuntime(async ({ client }) => {
    await client.state.put("old", 1);
    const ended = await client.transaction(async (tx) => {
      const list = [await tx.get("old")];
      tx.put("new", list);
      tx.delete("old");
      list.push(2);
      assert.deepEqual([await tx.get("new"), await tx.get("old")], [[1], undefined]);
      return tx;
    });
    assert.deepEqual(
      [await client.state.get("new"), await client.state.get("old")],
      [[1], undefined],
    );
    assert.throws(() => {
      ended.put("late", 1);
    }, /has ended/);
  }),
);

test(
  "an attempt that a refusal overtakes is refused too",
  withRuntime(async ({ client }) => {
    const overtaken = client.once("order-1", async (tx) => {
      await assert.rejects(client.once("order-1", () => Promise.reject(new Rejected("no", 402))));
      tx.put("paid", true);
    });
    await assert.rejects(overtaken, { name: "Rejected", status: 402, message: "no" });
    assert.equal(await client.state.get("paid"), undefined);
  }),
);

test(
  "a projection can be awaited",
  withRuntime(
    async ({ client }) => {
      const stream = client.stream("ledger", "a");
      const { position } = await stream.append([{ type: "booked", data: { cents: 5 } }]);
      await stream.waitForProjection("shop", position);
      assert.equal(await client.state.get("balance/a"), 5);
    },
    { runFile: "test/dapr.yaml" },
  ),
);

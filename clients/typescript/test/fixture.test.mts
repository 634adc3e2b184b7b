import assert from "node:assert/strict";
import { test } from "node:test";
import { startRuntime, type TestRuntime, withRuntime } from "outrigger-client/testing";

test("a start that fails says why", async () => {
  await assert.rejects(startRuntime({ env: { OUTRIGGER_BIN: "./missing" } }), /Set OUTRIGGER_BIN/);
  await assert.rejects(startRuntime({ runFile: "missing.yaml" }), /exited.*missing\.yaml/s);
});

test("an unused fault fails the test, which shows the output and stops the runtime", async (t) => {
  const shown = t.mock.method(console, "error", () => undefined);
  let used: TestRuntime | undefined;
  const failing = withRuntime((runtime) => (used = runtime).fault("fail", { subject: "typo" }));
  await assert.rejects(failing, /never injected.*typo/);
  assert.match(String(shown.mock.calls[0]?.arguments[0]), /"ready":true/);
  await assert.rejects(async () => used?.now(), /ECONNREFUSED/);
});

test(
  "a stub records its calls, also those of another app",
  withRuntime(
    async (runtime) => {
      const stub = await runtime.stub("bank", "/pay", { status: 402, body: { short: 2n ** 60n } });
      await runtime.client.call("bank", "/other");
      const paying = runtime.clientOf("till").call("bank", "/pay", 7, { idempotencyKey: "€ 1" });
      await assert.rejects(paying, { name: "CallFailed", status: 402, body: { short: 2n ** 60n } });
      const calls = (await stub.calls()).map(({ body, headers }) => [
        body,
        headers["dapr-caller-app-id"],
        headers["idempotency-key"],
      ]);
      assert.deepEqual(calls, [[7, "till", "%E2%82%AC%201"]]);
    },
    { stubs: ["till"] },
  ),
);

test(
  "the clock moves over the delay of an event",
  withRuntime(
    async (runtime) => {
      const { client } = runtime;
      await client.publish("charged", { cents: 1 }, { delaySeconds: 3600 });
      await client.transaction((tx) => {
        tx.publish("charged", { cents: 2 }, { delaySeconds: 3600 });
      });
      await runtime.advance("59m");
      assert.equal(await client.state.get("revenue"), undefined);
      await runtime.advance(new Date((await runtime.now()).getTime() + 120_000));
      assert.equal(await client.state.get("revenue"), 3);
    },
    { runFile: "test/dapr.yaml" },
  ),
);

test(
  "finish fails until a waiting saga is cancelled",
  withRuntime(
    async (runtime) => {
      const { sagas } = runtime.client;
      await assert.rejects(
        sagas.run("approval", { id: "a-1", waitSeconds: 0 }),
        /is still.*call finish/,
      );
      await assert.rejects(runtime.finish(), /has not ended.*a-1/s);
      await sagas.cancel("a-1");
      await runtime.finish({ timeoutSeconds: 90.5 });
      await assert.rejects(sagas.wait("a-1"), { name: "SagaFailed", reason: /cancelled/ });
    },
    { resources: "test/resources.yaml" },
  ),
);

import assert from "node:assert/strict";
import { test } from "node:test";
import { type TestRuntime, withRuntime } from "outrigger-client/testing";

const APP = "my-app";

const send = ({ client }: TestRuntime, path: string, cents: number, idempotencyKey: string) =>
  client.call(APP, path, { customer: "ada", cents }, { idempotencyKey });
const account = ({ client }: TestRuntime) =>
  client.call(APP, "/accounts/ada", undefined, { method: "GET" });

test(
  "a charge without funds is refused",
  withRuntime(async (runtime) => {
    await send(runtime, "/deposit", 100, "deposit-1");

    await assert.rejects(send(runtime, "/charge", 300, "order-1"), { status: 422 });

    assert.deepEqual(await account(runtime), { cents: 100 });
    assert.deepEqual(await runtime.events("charged"), []);
  }),
);

test(
  "a retry after a lost response charges once",
  withRuntime(async (runtime) => {
    await send(runtime, "/deposit", 1000, "deposit-1");
    await runtime.fault("lose-response", { operation: "transaction" });

    await assert.rejects(send(runtime, "/charge", 300, "order-1"), { status: 500 });
    await send(runtime, "/charge", 300, "order-1");

    assert.deepEqual(await account(runtime), { cents: 700 });
    assert.equal((await runtime.events("charged")).length, 1);
  }),
);

test(
  "an event that arrives twice counts once",
  withRuntime(async (runtime) => {
    await send(runtime, "/deposit", 1000, "deposit-1");
    await runtime.fault("duplicate", { operation: "event" });

    await send(runtime, "/charge", 300, "order-1");
    await runtime.finish();

    assert.equal(await runtime.client.state.get("revenue"), 300);
  }),
);

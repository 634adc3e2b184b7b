import assert from "node:assert/strict";
import { test } from "node:test";
import { withRuntime } from "outrigger-client/testing";
import { accountKey } from "../src/accounts.js";
import { subscription } from "../src/subscriptions.js";

test(
  "a subscription charges once a month",
  withRuntime(async (runtime) => {
    const { state, workflows } = runtime.client;
    await state.put(accountKey("ada"), { cents: 1000 });
    const handle = await workflows.start(subscription, { customer: "ada", cents: 300, months: 3 });

    await runtime.advance("31d");
    assert.deepEqual(await state.get(accountKey("ada")), { cents: 400 });

    await runtime.advance("60d");
    assert.equal(await handle.result(), 900);
    assert.deepEqual(await state.get(accountKey("ada")), { cents: 100 });
  }),
);

// What must hold after any fault, even if the scenario has given up halfway.

import assert from "node:assert/strict";
import { attachRuntime } from "outrigger-client/testing";
import { type Account, accountKey } from "../src/accounts.js";

const runtime = await attachRuntime();
const account = await runtime.client.state.get<Account>(accountKey("ada"));
const revenue = (await runtime.client.state.get<number>("revenue")) ?? 0;
const charges = (await runtime.events("charged")).length;

assert.ok(charges <= 1, `one order was charged ${charges} times`);
assert.equal(revenue, 300 * charges, `the revenue is ${revenue} after ${charges} charges`);
if (account || charges > 0)
  assert.equal(account?.cents, 1000 - revenue, "money was lost or created");

// What a customer does. Like any careful caller, it retries with the same key.

import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "outrigger-client";

const ATTEMPTS = 5;
const PAUSE_MS = 50;
const client = new Client();

async function send(path: string, cents: number, idempotencyKey: string): Promise<unknown> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await client.call("my-app", path, { customer: "ada", cents }, { idempotencyKey });
    } catch (error) {
      if (attempt === ATTEMPTS) throw error;
      await sleep(PAUSE_MS);
    }
  }
}

await send("/deposit", 1000, "deposit-1");
await send("/charge", 300, "order-1");

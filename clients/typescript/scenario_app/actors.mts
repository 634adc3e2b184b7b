// The actor that clients/scenarios expects of every client library, and a route to its proxy.

import { setTimeout as sleep } from "node:timers/promises";
import { Actor, type Client, Rejected } from "outrigger-client";

const POLL_MS = 50;

type Integer = number | bigint;

/** Adds `cents`, and sets or cancels the reminder or timer `name`, which adds `later`. */
interface Order {
  cents?: Integer;
  name?: string;
  later?: Integer;
  after?: number;
  every?: number;
  timer?: boolean;
  /** After all that, waits while the key `hold/ID` is set, and refuses with `status`. */
  holds?: boolean;
  status?: number;
}

export class Wallet extends Actor<{ cents: Integer }> {
  state: { cents: Integer } = { cents: 0 };

  async apply({ name = "", later, ...order }: Order): Promise<Integer> {
    const schedule = { afterSeconds: order.after ?? 0, everySeconds: order.every };
    if (later && order.timer) this.startTimer(name, schedule, "add", later);
    else if (later) this.remind(name, schedule, "add", later);
    else if (name) this.cancel(name);
    const cents = await this.add(order.cents ?? 0);
    while (order.holds && (await this.client.state.get(`hold/${this.id}`))) await sleep(POLL_MS);
    if (order.status) throw new Rejected("refused", order.status);
    return cents;
  }

  async add(cents: Integer): Promise<Integer> {
    this.state.cents = BigInt(this.state.cents) + BigInt(cents);
    await this.client.counters.add(`runs/${this.id}`, 1);
    if (await this.client.state.get(`broken/${this.id}`)) throw new Error("the wallet is broken");
    return this.state.cents;
  }

  balance(): Integer {
    return this.state.cents;
  }
}

export function applyOrder(client: Client) {
  return async ({ id, key, order }: { id: string; key?: string; order: Order }) => {
    try {
      return { cents: await client.actor(Wallet, id, { idempotencyKey: key }).apply(order) };
    } catch (error) {
      if (!(error instanceof Rejected)) throw error;
      return { rejected: error.message, status: error.status };
    }
  };
}

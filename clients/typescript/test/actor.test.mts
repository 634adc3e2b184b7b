// What the compiler and the registration refuse in actors. The scenarios test how they run.

import assert from "node:assert/strict";
import { test } from "node:test";
import express from "express";
import { Actor, type Client } from "outrigger-client";
import { Service } from "outrigger-client/express";

class Seat extends Actor<string> {
  state = "";

  hold(buyer: string): number {
    this.remind("expiry", { afterSeconds: 1 }, "hold", buyer);
    // @ts-expect-error -- the argument has another type
    this.remind("expiry", { afterSeconds: 1 }, "hold", 1);
    // @ts-expect-error -- the argument is missing
    this.startTimer("expiry", { afterSeconds: 1 }, "hold");
    // @ts-expect-error -- there is no such method
    this.remind("expiry", { afterSeconds: 1 }, "sell");
    return 1;
  }
}

/** Only compiled. */
export async function wrongCalls(client: Client): Promise<string> {
  const seat = client.actor(Seat, "1");
  // @ts-expect-error -- the argument has another type
  await seat.hold(1);
  // @ts-expect-error -- a proxy has no state
  assert.ok(seat.state);
  // @ts-expect-error -- the result has another type
  return seat.hold("ada");
}

test("a class that cannot work is refused when it is registered", () => {
  class TwoArguments extends Seat {
    swap(first: string, second: string): string {
      return second + first;
    }
  }
  class Shadowing extends Seat {
    override cancel(): void {
      this.state = "";
    }
  }
  const service = new Service(express());
  service.actor(Seat);
  for (const [type, reason] of [
    [Seat, /already hosted/],
    [TwoArguments, /one argument/],
    [Shadowing, /another name/],
  ] as const) {
    assert.throws(() => {
      service.actor(type);
    }, reason);
  }
});

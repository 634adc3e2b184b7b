// The app that clients/scenarios runs against.

import { setTimeout as sleep } from "node:timers/promises";
import express from "express";
import {
  CallFailed,
  Conflict,
  type Entry,
  type Lock,
  LockLost,
  type LockOptions,
  LockTimeout,
  OutriggerError,
  type PutOptions,
  type Query,
  Rejected,
  SagaFailed,
  type StreamEvent,
  type Transaction,
} from "outrigger-client";
import { sendJson, Service } from "outrigger-client/express";
import { applyOrder, Wallet } from "./actors.mjs";

type Integer = number | bigint;
interface Amount {
  cents: Integer;
}
interface Payment extends Amount {
  customer: string;
}

const POLL_MS = 50;
const ERROR_KINDS = [
  [Conflict, "conflict"],
  [LockLost, "lock-lost"],
  [LockTimeout, "lock-timeout"],
  [SagaFailed, "saga-failed"],
  [CallFailed, "call-failed"],
] as const;

const app = express();
const service = new Service(app);
const { client } = service;

const plus = (a: Integer | undefined, b: Integer) => BigInt(a ?? 0) + BigInt(b);
const addEvent = (sum: bigint, event: StreamEvent<Amount>) => plus(sum, event.data.cents);
const ledger = (stream: string) => client.stream<Amount>("ledger", stream);

function route<T>(path: string, handler: (body: T) => Promise<unknown>): void {
  app.post(path, async (request, response) => {
    try {
      sendJson(response, (await handler(request.body as T)) ?? {});
    } catch (error) {
      if (!(error instanceof OutriggerError)) throw error;
      const kind = ERROR_KINDS.find(([type]) => error instanceof type)?.[1] ?? "runtime";
      sendJson(response.status(500), {
        error: kind,
        code: error.code ?? null,
        message: error.message,
      });
    }
  });
}

async function keysOf(entries: AsyncIterable<Entry<unknown>>): Promise<{ keys: string[] }> {
  const keys = [];
  for await (const { key } of entries) keys.push(key);
  return { keys };
}

async function credit(tx: Transaction, customer: string, amount: Integer): Promise<Amount> {
  const key = `account/${customer}`;
  const cents = plus((await tx.get<Amount>(key))?.cents, amount);
  tx.put(key, { cents });
  return { cents };
}

async function addTo(tx: Transaction, key: string, { cents }: Amount): Promise<void> {
  tx.put(key, plus(await tx.get<Integer>(key), cents));
}

app.post(
  "/charge",
  service.once<Payment>(async (payment, tx) => {
    const left = await credit(tx, payment.customer, -payment.cents);
    if (left.cents < 0) throw new Rejected("insufficient funds");
    tx.publish("charged", payment);
    return left;
  }),
);
app.post(
  "/deposit",
  service.once<Payment>(({ customer, cents }, tx) => credit(tx, customer, cents)),
);
app.post(
  "/payout",
  service.once<Amount>((body, tx) => {
    tx.put("payout", body.cents);
    return client.call("bank", "/transfers", body, { idempotencyKey: tx.key("bank") });
  }),
);

async function careless(
  body: { key: string; runs: [number]; status?: number },
  tx: Transaction,
): Promise<void> {
  body.runs[0] += 1;
  const found = await tx.get(body.key).catch(() => undefined);
  if (found === undefined && body.status) throw new Rejected("absent", body.status);
  tx.put(body.key, body.runs);
}

app.post("/careless", service.once(careless));
service.subscribe("careless", careless);
service.subscribe<Amount>("charged", (data, tx) => addTo(tx, "revenue", data));
service.project<Amount>("ledger", async ({ stream, type, data }, tx) => {
  if (type === "outrigger.stream.deleted") tx.delete(`balance/${stream}`);
  else await addTo(tx, `balance/${stream}`, data);
});

route<{ key: string; value: unknown; store?: string } & PutOptions>(
  "/put",
  ({ key, value, store, ...options }) => client.with({ store }).state.put(key, value, options),
);
route<{ key: string }>("/get", async ({ key }) => ({
  value: (await client.state.get(key)) ?? null,
}));
route<{ key: string }>("/delete", ({ key }) => client.state.delete(key));
route<{ key: string }>("/increment", async ({ key }) => ({
  value: await client.state.update<Integer>(key, (value) => plus(value, 1)),
}));
route<Query>("/list", ({ prefix, pageSize }) => keysOf(client.state.list(prefix, { pageSize })));
route<Query>("/query", (query) => keysOf(client.state.query(query)));
route<{ key: string; amount: Integer; id?: string }>("/count", async ({ key, amount, id }) => {
  await client.counters.add(key, amount, { id });
  return { value: await client.counters.get(key) };
});

route<{ app: string; path: string; body: unknown; key?: string }>("/relay", async (call) => ({
  response:
    (await client.call(call.app, call.path, call.body, { idempotencyKey: call.key })) ?? null,
}));

route<{ name: string } & LockOptions>("/locked", ({ name, ...options }) => {
  const increment = async ({ state, signal }: Lock) => {
    const value = plus(await state.get<Integer>(`locked/${name}`), 1);
    while (await client.state.get(`hold/${name}`)) await sleep(POLL_MS, undefined, { signal });
    await state.put(`locked/${name}`, value);
    return { value };
  };
  return client.lock(name, increment, options);
});

route<{ stream: string; id?: string } & Amount>("/book", async ({ stream, cents, id }) => {
  const decide = (sum: bigint) =>
    plus(sum, cents) < 0 ? [] : [{ type: "booked", data: { cents } }];
  await ledger(stream).update(() => 0n, addEvent, decide, { id });
});
route<{ stream: string }>("/history", async ({ stream }) => {
  const events = [];
  for await (const { version, type, data } of ledger(stream).read())
    events.push({ version, type, data });
  return { events, sum: (await ledger(stream).load(() => 0n, addEvent)).state };
});

route<{ name: string; id: string; input: unknown }>("/saga/start", async ({ name, id, input }) => ({
  id: await client.sagas.start(name, { id, input }),
}));
route<{ id: string; signal: string; data: unknown }>("/saga/signal", ({ id, signal, data }) =>
  client.sagas.signal(id, signal, data),
);
route<{ id: string }>("/saga/result", async ({ id }) => ({ output: await client.sagas.wait(id) }));

service.actor(Wallet);
route("/wallet", applyOrder(client));

service.listen();

import assert from "node:assert/strict";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import express from "express";
import { Rejected } from "outrigger-client";
import { Service } from "outrigger-client/express";
import { withRuntime } from "outrigger-client/testing";

async function serving(service: Service, use: (url: string) => Promise<void>): Promise<void> {
  const server = service.listen();
  await once(server, "listening");
  await use(`http://127.0.0.1:${(server.address() as AddressInfo).port}`).finally(() =>
    server.close(),
  );
}

const post = (url: string, body: string) =>
  fetch(url, {
    method: "POST",
    body,
    headers: { "content-type": "application/json", "outrigger-inbox-id": "1" },
  });

test(
  "a callee's 4xx does not pass for this app's refusal",
  withRuntime(async (runtime) => {
    await runtime.stub("bank", "/pay", { status: 404 });
    const app = express();
    const service = new Service(app, { client: runtime.client, onError: () => undefined });
    const pay = () => runtime.client.call("bank", "/pay");
    app.post("/once", service.once(pay)).post("/plain", pay);
    await serving(service, async (url) => {
      assert.equal((await post(`${url}/once`, "{}")).status, 500);
      assert.equal((await post(`${url}/plain`, "{}")).status, 500);
      assert.equal((await post(`${url}/once`, "{")).status, 400);
    });
  }),
);

test("a rejected event is dropped, and the log says why", (t) =>
  withRuntime(async ({ client }) => {
    const warn = t.mock.method(console, "warn", () => undefined);
    const service = new Service(express(), { client });
    service.subscribe("a/:b", () => Promise.reject(new Rejected("no")));
    await serving(service, async (url) => {
      const [{ route }] = (await (await fetch(`${url}/dapr/subscribe`)).json()) as [
        { route: string },
      ];
      const response = await post(url + route, '{"id":"1","source":"till"}');
      assert.deepEqual(await response.json(), { status: "DROP" });
    });
    assert.deepEqual(warn.mock.calls[0]?.arguments.slice(1), ["1", "a/:b", "no"]);
  })());

test(
  "each handler applies an event of each topic once",
  withRuntime(async ({ client }) => {
    const service = new Service(express(), { client });
    const handled: string[] = [];
    const record = (name: string, topic: string, consumerId?: string) => {
      const options = consumerId ? { consumerId } : {};
      service.subscribe(
        topic,
        (_data, tx, event) => {
          tx.put(name, 1);
          handled.push(`${name} ${String(event.topic)}`);
        },
        options,
      );
    };
    record("invoice", "t.eu");
    record("mail", "t.eu", "mail");
    record("audit", "t.*");

    await serving(service, async (url) => {
      const listed = await fetch(`${url}/dapr/subscribe`);
      for (const { route, topic } of (await listed.json()) as { route: string; topic: string }[]) {
        const topics = topic === "t.*" ? ["t.eu", "t.us"] : [topic];
        for (const name of [...topics, ...topics])
          await post(url + route, JSON.stringify({ id: "1", source: "till", topic: name }));
      }
    });
    assert.deepEqual(handled, ["invoice t.eu", "mail t.eu", "audit t.eu", "audit t.us"]);
  }),
);

test("middleware may respond to events, with one warning", async (t) => {
  const warn = t.mock.method(console, "warn", () => undefined);
  for (const status of [200, 204, 404]) {
    warn.mock.resetCalls();
    const app = express();
    const service = new Service(app);
    app.use((_request, response) => response.sendStatus(status));
    service.subscribe("orders", () => Promise.resolve());
    await serving(service, async (url) => {
      const [{ route }] = (await (await fetch(`${url}/dapr/subscribe`)).json()) as [
        { route: string },
      ];
      for (const path of [route, route, "/other"])
        assert.equal((await post(url + path, "{}")).status, status);
    });
    assert.equal(warn.mock.callCount(), 1);
  }
});

test("a body that express.json has rounded reaches no handler", async () => {
  const errors: unknown[] = [];
  const service = new Service(express().use(express.json()), { onError: (it) => errors.push(it) });
  await serving(service, async (url) => {
    assert.equal((await post(url, "{}")).status, 500);
  });
  assert.match(String(errors[0]), /remove express\.json/);
});

// Handlers of every kind that record when they start and end: an Express app. See tests/it/once.rs.
"use strict";

const assert = require("node:assert/strict");
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { DaprServer, DaprWorkflowClient, LogLevel, WorkflowRuntime } = require("@dapr/dapr");
const express = require("express");

const { env } = process;

async function work(kind, name, tick = "") {
  const line = `\t${env.INSTANCE}\t${kind}\t${name}\t${tick}\n`;
  fs.appendFileSync(env.JOURNAL, `start${line}`);
  if (name === "held") {
    while (!fs.existsSync(env.RELEASE)) await sleep(50);
  } else {
    await sleep(parseInt(name, 10));
  }
  fs.appendFileSync(env.JOURNAL, `end${line}`);
  return name;
}

async function* parent(ctx, name) {
  return yield ctx.whenAll([ctx.callActivity(step, ["activity", name]), ctx.callChildWorkflow(child, name)]);
}

async function* child(ctx, name) {
  return yield ctx.callActivity(step, ["child", name]);
}

function step(_, [kind, name]) {
  return work(kind, name);
}

async function main() {
  const options = { daprHost: "127.0.0.1", daprPort: env.DAPR_GRPC_PORT, logger: { level: LogLevel.Error } };
  const workflows = new DaprWorkflowClient(options);
  await new WorkflowRuntime(options).registerWorkflow(parent).registerWorkflow(child).registerActivity(step).start();

  const app = express();
  const clientOptions = { ...options, daprPort: env.DAPR_HTTP_PORT };
  const server = new DaprServer({ serverHost: "127.0.0.1", serverPort: env.APP_PORT, serverHttp: app, clientOptions });
  await server.pubsub.subscribe("pubsub", "work", async ({ name }) => void (await work("event", name)));
  for (const name of env.BINDINGS.split(",")) {
    // This client gives a binding's handler the body alone.
    app.post(`/tick-${name}`, (request, _, next) => {
      request.body = request.get("readTimeUTC");
      next();
    });
    await server.binding.receive(`tick-${name}`, (tick) => work("binding", name, tick));
  }
  // This client has no jobs. Each has a route of its own, which Express compares with the path as it was sent.
  for (const name of env.JOBS.split(",")) {
    app.post(`/job/job-${name}`, async (_, response) => response.send(await work("job", name)));
  }
  app.post("/begin", async ({ body: name }, response) => {
    await workflows.scheduleNewWorkflow(parent, name, name);
    assert.ifError((await server.client.pubsub.publish("pubsub", "work", { name })).error);
    const job = { method: "POST", body: JSON.stringify({ dueTime: "10ms" }) };
    assert.ok((await fetch(`http://127.0.0.1:${env.DAPR_HTTP_PORT}/v1.0-alpha1/jobs/job-${name}`, job)).ok);
    response.end();
  });
  await server.start();
}

main();

// A worker whose workflows make the classic mistakes. It runs in Express, as an app's would.

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import express from "express";
import { Rejected, step, workflow, type WorkflowContext } from "outrigger-client";
import { Service } from "outrigger-client/express";

const service = new Service(express());
const echo = step("echo", (value: unknown) => value);
const refuse = step("refuse", () => {
  throw new Rejected("no");
});
let counter = 0;

const acts: Record<string, (ctx: WorkflowContext) => unknown> = {
  random: () => Math.random(),
  uuid: () => randomUUID(),
  webUuid: () => crypto.randomUUID(),
  timer: () => new Promise((resolve) => setTimeout(resolve, 1)),
  promisedTimer: () => sleep(1),
  fetch: () => fetch(`http://127.0.0.1:${DAPR_HTTP_PORT}/v1.0/healthz`),
  file: () => readFileSync("dapr.yaml", "utf8"),
  promisedFile: () => readFile("dapr.yaml", "utf8"),
  client: () => service.client.state.get("key"),
  direct: () => echo.run(1),
  environment: () => process.env.HOME,
  caught: () =>
    Promise.resolve()
      .then(() => Math.random())
      .catch(() => 0),
  counter: (ctx) => ctx.step(echo, counter++),
  harmless: async (ctx) => {
    console.log("a line");
    void ctx.step(refuse).then(() => "never");
    void Promise.reject(new Error("unhandled"));
    await ctx.step(echo, [Date.now(), new Date()]);
    await ctx.sleep(1);
    return Date.now() === ctx.now().getTime() && new Date() instanceof Date;
  },
};
const { DAPR_HTTP_PORT = "" } = process.env;

workflow("act", (ctx, name: string) => Promise.resolve(acts[name]?.(ctx)));

service.listen();

// Runs the shop in a folder of its own, on free ports, and sends it customers.
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

export const MARKUP = "<img src=x onerror=alert(1)>";
/** A double cannot hold it. */
export const ACCOUNT = "9007199254740993123";
const APPS = ["storefront", "orders", "stock", "payments", "shipping"];

async function freePorts(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const ports = servers.map((server) => server.address().port);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return ports;
}

/** Returns the first result of `attempt` that is neither false nor an error. */
export async function until(what, attempt) {
  let last;
  for (const end = Date.now() + 90_000; Date.now() < end; await sleep(200)) {
    try {
      last = await attempt();
      if (last) return last;
    } catch (error) {
      last = error;
    }
  }
  throw new Error(`waited in vain for ${what}: ${last}`);
}

export async function openShop(binary) {
  const folder = mkdtempSync(`${tmpdir()}/shop-`);
  const ports = await freePorts(APPS.length * 4 + 1);
  const apps = APPS.map((appID) => {
    const [appPort, daprHTTPPort, daprGRPCPort, metricsPort] = ports.splice(0, 4);
    const logs = { appLogDestination: "console", daprdLogDestination: "console" };
    const files = { appDirPath: folder, resourcesPaths: [`${import.meta.dirname}/resources`, `${folder}/outside`] };
    return { appID, appPort, daprHTTPPort, daprGRPCPort, metricsPort, ...logs, ...files, command: ["python3", `${import.meta.dirname}/shop.py`] };
  });
  // To the runtime, an endpoint is outside even if the server of an app answers there.
  const carrier = { apiVersion: "dapr.io/v1alpha1", kind: "HTTPEndpoint", metadata: { name: "carrier" }, spec: { baseUrl: `http://127.0.0.1:${apps[0].appPort}` } };
  mkdirSync(`${folder}/outside`);
  writeFileSync(`${folder}/outside/carrier.yaml`, JSON.stringify(carrier));
  writeFileSync(`${folder}/run.yaml`, JSON.stringify({ version: 1, apps }));
  const options = { cwd: folder, env: { ...process.env, OUTRIGGER_DATA_DIR: `${folder}/data`, OUTRIGGER_RUN_DIR: `${folder}/run` } };
  const runtime = spawn(binary, ["run", "-f", "run.yaml", `--console-port=${ports[0]}`], options);
  /** Each process, with the promise of its end. */
  const processes = [[runtime, once(runtime, "exit")]];
  const shop = {
    log: "",
    command: async (...words) => (await promisify(execFile)(binary, words, { ...options, timeout: 30_000 })).stdout,
    /** Posts to the runtime of `orders`. */
    post(path, body) {
      const request = { method: "POST", body, headers: { "content-type": "application/json" }, signal: AbortSignal.timeout(30_000) };
      return fetch(`http://127.0.0.1:${apps[APPS.indexOf("orders")].daprHTTPPort}/${path}`, request);
    },
    /** Every sixth payment fails, and every tenth order lacks its street. */
    buy(order) {
      const body = `{"order":${order},"account":${ACCOUNT},"street":"${order % 10 ? "Main Street" : ""}","note":"${MARKUP}"}`;
      return fetch(`http://127.0.0.1:${apps[0].appPort}/buy`, { method: "POST", body, signal: AbortSignal.timeout(30_000) });
    },
    /** Starts the app billing in a process of its own, which shares the store. */
    async openBilling() {
      const [app, http, grpc, metrics, consolePort] = await freePorts(5);
      const flags = [`--app-port=${app}`, `--http-port=${http}`, `--grpc-port=${grpc}`, `--metrics-port=${metrics}`, `--console-port=${consolePort}`];
      const program = ["python3", `${import.meta.dirname}/shop.py`];
      const child = spawn(binary, ["run", "--app-id=billing", `--resources-path=${import.meta.dirname}/billing.yaml`, ...flags, "--", ...program], options);
      processes.unshift([child, once(child, "exit")]);
      let log = "";
      for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (log += text));
      await until("billing", () => log.includes("ready in") || child.exitCode !== null);
      if (child.exitCode !== null) throw new Error(log);
      const request = async (path, init) => {
        const response = await fetch(`http://127.0.0.1:${http}/${path}`, { ...init, signal: AbortSignal.timeout(30_000) });
        if (!response.ok) throw new Error(`${path}: ${await response.text()}`);
        return response;
      };
      return {
        log: () => log,
        get: (path) => request(path).then((response) => response.json()),
        post: (path, body) => request(path, { method: "POST", body: JSON.stringify(body), headers: { "content-type": "application/json" } }),
        mendMail: () => writeFileSync(`${folder}/mail-works`, ""),
      };
    },
    async close() {
      for (const [child, ended] of processes) {
        child.kill("SIGTERM");
        const timer = setTimeout(() => child.kill("SIGKILL"), 20_000);
        await ended;
        clearTimeout(timer);
      }
      rmSync(folder, { recursive: true, force: true });
    },
  };
  for (const stream of [runtime.stdout, runtime.stderr]) stream.on("data", (text) => (shop.log += text));
  return shop;
}

/** Leaves three dead letters, a burning SLO, two workflows that wait for an event, a flag, a value with two versions, state, a stream, a lock and a group. */
export async function plantTrouble(shop) {
  await until("the apps", () => shop.log.includes("ready in"));
  await Promise.all([0, 1, 2].map(async (customer) => {
    for (let order = customer; order < 30; order += 3) await shop.buy(order);
  }));
  await shop.command("slo", "apply", "-f", `${import.meta.dirname}/slo.yaml`);
  const order = `{"account":${ACCOUNT},"note":"${MARKUP}"}`;
  const posts = [
    ...["refund-1", "refund-2"].map((id) => [`v1.0/workflows/dapr/refund/start?instanceID=${id}`, order]),
    ["v1.0-alpha1/flags/express", `{"enabled":true,"description":"${MARKUP}","variants":{"on":${ACCOUNT},"off":0}}`],
    ["v1.0/state/orders-db", `[{"key":"a/b c","value":${order}}]`],
    ["v1.0-alpha1/streams/pubsub/accounts/a%2F7", `{"events":[{"type":"opened","data":${order}}]}`],
    ["v1.0/actors/Cart/ada%207/method/note", order],
    ["v1.0/actors/Cart/ada%207/reminders/pay", '{"dueTime":"24h"}'],
    ["v1.0-alpha1/lock/locks", JSON.stringify({ resourceId: "report/1", lockOwner: MARKUP, expiryInSeconds: 900 })],
    ["v1.0-alpha1/groups/locks/indexers/join", `{"member":"first","slots":4}`],
    ...["10", "20"].map((value) => ["v1.0-alpha1/configuration/settings", `{"changes":[{"key":"limit","value":"${value}"}]}`]),
  ];
  for (const [path, body] of posts) {
    const response = await shop.post(path, body);
    if (!response.ok) throw new Error(`${path}: ${await response.text()}`);
  }
}

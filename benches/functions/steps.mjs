// The worker on Outrigger: steps.mjs PORT. With AT-ONCE and SECONDS, the load, which prints the rate and the median in ms.
import console from "node:console";
import { createRequire } from "node:module";
import { performance } from "node:perf_hooks";
import process from "node:process";

const { Client, Worker, step, workflow } = createRequire(import.meta.url)("../../clients/typescript");
const [port, atOnce, seconds] = process.argv.slice(2).map(Number);
process.env.DAPR_HTTP_PORT = String(port);

const add = step("add", (number) => number + 1);
const steps = workflow("steps", async (ctx, number) => {
  for (let count = 0; count < 3; count++) {
    number = await ctx.step(add, number);
  }
  return number;
});

async function measure() {
  const client = new Client();
  const run = async () => {
    const result = await (await client.workflows.start(steps, 1)).result();
    if (result !== 4) throw new Error(`a workflow has returned ${result}`);
  };

  await run();
  const start = performance.now();
  const took = [];
  const load = async () => {
    while (performance.now() < start + seconds * 1000) {
      const begun = performance.now();
      await run();
      took.push(performance.now() - begun);
    }
  };
  await Promise.all(Array.from({ length: atOnce }, load));
  took.sort((one, other) => one - other);
  console.log((took.length / (performance.now() - start)) * 1000, took[took.length >> 1]);
}

await (atOnce ? measure() : new Worker().run());

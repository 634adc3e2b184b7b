// A worker whose code blocks the process. The watchdog's tests look for the lines marked `here`.

import { spawnSync } from "node:child_process";
import { step, Worker, workflow } from "outrigger-client";

/** Longer than the watchdog allows the code of a workflow. */
const LONG_MS = 7000;
const env = { ...process.env };
const cell = new Int32Array(new SharedArrayBuffer(4));
/** Blocks without the processor. */
const block = (ms: number) => Atomics.wait(cell, 0, 0, ms);

workflow("loop", () => {
  for (;;) Atomics.wait(cell, 0, 0, 10); // here: loop
});

workflow("awaits", async () => {
  for (;;) await Promise.resolve(Atomics.wait(cell, 0, 0, 1)); // here: awaits
});

workflow("slow", () => {
  console.error("slow has begun");
  return Promise.resolve(block(LONG_MS));
});

step("slow step", () => block(LONG_MS));

// The guard does not see a copied function. Like a garbage collection, this call answers no probe.
const copied = spawnSync;
workflow("native", () =>
  Promise.resolve(copied("sleep", [String(LONG_MS / 1000)], { env }).status),
);

let release: (() => void) | undefined;
void new Promise<void>((resolve) => (release = resolve)).then(() => block(LONG_MS));
workflow("wakes other code", () => Promise.resolve(release?.()));

await new Worker().run();

// Starts and stops `outrigger test-runtime`.

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { existsSync } from "node:fs";
import type { Socket } from "node:net";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { OutriggerError } from "../errors.js";
import { jsonOrText } from "../json.js";
import { MS_PER_SECOND } from "../time.js";
import type { Ports, RuntimeOptions } from "./messages.js";

const PACKAGED_BINARY = join(__dirname, "../../bin/outrigger");
const DEFAULT_TIMEOUT_SECONDS = 30;
/** Lets the runtime report a slow start itself, since it knows the reason. */
const START_MARGIN_SECONDS = 5;
const STOP_TIMEOUT_MS = 10_000;
const KEPT_LINES = 1000;
const BINARY_HELP =
  "Set OUTRIGGER_BIN to the outrigger binary, put it on the PATH, or install the package that includes it.";

export class RuntimeProcess {
  /** Rejects if the runtime does not start. */
  readonly ready: Promise<Ports>;
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #closed: Promise<unknown>;
  readonly #lines: string[] = [];

  constructor(options: RuntimeOptions) {
    const { timeoutSeconds = DEFAULT_TIMEOUT_SECONDS } = options;
    const env = { ...process.env, ...options.env };
    const binary =
      env.OUTRIGGER_BIN || (existsSync(PACKAGED_BINARY) ? PACKAGED_BINARY : "outrigger");
    this.#child = spawn(binary, commandLine(options, timeoutSeconds), { env });
    // A test that has timed out never calls `stop`, and must not keep its process from ending.
    this.#child.unref();
    for (const pipe of this.#child.stdio) (pipe as Socket).unref();
    this.#closed = new Promise((resolve) => this.#child.once("close", resolve));
    this.ready = this.#watch(timeoutSeconds + START_MARGIN_SECONDS);
  }

  get output(): string {
    return this.#lines.join("\n");
  }

  async stop(): Promise<void> {
    this.#child.stdin.destroy();
    const timer = setTimeout(() => {
      this.#child.kill("SIGKILL");
      // A process that has inherited the pipes would keep them open.
      this.#child.stdout.destroy();
      this.#child.stderr.destroy();
    }, STOP_TIMEOUT_MS);
    await this.#closed;
    clearTimeout(timer);
  }

  /** Goes on reading after the start, since a full pipe would block the runtime. */
  #watch(limitSeconds: number): Promise<Ports> {
    const child = this.#child;
    let timer: NodeJS.Timeout;
    return new Promise<Ports>((resolve, reject) => {
      const fail = (why: string) => {
        reject(new OutriggerError(`the test runtime ${why}\n${this.output}`.trim()));
      };
      timer = setTimeout(fail, limitSeconds * MS_PER_SECOND, `was not ready in ${limitSeconds} s`);
      child.on("error", (error) => {
        fail(`cannot be started (${error.message}). ${BINARY_HELP}`);
      });
      child.on("close", (code, signal) => {
        fail(`exited with ${String(code ?? signal)} before it was ready`);
      });
      for (const input of [child.stdout, child.stderr]) {
        createInterface({ input }).on("line", (line) => {
          if (this.#lines.push(line) > KEPT_LINES) this.#lines.shift();
          if (!line.startsWith("{")) return;
          const announced = jsonOrText(line) as Ports & { ready?: boolean };
          if (announced.ready) resolve(announced);
        });
      }
    }).finally(() => {
      clearTimeout(timer);
    });
  }
}

function commandLine(options: RuntimeOptions, timeoutSeconds: number): string[] {
  const { runFile = projectRunFile(process.cwd()), resources, stubs = [], real = [] } = options;
  return [
    "test-runtime",
    "--until-stdin-closes",
    `--timeout=${timeoutSeconds}s`,
    // Without an id, the app would be named after whichever folder the tests run in.
    runFile ? `--run-file=${runFile}` : "--app-id=app",
    ...(resources ? [`--resources-path=${resources}`] : []),
    ...stubs.map((app) => `--stub=${app}`),
    ...real.map((name) => `--real=${name}`),
  ];
}

/** Looks upwards, as far as the folder with package.json. */
function projectRunFile(folder: string): string | null {
  const file = join(folder, "dapr.yaml");
  if (existsSync(file)) return file;
  const isTop = existsSync(join(folder, "package.json")) || dirname(folder) === folder;
  return isTop ? null : projectRunFile(dirname(folder));
}

import { Transport } from "../transport.js";
import { RuntimeProcess } from "./process.js";
import { testRoute, TestRuntime } from "./runtime.js";
import type { Ports, RuntimeOptions } from "./messages.js";

export type * from "./messages.js";
export { replay } from "./replay.js";
export type { StartedRuntime, TestRuntime };

/** A test runtime that this process has started. */
class StartedRuntime extends TestRuntime {
  constructor(
    private readonly child: RuntimeProcess,
    ports: Ports,
    { env, timeoutSeconds }: RuntimeOptions,
  ) {
    super(
      ports,
      { endpoint: `127.0.0.1:${ports.port}`, token: env?.DAPR_API_TOKEN },
      timeoutSeconds,
    );
  }

  /** The latest lines of the runtime and its apps. */
  get output(): string {
    return this.child.output;
  }

  /** Stops the runtime and its apps. Then throws if a fault was never injected, unless told not to. */
  async stop({ checkFaults = true } = {}): Promise<void> {
    try {
      if (checkFaults) await this.checkFaults();
    } finally {
      this.client.close();
      await this.child.stop();
    }
  }
}

/**
 * Makes a test function for node:test, Vitest or Jest that has a runtime of its own. If the test
 * fails, the output of the runtime and its apps is shown.
 *
 * @example test("charges once", withRuntime(async (runtime) => { ... }));
 */
export function withRuntime(
  test: (runtime: TestRuntime) => Promise<void>,
  options: RuntimeOptions = {},
): () => Promise<void> {
  // It has no parameter, which Jest would take for a `done` callback.
  return async () => {
    const runtime = await startRuntime(options);
    try {
      await test(runtime);
      await runtime.stop();
    } catch (error) {
      // Stopping first brings in the last lines.
      await runtime.stop({ checkFaults: false });
      console.error(`Output of the test runtime:\n${runtime.output}`);
      throw error;
    }
  };
}

/** Starts a runtime that you stop yourself, for example in `beforeEach` and `afterEach`. */
export async function startRuntime(options: RuntimeOptions = {}): Promise<StartedRuntime> {
  const child = new RuntimeProcess(options);
  try {
    return new StartedRuntime(child, await child.ready, options);
  } catch (error) {
    await child.stop();
    throw error;
  }
}

/** The test runtime in the environment, for the scenario and the check of `outrigger simulate`. */
export async function attachRuntime(): Promise<TestRuntime> {
  const transport = new Transport({});
  try {
    return new TestRuntime(await transport.json<Ports>(testRoute("GET", "runtime")), {});
  } finally {
    transport.close();
  }
}

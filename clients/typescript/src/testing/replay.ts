// Replays stored histories against today's code, without a runtime.

import { AssertionError } from "node:assert";
import { readFile } from "node:fs/promises";
import type { TurnItem } from "../generated.js";
import { byName, declared } from "../workflows/definitions.js";
import { arm, disarm, unguarded } from "../workflows/guard.js";
import { Instance } from "../workflows/instance.js";
import { messageOf } from "../workflows/payloads.js";

const UTF16_MARK = Buffer.from([0xff, 0xfe]);

/**
 * Replays the instances in a file that `outrigger workflow export` has written, and returns their
 * number. Import the workflows first. No step runs. Throws an `AssertionError` with the line and the
 * stored step if the code does not agree with a history.
 */
export async function replay(file: string | URL): Promise<number> {
  const content = await readFile(file);
  // PowerShell writes UTF-16.
  const encoding = content.subarray(0, UTF16_MARK.length).equals(UTF16_MARK) ? "utf-16le" : "utf-8";
  const lines = new TextDecoder(encoding)
    .decode(content)
    .split("\n")
    .filter((line) => line.trim());
  const histories = lines.flatMap((line) => (JSON.parse(line) as { turns?: TurnItem }).turns ?? []);
  if (histories.length === 0)
    throw new AssertionError({
      message: `${String(file)} has no instance of a workflow of this library`,
    });

  const workflows = byName("workflow", declared());
  for (const { instance: id, run, history } of histories) {
    const instance = new Instance(id, run, workflows);
    instance.tracesCalls = true;
    arm();
    try {
      await unguarded(() => instance.replay(history));
    } catch (error) {
      throw new AssertionError({ message: `${id} does not replay: ${messageOf(error)}` });
    } finally {
      disarm();
    }
    const { error } = instance.result("");
    if (error && instance.failure)
      throw new AssertionError({ message: `${id} throws ${error.type}: ${error.message}` });
  }
  return histories.length;
}

// Finds the file and line of the app's code in a stack trace.

import { dirname, sep } from "node:path";
import { pathToFileURL } from "node:url";

export const UNKNOWN_PLACE = "an unknown place";
const MAX_FRAMES = 60;
const FRAME = /^\s+at (?:async )?(?:.*? \()?(.+:\d+):\d+\)?$/;
const LIBRARY = dirname(__dirname) + sep;
const LIBRARY_URL = pathToFileURL(LIBRARY).href;

/** The `file:line` of each frame, the innermost first. The text has had source maps applied. */
export function framesOf(error: unknown): string[] {
  const { stack } = (error ?? {}) as { stack?: unknown };
  if (typeof stack !== "string") return [];
  return stack.split("\n").flatMap((line) => FRAME.exec(line)?.[1] ?? []);
}

/** The frames of the caller, without those that only await it. This is slow. */
export function currentFrames(): string[] {
  const limit = Error.stackTraceLimit;
  Error.stackTraceLimit = MAX_FRAMES;
  const { stack = "" } = new Error();
  Error.stackTraceLimit = limit;
  return framesOf({ stack: stack.replace(/\n\s+at async .*/g, "") });
}

export function isOwn(frame: string): boolean {
  return frame.startsWith(LIBRARY) || frame.startsWith(LIBRARY_URL);
}

export function isOfApp(frame: string): boolean {
  return !frame.startsWith("node:") && !frame.includes("node_modules") && !isOwn(frame);
}

/** The innermost code of the app, or else of any other package. */
export function placeIn(frames: string[]): string | undefined {
  return frames.find(isOfApp) ?? frames.find((one) => !one.startsWith("node:") && !isOwn(one));
}

// Node 20 neither shows a reviver the digits of a number, nor lets a replacer write them. So long
// integers pass through the built-in functions as strings, behind a marker that no input can guess.

import { randomUUID } from "node:crypto";
import { unguarded } from "./workflows/guard.js";

/** 2^53 has 16 digits. */
const MANY_DIGITS = /\d{16}/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const INTEGER = /^-?\d+$/;

/** Like `JSON.parse`, but an integer beyond `Number.MAX_SAFE_INTEGER` becomes a `bigint`. */
export function parseJson(text: string): unknown {
  // This also refuses invalid JSON, which the replacement below could make valid.
  const rounded: unknown = JSON.parse(text);
  if (!MANY_DIGITS.test(text)) return rounded;
  const marker = newMarker();
  const marked = text.replace(STRING_OR_NUMBER, (token) =>
    INTEGER.test(token) && !Number.isSafeInteger(Number(token)) ? `"${marker}${token}"` : token,
  );
  return JSON.parse(marked, (_name, value: unknown) =>
    typeof value === "string" && value.startsWith(marker)
      ? BigInt(value.slice(marker.length))
      : value,
  );
}

/**
 * Like `JSON.stringify`, but a `bigint` is written as a number, and `undefined` alone as `null`.
 * `NaN` and infinities throw, so that a failed calculation is not stored as `null`.
 */
export function stringifyJson(data: unknown): string {
  let marker: string | undefined;
  const text = JSON.stringify(data ?? null, (name, value: unknown) => {
    if (typeof value === "number" && !Number.isFinite(value)) {
      throw new TypeError(`${name || "the value"} is ${value}, which JSON cannot hold`);
    }
    return typeof value === "bigint" ? `${(marker ??= newMarker())}${value}` : value;
  });
  return marker ? text.replace(new RegExp(`"${marker}(-?\\d+)"`, "g"), "$1") : text;
}

/** Reads a body that others wrote: JSON, or else its text, or `undefined` if it is empty. */
export function jsonOrText(text: string): unknown {
  try {
    return parseJson(text);
  } catch {
    return text || undefined;
  }
}

/** It leaves no trace in a result, so the code of a workflow may get here. */
function newMarker(): string {
  return unguarded(() => randomUUID());
}

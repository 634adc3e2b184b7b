// JSON whose long integers keep all their digits.

/** 2^53 has 16 digits. */
const MANY_DIGITS = /\d{16}/;
const INTEGER = /^-?\d+$/;

/** The linter's TypeScript has no types for this. */
const { rawJSON } = JSON as JSON & { rawJSON: (text: string) => unknown };

/** Like `JSON.parse`, but an integer beyond `Number.MAX_SAFE_INTEGER` becomes a `bigint`. */
export function parseJson(text: string): unknown {
  // A reviver is slow.
  return MANY_DIGITS.test(text) ? JSON.parse(text, reviveInteger) : JSON.parse(text);
}

function reviveInteger(_name: string, value: unknown, context?: { source?: string }): unknown {
  if (typeof value !== "number" || Number.isSafeInteger(value)) return value;
  const source = context?.source ?? "";
  return INTEGER.test(source) ? BigInt(source) : value;
}

/**
 * Like `JSON.stringify`, but a `bigint` is written as a number, and `undefined` alone as `null`.
 * `NaN` and infinities throw, so that a failed calculation is not stored as `null`.
 */
export function stringifyJson(data: unknown): string {
  return JSON.stringify(data ?? null, (name, value: unknown) => {
    if (typeof value === "number" && !Number.isFinite(value)) {
      throw new TypeError(`${name || "the value"} is ${value}, which JSON cannot hold`);
    }
    return typeof value === "bigint" ? rawJSON(String(value)) : value;
  });
}

/** Reads a body that others wrote: JSON, or else its text, or `undefined` if it is empty. */
export function jsonOrText(text: string): unknown {
  try {
    return parseJson(text);
  } catch {
    return text || undefined;
  }
}

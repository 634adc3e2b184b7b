// Reads and writes JSON without rounding numbers that a double cannot hold, such as ids of 19 digits.

const raw = (JSON as { rawJSON?: (text: string) => unknown }).rawJSON;

/** Parses users' JSON. A number that would be written differently is kept as its text, which `JSON.stringify` writes back. */
export function parseExactly(text: string): unknown {
  return JSON.parse(text, (_, value, context?: { source?: string }) => {
    if (typeof value !== "number") return value;
    if (raw && context?.source) return String(value) === context.source ? value : raw(context.source);
    if (Math.abs(value) > Number.MAX_SAFE_INTEGER)
      throw new Error("This browser would round a number here. Use a newer one.");
    return value;
  });
}

/** Indents a text if it is JSON, and otherwise returns it as it is. */
export function indented(text: string): string {
  try {
    return JSON.stringify(parseExactly(text), null, 2);
  } catch {
    return text;
  }
}

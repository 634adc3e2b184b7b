// The time at the runtime. The clock of the browser's machine may differ.

/** The `Date` header has whole seconds, so a smaller difference says nothing. */
const TOLERANCE_MS = 2_000;
let offsetMs = 0;

export const now = () => Date.now() + offsetMs;

/** Sets the clock by the `Date` header of the response to a request that was sent at `sent`, by the browser's clock. */
export function setClock(date: string | null, sent: number) {
  const offset = Date.parse(date ?? "") + 500 - Date.now();
  if (Math.abs(offset - offsetMs) > TOLERANCE_MS + Date.now() - sent) offsetMs = offset;
}

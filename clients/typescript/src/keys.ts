// The keys that this library keeps among those of the app.

export const RECEIPT_PREFIX = "outrigger-receipt:";
export const GENERATION_PREFIX = "outrigger-generation:";

/** Whether a listing of `prefix` leaves the key out. It shows such keys only when asked for them. */
export function isHidden(key: string, prefix: string): boolean {
  return [RECEIPT_PREFIX, GENERATION_PREFIX].some(
    (own) => key.startsWith(own) && !prefix.startsWith(own),
  );
}

// The keys that this library keeps among those of the app.

export const RECEIPT_PREFIX = "outrigger-receipt:";

/** Whether a listing of `prefix` leaves the key out. It shows such keys only when asked for them. */
export function isHidden(key: string, prefix: string): boolean {
  return key.startsWith(RECEIPT_PREFIX) && !prefix.startsWith(RECEIPT_PREFIX);
}

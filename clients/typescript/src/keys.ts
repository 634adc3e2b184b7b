// The keys that this library keeps among those of the app.

export const RECEIPT_PREFIX = "outrigger-receipt:";
const INBOX_PREFIX = "inbox:";
/** Rebuilding a view in place deletes the keys below `inbox:`, and so resets the projection. */
export const PROGRESS_PREFIX = `${INBOX_PREFIX}projection:`;

/** Whether a listing of `prefix` leaves the key out. It shows such keys only when asked for them. */
export function isHidden(key: string, prefix: string): boolean {
  return (
    (key.startsWith(RECEIPT_PREFIX) && !prefix.startsWith(RECEIPT_PREFIX)) ||
    (key.startsWith(PROGRESS_PREFIX) && !prefix.startsWith(INBOX_PREFIX))
  );
}

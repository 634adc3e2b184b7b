export const MS_PER_SECOND = 1000;
/** Node fires a timer with a longer delay at once. */
export const MAX_TIMER_MS = 2 ** 31 - 1;

//! Size and count limits of configuration stores. Exceeding a limit is an error that names it and changes nothing.

/// Longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 512;
/// Largest value, in bytes, its metadata included.
pub const VALUE_BYTES_MAX: usize = 256 * 1024;
/// Most changes in one commit. With their history and the largest values they still fit a transaction.
pub const CHANGES_MAX: usize = 100;
/// Largest commit: the sum of its values and keys, in bytes. Each is stored twice, as the current value and as history.
pub const CHANGES_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Most keys that are named in one read, or by one follower.
pub const KEYS_MAX: usize = 1_000;
/// Most bytes of the values in one response.
pub const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How many versions of a key are kept, the current one included.
pub const HISTORY_MAX: u64 = 100;
/// Longest author of a change, and longest note, in bytes.
pub const NOTE_BYTES_MAX: usize = 1_024;
/// How long the list of changed keys is kept. A follower that reads later than that reads all keys again.
pub(crate) const CHANGES_KEPT: std::time::Duration = std::time::Duration::from_secs(10 * 60);

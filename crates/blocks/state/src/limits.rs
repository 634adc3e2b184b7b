//! The limits of one request. Exceeding one is an error that names it, and changes nothing.

/// Most changes of one request.
pub const OPERATIONS_MAX: usize = 10_000;
/// Most keys of one [`crate::Store::get_many`].
pub const KEYS_PER_READ_MAX: usize = 10_000;
/// Most bytes the values of one [`crate::Store::get_many`] may have together, unless there is only one.
pub const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

//! Conditions that travel inside an error's message, because the API or a released error type has no other place for them.
//!
//! The side that writes a message and the side that decides on it use the same constant, so the rest of the message can be
//! reworded freely. Other releases read them too: do not change them. A new condition gets an error type instead.

/// A call has failed because its app is unknown. The API has one error code for all failed calls.
pub const UNKNOWN_APP: &str = "no app named";
/// A store answers reads, and refuses writes.
pub const READ_ONLY_REPLICA: &str = "read-only replica";

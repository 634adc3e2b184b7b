//! The names of topics, groups and brokers: which are valid, and which groups are the runtime's own.

use crate::{error::IllegalName, limits::NAME_BYTES_MAX};

/// How the groups of `outrigger topic tail` begin. Such a group ends with its command.
pub const TAIL_GROUP: &str = "outrigger-tail-";

/// The last part, after `--`, of the group in which an app reads the replies to its sagas.
pub const REPLY_GROUP: &str = "saga-replies";

/// Rejects names that would make a bad key, log line or metric label.
pub(crate) fn check_name(what: &'static str, name: &str) -> Result<(), IllegalName> {
    if name.is_empty() {
        return Err(IllegalName::Empty { what });
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(IllegalName::TooLong { what, bytes: name.len() });
    }
    if name.chars().any(char::is_control) {
        return Err(IllegalName::Control { what, name: name.to_owned() });
    }
    Ok(())
}

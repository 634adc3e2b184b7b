//! Codes for conditions that have to travel inside an error's message, because a protocol or a released error type has only text.
//!
//! A decision reads the code, so the message can be reworded freely. Wherever an error can have a variant, it gets that instead.

use std::fmt;

/// What releases before 0.4 write, and look for, in place of [`Marker::UnknownApp`].
pub const UNKNOWN_APP: &str = "no app named";
/// The same for [`Marker::ReadOnly`].
pub const READ_ONLY_REPLICA: &str = "read-only replica";
/// The same for [`Marker::NoMajority`], at the start of a message.
pub const NO_MAJORITY: &str = "the cluster has no majority";
/// The same for [`Marker::Denied`].
pub const DENIED: &str = "does not let the user";
/// What release 0.4 writes in place of [`Marker::Throttled`].
const THROTTLED: &str = "is over its quota of";

/// A condition that a caller handles differently from other failures. It displays as its code.
///
/// ```
/// use outrigger_kernel::markers::Marker;
/// let message = format!("the server takes no writes {}", Marker::ReadOnly);
/// assert!(Marker::ReadOnly.is_in(&message));
/// assert!(!Marker::Denied.is_in(&message));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Marker {
    /// A call has failed because its app is unknown. The API has one error code for all failed calls.
    UnknownApp,
    /// A store answers reads, and refuses writes.
    ReadOnly,
    /// Most voters of a cluster do not respond.
    NoMajority,
    /// The user of a store lacks a permission. Waiting does not end that.
    Denied,
    /// The runtime is a standby, whose background work waits for the takeover. That is no fault.
    Standby,
    /// A namespace makes more commits than its quota allows.
    Throttled,
}

impl Marker {
    fn code(self) -> &'static str {
        match self {
            Self::UnknownApp => "[UNKNOWN_APP]",
            Self::ReadOnly => "[READ_ONLY]",
            Self::NoMajority => "[NO_MAJORITY]",
            Self::Throttled => "[THROTTLED]",
            Self::Denied => "[DENIED]",
            Self::Standby => "[STANDBY]",
        }
    }

    /// Whether `message` reports this condition.
    #[must_use]
    pub fn is_in(self, message: &str) -> bool {
        message.contains(self.code()) || self.is_in_released_form(message)
    }

    /// Nodes of releases before 0.4, and stores that were written against them, have no codes.
    fn is_in_released_form(self, message: &str) -> bool {
        match self {
            Self::UnknownApp => message.contains(UNKNOWN_APP),
            Self::ReadOnly => message.contains(READ_ONLY_REPLICA),
            Self::NoMajority => message.starts_with(NO_MAJORITY),
            Self::Throttled => message.contains(THROTTLED),
            Self::Denied => message.contains(DENIED),
            Self::Standby => false,
        }
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

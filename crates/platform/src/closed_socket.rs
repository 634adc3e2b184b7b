//! Tells the Unix socket of a process that has ended from one that is only busy.

use std::io;

/// Whether `error`, of an attempt to connect to a Unix socket, says that nobody listens there: the file is missing, or refuses. Other
/// errors, such as a lack of file descriptors, prove nothing.
///
/// Where [`FULL_BACKLOG_REFUSES`](crate::FULL_BACKLOG_REFUSES), a busy process can refuse too.
#[must_use]
pub fn has_no_listener(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
}

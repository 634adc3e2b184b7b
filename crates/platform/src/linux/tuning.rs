//! Options of memory and of TCP that only Linux has.

use socket2::SockRef;
use std::{io, time::Duration};

/// Turns off transparent huge pages for this process. They make an idle runtime several times as large.
pub fn avoid_huge_pages() {
    // A kernel that refuses only costs memory.
    let _ = nix::sys::prctl::set_thp_disable(true);
}

/// Closes a TCP connection once sent data has gone unacknowledged for `limit`, where the system can do that.
///
/// # Errors
/// If the socket does not take the option.
pub fn limit_unacknowledged_time(socket: &SockRef<'_>, limit: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(limit))
}

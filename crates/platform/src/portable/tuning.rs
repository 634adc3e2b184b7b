//! Options of memory and of TCP that only Linux has. They have no effect here.

use socket2::SockRef;
use std::{io, time::Duration};

/// Turns off transparent huge pages for this process, on a system that has them.
pub fn avoid_huge_pages() {}

/// Closes a TCP connection once sent data has gone unacknowledged for `limit`, where the system can do that. Here the
/// system's own retransmission timeout applies.
///
/// # Errors
/// None on this system.
pub fn limit_unacknowledged_time(_socket: &SockRef<'_>, _limit: Duration) -> io::Result<()> {
    Ok(())
}

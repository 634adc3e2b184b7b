//! Where sockets behave differently between systems.

use socket2::SockRef;
use std::{
    io,
    net::SocketAddr,
    os::{linux::net::SocketAddrExt, unix},
    time::Duration,
};

/// Whether a Unix socket with a full backlog refuses a connection, as the socket of a dead process does.
pub const FULL_BACKLOG_REFUSES: bool = false;

/// Whether `error` says that the receiver of a datagram has no room for it.
#[must_use]
pub fn is_full_queue(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

/// Call before binding `address` with `SO_REUSEADDR`, so that the socket takes no other program's connections.
///
/// # Errors
/// None on Linux, where `bind` itself fails.
pub fn ensure_port_is_unshared(_address: SocketAddr) -> io::Result<()> {
    Ok(())
}

/// Closes a TCP connection once sent data has gone unacknowledged for `limit`, where the system can do that.
///
/// # Errors
/// If the socket does not take the option.
pub fn limit_unacknowledged_time(socket: &SockRef<'_>, limit: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(limit))
}

/// Makes writes to a TCP socket wait while the kernel holds `bytes` that it has not sent yet, where the system can do that.
///
/// # Errors
/// If the connection has ended.
pub fn limit_unsent_bytes(socket: &socket2::Socket, bytes: u32) -> std::io::Result<()> {
    socket.set_tcp_notsent_lowat(bytes)
}

/// The address of the Unix socket `name` in the abstract namespace.
pub(crate) fn abstract_address(name: &str) -> io::Result<unix::net::SocketAddr> {
    unix::net::SocketAddr::from_abstract_name(name)
}

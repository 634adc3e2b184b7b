//! Where sockets behave differently between systems.

use nix::errno::Errno;
use socket2::SockRef;
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream},
    time::Duration,
};

/// A connection on this machine is accepted or refused at once.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Whether a Unix socket with a full backlog refuses a connection, as the socket of a dead process does.
pub const FULL_BACKLOG_REFUSES: bool = true;

/// Whether `error` says that the receiver of a datagram has no room for it.
#[must_use]
pub fn is_full_queue(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock || error.raw_os_error() == Some(Errno::ENOBUFS as i32)
}

/// Would give the address of a Unix socket in the abstract namespace, which this system does not have.
pub(crate) fn abstract_address(_name: &str) -> io::Result<std::os::unix::net::SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Call before binding `address` with `SO_REUSEADDR`, so that the socket takes no other program's connections. With that option,
/// macOS lets one socket have a port on all addresses and another have it on the loopback address.
///
/// # Errors
/// [`io::ErrorKind::AddrInUse`] if something accepts connections there.
pub fn ensure_port_is_unshared(address: SocketAddr) -> io::Result<()> {
    let reachable = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    let target = SocketAddr::new(reachable, address.port());
    if address.port() != 0 && TcpStream::connect_timeout(&target, CONNECT_TIMEOUT).is_ok() {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    Ok(())
}

/// Closes a TCP connection once sent data has gone unacknowledged for `limit`, where the system can do that. Here the
/// system's own retransmission timeout applies.
///
/// # Errors
/// None on this system.
pub fn limit_unacknowledged_time(_socket: &SockRef<'_>, _limit: Duration) -> io::Result<()> {
    Ok(())
}

/// Makes writes to a TCP socket wait while the kernel holds `bytes` that it has not sent yet, where the system can do that.
///
/// # Errors
/// If the connection has ended.
pub fn limit_unsent_bytes(_socket: &socket2::Socket, _bytes: u32) -> std::io::Result<()> {
    Ok(())
}

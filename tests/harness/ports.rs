//! Free ports on the loopback address.
//!
//! Taken from below the range that the kernel uses for outgoing connections, so that no client's own socket takes a
//! port between the moment it is found free and the moment a server binds it.

use std::sync::atomic::{AtomicU16, Ordering};
use tokio::net::TcpSocket;

const FIRST: u16 = 11_000;
const COUNT: u16 = 20_000;

static NEXT: AtomicU16 = AtomicU16::new(0);

/// A port that no process listens on and that this process has not handed out before.
///
/// # Panics
/// When every port of the range is taken.
#[must_use]
pub fn free() -> u16 {
    // Test processes that run side by side begin at different places.
    let offset = std::process::id() % u32::from(COUNT);
    for _ in 0..COUNT {
        let step = u32::from(NEXT.fetch_add(1, Ordering::Relaxed));
        let port = FIRST + u16::try_from((offset + step) % u32::from(COUNT)).unwrap_or(0);
        if try_bind(port).is_ok() {
            return port;
        }
    }
    panic!("no free port between {FIRST} and {}", FIRST + COUNT);
}

/// Binds without listening. A process that another thread is starting has a copy of the socket for a moment, and a copy that
/// listens would keep the port from the server that it is meant for.
fn try_bind(port: u16) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(([127, 0, 0, 1], port).into()).map(|()| socket)
}

#[cfg(all(test, target_os = "linux"))]
#[test]
fn a_lingering_probe_keeps_no_server_from_its_port() {
    let port = free();
    let _probe = try_bind(port).unwrap();
    let _server = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    assert!(try_bind(port).is_err());
}

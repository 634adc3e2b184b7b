//! Connections for bytes that are only passed on. They find their address as those of our own client do.

use super::host::Host;
use crate::discovery::DnsClient;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use std::{io, sync::Arc, time::Duration};
use tokio::net::TcpStream;

/// A host name or an IP address, and a port. The addresses of a name take turns, and those that have failed come last.
#[derive(Debug)]
pub struct TcpHost(Host);

impl TcpHost {
    pub(crate) fn new(name: &str, port: u16, dns: DnsClient) -> Self {
        Self(Host::for_relaying(name, port, dns))
    }

    /// Opens a connection with keep-alive, and without Nagle's algorithm.
    ///
    /// # Errors
    /// If the name has no address, or none accepts within `timeout`.
    pub fn connect<'a>(
        &'a self,
        timeout: Duration,
        world: &'a Arc<dyn World>,
    ) -> BoxFuture<'a, io::Result<TcpStream>> {
        Box::pin(async move {
            let deadline = Deadline::after(&**world, timeout);
            let opened = within(&**world, deadline, self.0.connect(None, timeout, world)).await;
            Ok(opened.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??.socket)
        })
    }
}

//! Connection establishment: name resolution, TCP or Unix socket, and TLS handshake.

use super::{
    ProxyRoute,
    host::{Host, Opened},
    stream::{CountedStream, Socket, Transport},
    tls::Security,
};
use crate::{CallError, Phase, header_value::header_value};
use futures_util::FutureExt;
use http::HeaderValue;
use outrigger_kernel::{Deadline, World, within};
use rustls::{ClientConfig, pki_types::ServerName};
use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

/// Where to connect to.
#[derive(Clone, Debug)]
pub(crate) enum Address {
    /// An app or a peer runtime.
    Host(Arc<Host>),
    /// A Unix socket.
    Socket(PathBuf),
    /// The Unix socket of a tunnel to another host, which confirms a connection once that host has accepted it.
    Tunnel(PathBuf),
    /// An external service, which must be addressed by its own name.
    External {
        host: Arc<Host>,
        /// The address of the host to connect to; with `None`, the first that answers.
        home: Option<SocketAddr>,
        /// The name that its certificate must have.
        server_name: String,
        authority: HeaderValue,
        /// With a proxy, `host` and `home` are the proxy's.
        proxy: Option<Arc<ProxyRoute>>,
    },
}

/// The HTTP version to use on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http1,
    Http2,
    /// HTTP/2 if the peer supports it, else HTTP/1.1; negotiated with ALPN.
    Negotiated,
}

/// Makes connections to one address.
#[derive(Debug)]
pub(crate) struct Connector {
    address: Address,
    name: String,
    protocol: Protocol,
    security: Security,
    tls: OnceLock<Option<Arc<ClientConfig>>>,
    timeout: Duration,
    /// The home address: the one among an external host's addresses that connections should go to.
    home: OnceLock<SocketAddr>,
}

/// A connection just made.
#[derive(Debug)]
pub(crate) struct Connected {
    pub(crate) io: CountedStream,
    pub(crate) http2: bool,
    /// Whether the connection went to another address of the host than the home address.
    pub(crate) is_other_address: bool,
}

impl Connector {
    pub(crate) fn new(
        address: Address,
        protocol: Protocol,
        security: Security,
        timeout: Duration,
    ) -> Self {
        let name = match &address {
            Address::Host(host) => host.to_string(),
            Address::Socket(path) => path.display().to_string(),
            Address::Tunnel(_) => "the relay to another host".to_owned(),
            Address::External { authority, host, server_name, proxy, .. } => {
                let name = String::from_utf8_lossy(authority.as_bytes()).into_owned();
                match proxy {
                    _ if host.name() == server_name => name,
                    Some(_) => format!("{name} through the proxy {host}"),
                    None => format!("{name} at {host}"),
                }
            }
        };

        let home = match &address {
            Address::External { home: Some(home), .. } => OnceLock::from(*home),
            _ => OnceLock::new(),
        };
        Self { address, name, protocol, security, tls: OnceLock::new(), timeout, home }
    }

    /// The external host, and its home address once that is known.
    pub(crate) fn home(&self) -> Option<(&Arc<Host>, Option<SocketAddr>)> {
        match &self.address {
            Address::External { host, .. } => Some((host, self.home.get().copied())),
            Address::Host(_) | Address::Socket(_) | Address::Tunnel(_) => None,
        }
    }

    /// The address as errors and logs show it.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn secure(&self) -> bool {
        !matches!(self.security, Security::Plain)
    }

    /// The value for `Host` or `:authority`.
    pub(crate) fn authority(&self) -> HeaderValue {
        match &self.address {
            Address::External { authority, .. } => authority.clone(),
            Address::Host(_) => {
                header_value(&*self.name).unwrap_or_else(|_| HeaderValue::from_static("localhost"))
            }
            Address::Socket(_) | Address::Tunnel(_) => HeaderValue::from_static("localhost"),
        }
    }

    /// Connects, with TLS if need be.
    pub(crate) async fn connect(&self, world: &Arc<dyn World>) -> Result<Connected, CallError> {
        let deadline = Deadline::after(&**world, self.timeout);
        let connected = within(&**world, deadline, async {
            let opened = self.transport(world).await.map_err(|source| self.refused(source))?;
            self.handshake(opened).await
        });
        connected.await.unwrap_or_else(|_| {
            Err(CallError::Timeout { target: self.name.clone(), waiting_for: Phase::Connection })
        })
    }

    /// Connects and closes the connection, to see whether something listens.
    pub(crate) async fn probe(&self, world: &Arc<dyn World>) -> io::Result<()> {
        let deadline = Deadline::after(&**world, self.timeout);
        let probed = within(&**world, deadline, self.transport(world)).await;
        probed.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?.map(drop)
    }

    pub(super) fn refused(&self, source: io::Error) -> CallError {
        CallError::Connect { target: self.name.clone(), source }
    }

    /// The proxy, if it forwards each request instead of opening a tunnel.
    pub(super) fn forwarding_proxy(&self) -> Option<&ProxyRoute> {
        match &self.address {
            Address::External { proxy, .. }
                if self.protocol == Protocol::Http1 && !self.secure() =>
            {
                proxy.as_deref()
            }
            _ => None,
        }
    }

    /// Like [`Self::socket`], and through the proxy if there is one.
    pub(super) async fn transport(&self, world: &Arc<dyn World>) -> io::Result<Opened<Transport>> {
        let Address::External { proxy: Some(route), .. } = &self.address else {
            let Opened { socket, is_other_address } = self.socket(world).await?;
            return Ok(Opened { socket: Either::Left(socket), is_other_address });
        };
        // Without a usable proxy, nothing is connected to.
        route.proxy()?;
        let Opened { socket, is_other_address } = self.socket(world).await?;
        let mut transport = Box::pin(route.open(socket)).await?;
        if self.forwarding_proxy().is_none() {
            route.tunnel(&mut transport).await?;
        }
        Ok(Opened { socket: transport, is_other_address })
    }

    /// Opens the socket.
    async fn socket(&self, world: &Arc<dyn World>) -> io::Result<Opened<Socket>> {
        let local = |socket| Opened { socket: Either::Right(socket), is_other_address: false };
        let (host, home) = match &self.address {
            Address::Socket(path) => {
                return Ok(local(UnixStream::connect(path).await?));
            }
            Address::Tunnel(path) => return Ok(local(tunnel(path).await?)),
            Address::Host(host) => (host, None),
            Address::External { host, .. } => (host, Some(&self.home)),
        };
        let Opened { socket, is_other_address } = host.connect(home, self.timeout, world).await?;
        Ok(Opened { socket: Either::Left(socket), is_other_address })
    }

    /// Performs the TLS handshake, if TLS is used.
    async fn handshake(&self, opened: Opened<Transport>) -> Result<Connected, CallError> {
        let Opened { socket, is_other_address } = opened;
        let failed = |reason: String| CallError::Tls { target: self.name.clone(), reason };
        let Some(config) = self.tls_config().map_err(|error| failed(error.to_string()))? else {
            let http2 = self.protocol == Protocol::Http2;
            return Ok(Connected { io: CountedStream::plain(socket), http2, is_other_address });
        };

        let host = match &self.address {
            Address::Host(host) => host.name(),
            Address::External { server_name, .. } => server_name,
            Address::Socket(_) | Address::Tunnel(_) => "localhost",
        };
        let peer = self.security.peer();
        let name = match peer {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned())
                .map_err(|_| failed(format!("{host:?} is not a name a certificate can have")))?,
        };
        let stream = TlsConnector::from(config).connect(name, socket).await;
        let mut stream = stream.map_err(|error| failed(error.to_string()))?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        if let Some(reason) = self.security.distrusted(chain).and_then(FutureExt::now_or_never) {
            return Err(failed(reason));
        }

        // An external service may speak HTTP/1.1, in which the server never sends first.
        if peer.is_some() && !matches!(self.address, Address::External { .. }) {
            // The client's handshake completes before the peer has verified the client certificate. Wait for the peer's
            // first bytes, so that a rejection fails the call before any of the request is sent.
            let received = stream.fill_buf().await.map(|bytes| !bytes.is_empty());
            match received {
                Ok(true) => {}
                Ok(false) => return Err(failed("it closed the connection before sending anything: it does not trust our certificate, or has too many connections".into())),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(failed("it closed the connection before sending anything: it is stopping, or this host's token is revoked or has expired".into())),
                Err(error) => return Err(failed(error.to_string())),
            }
        }

        let negotiated_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        let http2 = match self.protocol {
            Protocol::Http1 => false,
            Protocol::Http2 => true,
            Protocol::Negotiated => negotiated_http2,
        };
        Ok(Connected {
            io: CountedStream::tls(stream, self.security.clone()),
            http2,
            is_other_address,
        })
    }

    fn tls_config(&self) -> Result<Option<Arc<ClientConfig>>, super::tls_setup::BadTls> {
        if let Some(config) = self.tls.get() {
            return Ok(config.clone());
        }
        let protocols: &[&[u8]] = match self.protocol {
            Protocol::Http1 => &[b"http/1.1"],
            Protocol::Http2 => &[b"h2"],
            Protocol::Negotiated => &[b"h2", b"http/1.1"],
        };
        let config = self.security.config(protocols)?;
        Ok(self.tls.get_or_init(|| config).clone())
    }
}

/// The byte with which a connection to a tunnel begins, and which that sends back once it is through.
pub(crate) const TUNNEL_CONFIRM: u8 = 0;

/// Connects to the tunnel at `path`, and waits for its confirmation.
async fn tunnel(path: &Path) -> io::Result<UnixStream> {
    let mut socket = UnixStream::connect(path).await?;
    socket.write_u8(TUNNEL_CONFIRM).await?;
    let unreached = |_| io::Error::other("the store's host is away, or does not reach the runtime");
    socket.read_u8().await.map_err(unreached)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::{Address, Connector, Host, Protocol, Security};
    use crate::{AddressScope, CallError};
    use http::HeaderValue;
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::{sync::Arc, time::Duration};

    #[tokio::test]
    async fn an_address_outside_the_scope_is_not_connected_to() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let address = Address::External {
            host: Host::new("localhost", port, AddressScope::Public, None),
            home: None,
            server_name: "localhost".to_owned(),
            authority: HeaderValue::from_static("localhost"),
            proxy: None,
        };

        let timeout = Duration::from_secs(5);
        let connector = Connector::new(address, Protocol::Http1, Security::Plain, timeout);
        let world: Arc<dyn World> = SimWorld::new(1);
        let refused = connector.connect(&world).await.unwrap_err();
        assert!(matches!(refused, CallError::Connect { .. }), "{refused}");
        assert!(refused.to_string().contains("public internet"), "{refused}");
    }
}

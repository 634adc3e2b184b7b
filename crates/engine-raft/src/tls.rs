//! Connections between nodes: TLS 1.3, where both sides prove that they know the cluster's secret ([`Credentials`]).
//!
//! A connection carries one request at a time: a length of 4 bytes, little endian, and that many bytes; the answer is framed
//! alike.

mod credentials;
pub mod enrolment;
mod renewable;

pub use credentials::{Credentials, HostKey, RUNTIME_NAME, SERVER_NAME, derive, is_node};
pub use renewable::Renewable;

use crate::{Transport, messages::Rejection, pieces::MESSAGE_BYTES_MAX};
use futures_util::FutureExt;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig, pki_types::ServerName};
use std::{
    collections::HashMap,
    io::{self, IoSlice},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, lookup_host},
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The name of the protocol between nodes in TLS (ALPN).
pub const PROTOCOL: &[u8] = b"outrigger-raft/1";
/// Timeout for connecting, including the TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of idle connections to one node.
const IDLE_MAX: usize = 16;
/// How long an exchange continues after its caller has cancelled it.
const LINGER: Duration = Duration::from_secs(1);

/// The settings for both ends of a connection between holders of `secret`, which speak [`PROTOCOL`].
///
/// # Errors
/// When the system has no random numbers.
pub fn configs(secret: &str) -> io::Result<(ClientConfig, ServerConfig)> {
    Credentials::Secret { current: secret.to_owned(), previous: None }.for_nodes()
}

/// Serves the requests of a connection until it ends.
///
/// # Errors
/// The error that ended the connection.
pub async fn serve<F: Future<Output = Vec<u8>>>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    handler: impl Fn(Vec<u8>) -> F,
) -> io::Result<()> {
    loop {
        let reply = handler(read(&mut stream).await?).await;
        write(&mut stream, &reply).await?;
    }
}

async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32_le().await? as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("a message exceeds the size limit"));
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?.to_le_bytes();
    let mut parts = &mut [IoSlice::new(&length), IoSlice::new(message)][..];
    while !parts.is_empty() {
        match stream.write_vectored(parts).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut parts, written),
        }
    }
    stream.flush().await
}

type Connection = Box<TlsStream<TcpStream>>;

/// Finds the addresses of a node's `host:port`.
pub type Resolve = for<'a> fn(&'a str, &'a dyn World) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;

/// A [`Transport`] over a pool of connections.
#[derive(Clone)]
pub struct Client {
    resolve: Resolve,
    connector: TlsConnector,
    idle: Arc<Mutex<HashMap<String, Vec<Connection>>>>,
    world: Arc<dyn World>,
}

impl Client {
    /// A client with the settings of [`configs`].
    #[must_use]
    pub fn new(config: ClientConfig, world: Arc<dyn World>) -> Self {
        let resolve: Resolve =
            |address, _| Box::pin(async move { Ok(lookup_host(address).await?.collect()) });
        Self { resolve, connector: Arc::new(config).into(), idle: Arc::default(), world }
    }

    /// This client with another resolver than the system's.
    #[must_use]
    pub fn resolving_with(self, resolve: Resolve) -> Self {
        Self { resolve, ..self }
    }

    fn keep(&self, address: &str, connection: Connection) {
        let mut idle = self.idle.lock();
        let idle = idle.entry(address.to_owned()).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
    }

    fn reuse(&self, address: &str) -> Option<Connection> {
        loop {
            let mut connection = self.idle.lock().get_mut(address)?.pop()?;
            // An idle connection is readable only if it was closed.
            if connection.read_u8().now_or_never().is_none() {
                return Some(connection);
            }
        }
    }

    async fn exchange(self, address: String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut connection = match self.reuse(&address) {
            Some(connection) => connection,
            None => {
                let until = Deadline::after(&*self.world, HANDSHAKE_TIMEOUT);
                let connected =
                    within(&*self.world, until, Box::pin(self.handshake(&address))).await;
                let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
                connected.map_err(|error| io::Error::new(io::ErrorKind::NotConnected, error))?
            }
        };

        // The request may have arrived, so these errors must not keep the kind `NotConnected`.
        write(&mut connection, &request).await.map_err(io::Error::other)?;
        let reply = read(&mut connection).await.map_err(io::Error::other)?;
        self.keep(&address, connection);
        Ok(reply)
    }

    async fn handshake(&self, address: &str) -> io::Result<Connection> {
        let addresses = (self.resolve)(address, &*self.world).await?;
        let stream = TcpStream::connect(&*addresses).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
        self.connector.connect(name, stream).await.map(Box::new).map_err(|error| {
            match error.kind() {
                io::ErrorKind::InvalidData => io::Error::other(Rejection::OtherSecret(error)),
                _ => error,
            }
        })
    }
}

impl Transport for Client {
    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Vec<u8>,
    ) -> BoxFuture<'a, io::Result<Vec<u8>>> {
        Box::pin(async move {
            let mut call = Call { world: &self.world, exchange: None };
            let reply = call
                .exchange
                .insert(self.clone().exchange(address.to_owned(), request).boxed())
                .await;
            call.exchange = None;
            reply
        })
    }
}

/// Keeps a cancelled exchange running for a while, so that its connection can be reused. Otherwise every late heartbeat
/// would cost an already overloaded node a handshake.
struct Call<'a> {
    world: &'a Arc<dyn World>,
    exchange: Option<BoxFuture<'static, io::Result<Vec<u8>>>>,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let Some(exchange) = self.exchange.take() else { return };
        let world = Arc::clone(self.world);
        let rest =
            async move { drop(within(&*world, Deadline::after(&*world, LINGER), exchange).await) };
        drop(self.world.spawn("late answer of a node", Box::pin(rest)));
    }
}

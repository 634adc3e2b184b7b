//! Connections between nodes: TLS 1.3, where both sides prove that they know the cluster's secret.
//!
//! The key of a root certificate is derived from the secret, and each process signs a fresh key of its own with it. So trust
//! needs neither the store nor a right clock. A connection carries one request at a time: a length of 4 bytes, little endian,
//! and that many bytes; the answer is framed alike.

use crate::Transport;
use aws_lc_rs::{hmac, signature::Ed25519KeyPair};
use futures_util::FutureExt;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_keyspace::limits::TRANSACTION_BYTES_MAX;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    pki_types::{PrivatePkcs8KeyDer, ServerName},
    server::WebPkiClientVerifier,
    version::TLS13,
};
use std::{
    collections::HashMap,
    error::Error,
    io::{self, IoSlice},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The name of the protocol between nodes in TLS (ALPN).
pub const PROTOCOL: &[u8] = b"outrigger-raft/1";
/// The name in every certificate.
pub const SERVER_NAME: &str = "cluster.outrigger.internal";
/// Timeout for connecting, including the TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Fits the largest transaction after a full batch.
const MESSAGE_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + (16 << 20);
/// Maximum number of idle connections to one node.
const IDLE_MAX: usize = 16;
/// How long an exchange continues after its caller has cancelled it.
const LINGER: Duration = Duration::from_secs(1);

/// Derives 32 bytes from `secret`, different for each `purpose`.
#[must_use]
pub fn derive(secret: &str, purpose: &str) -> [u8; 32] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), purpose.as_bytes());
    std::array::from_fn(|at| tag.as_ref()[at])
}

/// The settings for both ends of a connection, which speak [`PROTOCOL`].
///
/// # Errors
/// When the system has no random numbers.
pub fn configs(secret: &str) -> io::Result<(ClientConfig, ServerConfig)> {
    make_configs(secret).map_err(io::Error::other)
}

fn make_configs(
    secret: &str,
) -> Result<(ClientConfig, ServerConfig), Box<dyn Error + Send + Sync>> {
    let root_key = Ed25519KeyPair::from_seed_unchecked(&derive(secret, "outrigger cluster root"))?;
    let root_key = KeyPair::try_from(root_key.to_pkcs8v1()?.as_ref())?;
    let mut root = CertificateParams::default();
    root.distinguished_name.push(DnType::CommonName, "Outrigger cluster");
    root.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let mut roots = RootCertStore::empty();
    roots.add(root.self_signed(&root_key)?.into())?;
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    let mut own = CertificateParams::new([SERVER_NAME.to_owned()])?;
    own.not_before = rcgen::date_time_ymd(1970, 1, 1);
    let chain = vec![own.signed_by(&key, &Issuer::new(root, root_key))?.der().clone()];
    let key = || PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let (roots, provider) =
        (Arc::new(roots), Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let mut client = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots.clone())
        .with_client_auth_cert(chain.clone(), key())?;
    let mut server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(
            WebPkiClientVerifier::builder_with_provider(roots, provider).build()?,
        )
        .with_single_cert(chain, key())?;
    client.alpn_protocols = vec![PROTOCOL.to_vec()];
    server.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok((client, server))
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

/// A [`Transport`] over a pool of connections.
#[derive(Clone)]
pub struct Client {
    connector: TlsConnector,
    idle: Arc<Mutex<HashMap<String, Vec<Connection>>>>,
    world: Arc<dyn World>,
}

impl Client {
    /// A client with the settings of [`configs`].
    #[must_use]
    pub fn new(config: ClientConfig, world: Arc<dyn World>) -> Self {
        Self { connector: Arc::new(config).into(), idle: Arc::default(), world }
    }

    fn idle(&self) -> MutexGuard<'_, HashMap<String, Vec<Connection>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn keep(&self, address: &str, connection: Connection) {
        let mut idle = self.idle();
        let idle = idle.entry(address.to_owned()).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
    }

    fn reuse(&self, address: &str) -> Option<Connection> {
        loop {
            let mut connection = self.idle().get_mut(address)?.pop()?;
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
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
        self.connector.connect(name, stream).await.map(Box::new).map_err(|error| {
            match error.kind() {
                io::ErrorKind::InvalidData => io::Error::other(format!(
                    "it has another cluster secret, or is not a cluster node ({error})"
                )),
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

//! Requests to the controller whose bodies are JSON lines.

use super::SILENCE_MAX;
use bytes::Bytes;
use http::{
    Request, StatusCode,
    header::{AUTHORIZATION, HOST},
};
use http_body_util::{BodyExt, Limited, channel::Channel};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use outrigger_kernel::{BoxFuture, Deadline, Elapsed, World, within};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use serde::de::DeserializeOwned;
use std::{io, sync::Arc, time::Duration};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Short, since a Service keeps leading to the replica of a dead machine for a while.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// Long, since all sidecars come at once after a restart of the controller.
const RESPONSE_WITHIN: Duration = Duration::from_secs(30);
/// The longest line of the controller.
const FRAME_BYTES_MAX: usize = 16 << 20;
const REFUSAL_BYTES_MAX: usize = 4096;

/// The open body of a request.
pub type Upstream = http_body_util::channel::Sender<Bytes>;

/// Why a connection could not be made, or has ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The network or TLS has failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The connection has broken.
    #[error("{0}")]
    Http(#[from] hyper::Error),
    /// There is no certificate to trust.
    #[error("the root certificate is missing, or is not in PEM format")]
    NoRoot,
    /// The controller has refused the request, with this explanation.
    #[error("{0}: {1}")]
    Refused(StatusCode, String),
    /// Not even a heartbeat has arrived in time.
    #[error("the other side does not respond")]
    Silent,
    /// The other side has ended its body.
    #[error("the other side has closed the connection")]
    Ended,
    /// A line is longer than this limit.
    #[error("a message is longer than {0} bytes")]
    TooLong(usize),
    /// A set is larger than this limit.
    #[error("there are more than {0} resources for one app")]
    TooManyResources(usize),
    /// A line breaks the protocol. It may hold secrets, so it is not quoted.
    #[error("a message is malformed")]
    Malformed,
}

impl From<Elapsed> for FeedError {
    fn from(_: Elapsed) -> Self {
        Self::Silent
    }
}

/// Connects to the controller. Each request has a connection of its own.
#[derive(Clone)]
pub struct Client {
    tls: TlsConnector,
    name: ServerName<'static>,
    world: Arc<dyn World>,
}

impl Client {
    /// A client of servers that have a certificate for `name` from one of `roots`, which are in PEM format.
    ///
    /// # Errors
    /// If one of the two is malformed.
    pub fn new(name: &str, roots: &str, world: Arc<dyn World>) -> Result<Self, FeedError> {
        let mut trusted = RootCertStore::empty();
        trusted.add_parsable_certificates(
            CertificateDer::pem_slice_iter(roots.as_bytes()).map_while(Result::ok),
        );
        if trusted.is_empty() {
            return Err(FeedError::NoRoot);
        }

        let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(trusted)
            .with_no_client_auth();
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        Ok(Self { tls: TlsConnector::from(Arc::new(config)), name, world })
    }

    /// Sends a request for `path` whose body begins with `first`, and returns both bodies. `address` is a host and a port.
    pub fn open<'a>(
        &'a self,
        address: (&'a str, u16),
        path: &'a str,
        token: &'a str,
        first: Bytes,
    ) -> BoxFuture<'a, Result<(Upstream, Lines), FeedError>> {
        Box::pin(async move {
            let world = &*self.world;
            let (mut upstream, body) = Channel::<Bytes>::new(1);
            upstream.send_data(first).await.map_err(|_| FeedError::Ended)?;

            let request = Request::post(path)
                .header(HOST, &*self.name.to_str())
                .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
                .body(body)
                .map_err(io::Error::other)?;
            let addresses = Vec::from_iter(tokio::net::lookup_host(address).await?);
            let connecting = TcpStream::connect(&addresses[..]);
            let socket =
                within(world, Deadline::after(world, CONNECT_WITHIN), connecting).await??;
            socket.set_nodelay(true)?;

            let sending = Box::pin(self.send(socket, request));
            let lines = within(world, Deadline::after(world, RESPONSE_WITHIN), sending).await??;
            Ok((upstream, lines))
        })
    }

    async fn send(
        &self,
        socket: TcpStream,
        request: Request<Channel<Bytes>>,
    ) -> Result<Lines, FeedError> {
        let stream = self.tls.connect(self.name.clone(), socket).await?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let closed = CancellationToken::new();
        let guard = closed.clone().drop_guard();
        let driving = async move { drop(closed.run_until_cancelled(connection).await) };
        drop(self.world.spawn("connection to the controller", Box::pin(driving)));

        let response = sender.send_request(request).await?;
        let status = response.status();
        if status != StatusCode::OK {
            let body = Limited::new(response.into_body(), REFUSAL_BYTES_MAX).collect().await;
            let text = body.map(|collected| collected.to_bytes()).unwrap_or_default();
            return Err(FeedError::Refused(
                status,
                String::from_utf8_lossy(&text).trim().to_owned(),
            ));
        }
        Ok(Lines { _connection: Some(guard), ..Lines::new(response.into_body()) })
    }
}

/// Reads the messages of a body.
pub struct Lines {
    body: Incoming,
    /// What has arrived after the last line.
    unread: Bytes,
    _connection: Option<DropGuard>,
}

impl Lines {
    /// A reader of `body`.
    #[must_use]
    pub fn new(body: Incoming) -> Self {
        Self { body, unread: Bytes::new(), _connection: None }
    }

    /// The next message of the controller.
    ///
    /// # Errors
    /// If the connection has ended or is silent, or the message is malformed.
    pub async fn read<T: DeserializeOwned>(&mut self, world: &dyn World) -> Result<T, FeedError> {
        self.read_up_to(FRAME_BYTES_MAX, world).await
    }

    /// The next message. If this is cancelled, the reader is of no further use.
    ///
    /// # Errors
    /// As [`Lines::read`], and if the message is longer than `bytes_max`.
    pub async fn read_up_to<T: DeserializeOwned>(
        &mut self,
        bytes_max: usize,
        world: &dyn World,
    ) -> Result<T, FeedError> {
        let mut line = Vec::new();
        loop {
            if self.unread.is_empty() {
                let frame =
                    within(world, Deadline::after(world, SILENCE_MAX), self.body.frame()).await?;
                self.unread = frame.ok_or(FeedError::Ended)??.into_data().unwrap_or_default();
            }

            let end = self.unread.iter().position(|byte| *byte == b'\n');
            let length = end.map_or(self.unread.len(), |end| end + 1);
            if line.len() + length > bytes_max {
                return Err(FeedError::TooLong(bytes_max));
            }
            line.extend_from_slice(&self.unread.split_to(length));
            if line == super::HEARTBEAT {
                line.clear();
            } else if end.is_some() {
                return serde_json::from_slice(&line).map_err(|_| FeedError::Malformed);
            }
        }
    }
}

//! The mutual TLS listener for runtimes on other hosts: HTTP/2 over TLS 1.3.
//!
//! ```text
//!   accept --> server name (SNI) --> which app's certificate to show --> handshake --> the caller, by its certificate
//!                   `-- the authority's name --> requests for certificates
//! ```
//!
//! The caller's identity comes from its certificate alone; headers that claim another are ignored. A connection serves only
//! the app whose certificate it was made with, and closes gracefully when the caller's certificate expires. It is cut
//! at once when the caller's root is retired, or its host credential is revoked or expires.
//!
//! Unauthenticated clients are limited separately: handshakes have their own concurrency limit and timeout, so that
//! clients that never finish one take no capacity from authenticated ones.

use super::{
    Listener, Server, ShutdownSignal, Socket, authenticated,
    connection::{Limits, builder, connection},
    quota::Quota,
};
use bytes::Bytes;
use futures_util::FutureExt;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::server::graceful::GracefulConnection;
use outrigger_calls::{Body, Caller, PeerIdentity, Relay, body, header_value};
use outrigger_identity::{
    Authority, AuthorityError, ENROL_PATH, EnrolAnswer, EnrolRequest, HostCredential, Identity,
    MESSAGE_BYTES_MAX, Refused, Revocations, STORE, Workload, peer,
};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, whole_millis, within};
use prost::Message;
use rustls::{ServerConfig, pki_types::CertificateDer, server::Acceptor};
use std::{
    fmt, io,
    net::IpAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::Semaphore;
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};
use tokio_util::{either::Either, sync::CancellationToken};

/// The limits for authenticated hosts.
const LIMITS: Limits = Limits {
    header_bytes: 64 * 1024,
    streams: 1_024,
    connections: 1_024,
    unread: Duration::from_secs(10 * 60),
    keep_alive: super::connection::HOST_KEEP_ALIVE,
};
/// The limits for hosts that request a certificate: low, since they may be unauthenticated.
const ENROL_LIMITS: Limits =
    Limits { streams: 4, connections: 64, header_bytes: 16 * 1024, ..LIMITS };
/// The maximum number of certificate requests handled concurrently.
const REQUESTS_MAX: usize = 16;
/// The maximum number of connections of one remote app, over all its instances.
const CONNECTIONS_PER_APP_MAX: usize = 256;
/// The maximum number of concurrent handshakes: in total, and from one address.
pub(super) const HANDSHAKES_MAX: usize = 256;
const HANDSHAKES_PER_ADDRESS_MAX: usize = 64;
/// The timeout of a handshake.
pub(super) const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);
/// How long a request for a certificate may take to arrive.
const ENROL_REQUEST_MAX: Duration = Duration::from_secs(10);
/// The lifetime of a connection for certificate requests.
const ENROL_CONNECTION_MAX: Duration = Duration::from_secs(30);
/// The maximum lifetime of a connection, after which the caller authenticates again on a new one.
const REAUTHENTICATE_AFTER: Duration = Duration::from_secs(60 * 60);
/// How long calls may continue on a connection after its graceful shutdown has begun.
const LINGER: Duration = Duration::from_secs(60 * 60);
/// The lifetime of a connection that only tells a host why it is refused.
pub const REFUSAL_CONNECTION_MAX: Duration = Duration::from_secs(2);
/// The header of a 403 that tells a host why it is refused.
pub const REFUSAL_HEADER: &str = "outrigger-refusal";
/// The minimum interval between warnings about refused callers.
const LOG_EVERY: Duration = Duration::from_secs(1);

/// Answers the requests of a runtime that uses the store of this host.
#[derive(Clone)]
pub struct StoreRequests(Arc<StoreHandler>);

type StoreHandler = dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send + Sync;

impl StoreRequests {
    /// Serves the requests with `handler`. Each has the `Option<HostCredential>` of its sender as an extension.
    pub fn new(
        handler: impl Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self(Arc::new(handler))
    }
}

impl fmt::Debug for StoreRequests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoreRequests")
    }
}

/// Knows which app or authority a server name (SNI) stands for.
pub trait SniResolver: fmt::Debug + Send + Sync + 'static {
    /// The target of `name`; `None` if the name is unknown.
    fn resolve(&self, name: &str) -> BoxFuture<'_, Option<SniTarget>>;
}

/// What a server name stands for.
#[derive(Debug)]
pub enum SniTarget {
    /// An app of this process.
    App {
        /// The TLS configuration of that app, which requires a client certificate.
        tls: Arc<ServerConfig>,
        /// Its certificate, and the roots that it trusts.
        workload: Arc<Workload>,
        /// Its namespace.
        namespace: String,
        /// Its id.
        app_id: String,
        /// How long a caller's certificate is accepted after it expires, to allow for clock skew.
        skew: Duration,
    },
    /// The authority of the trust domain.
    Authority {
        /// The TLS configuration of the authority.
        tls: Arc<ServerConfig>,
        /// The authority.
        authority: Authority,
    },
    /// The store of this host, for runtimes that show a certificate for it ([`STORE`]).
    Store {
        /// The TLS configuration of the store, which requires a client certificate.
        tls: Arc<ServerConfig>,
        /// Its certificate, and the roots that it trusts.
        workload: Arc<Workload>,
        /// The hosts that are no longer admitted.
        revocations: Arc<Revocations>,
        /// The handler for store requests.
        requests: StoreRequests,
    },
}

/// The service that a connection is for, and its caller.
enum Purpose {
    App(PeerIdentity),
    Authority(Authority, Option<Vec<CertificateDer<'static>>>),
    Store(StoreRequests, Option<HostCredential>),
    Refusal(Refused),
}

/// Serves calls from other hosts to the apps of this process until `stop`, then drains for at most `drain`.
pub async fn serve_hosts(
    resolver: Arc<dyn SniResolver>,
    relay: Arc<Relay>,
    world: Arc<dyn World>,
    listener: Listener,
    stop: CancellationToken,
    drain: Duration,
) {
    let server = Server::new(Arc::clone(&world), drain, LIMITS);
    let hosts = Arc::new(HostServer {
        resolver,
        relay,
        connections: Arc::clone(&server.permits),
        enrolling: Arc::new(Semaphore::new(ENROL_LIMITS.connections)),
        requests: Semaphore::new(REQUESTS_MAX),
        addresses: Quota::new(HANDSHAKES_PER_ADDRESS_MAX),
        apps: Quota::new(CONNECTIONS_PER_APP_MAX),
        shutdown: Arc::clone(&server.shutdown),
        logged: AtomicU64::new(0),
        world,
    });

    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let serve = |socket, handshake| {
        let hosts = Arc::clone(&hosts);
        async move {
            let accepted = hosts.accept(socket).await;
            drop(handshake);
            if let Some(accepted) = accepted {
                hosts.serve(accepted).await;
            }
        }
    };
    server.accept(listener, stop, handshakes, "host connection", serve).await;
}

/// The state that all connections share.
struct HostServer {
    resolver: Arc<dyn SniResolver>,
    relay: Arc<Relay>,
    /// The connection limits for callers with a certificate, and for those that request one.
    connections: Arc<Semaphore>,
    enrolling: Arc<Semaphore>,
    requests: Semaphore,
    addresses: Arc<Quota<IpAddr>>,
    apps: Arc<Quota<Identity>>,
    shutdown: Arc<ShutdownSignal>,
    /// When a refusal was last logged as a warning, in milliseconds of the monotonic clock.
    logged: AtomicU64,
    world: Arc<dyn World>,
}

type Secured = TlsStream<Socket>;

/// A connection whose handshake has succeeded.
struct Accepted {
    stream: Secured,
    purpose: Purpose,
    peer_identity: Option<Identity>,
    /// The connection's lifetime.
    lifetime: Duration,
    /// Ends when the caller is no longer trusted.
    refused: BoxFuture<'static, Refused>,
}

/// Why the connection of another host is rejected. It is logged, and the caller is not told.
#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error("it took too long")]
    TimedOut,
    #[error(transparent)]
    Tls(#[from] io::Error),
    #[error("{0} ({code})", code = .0.code())]
    UnknownName(Refused),
    #[error("it does not speak HTTP/2")]
    NoHttp2,
    #[error(transparent)]
    Certificate(Refused),
    #[error("no certificate was shown")]
    NoCertificate,
    #[error("its certificate is not valid for access to the store")]
    NotForStore,
    #[error("its certificate is only valid for access to a store")]
    OnlyForStore,
}

impl HostServer {
    /// Performs the handshake within its limits; `None` if the caller is refused.
    async fn accept(&self, socket: Socket) -> Option<Accepted> {
        let address = match &socket {
            Either::Left(stream) => stream.peer_addr().ok().map(|address| address.ip()),
            Either::Right(_) => None,
        };
        let share = address.map(|address| self.addresses.take(address));
        if share.as_ref().is_some_and(Option::is_none) {
            self.log("there are too many handshakes with one address");
            return None;
        }

        let deadline = Deadline::after(&*self.world, HANDSHAKE_WITHIN);
        let handshake = pin!(self.handshake(socket));
        let accepted = tokio::select! {
            biased;
            () = self.shutdown.drain.cancelled() => return None,
            accepted = within(&*self.world, deadline, handshake) => accepted,
        };
        match accepted.unwrap_or(Err(HandshakeError::TimedOut)) {
            Ok(accepted) => Some(accepted),
            Err(error) => {
                self.log(&error.to_string());
                None
            }
        }
    }

    async fn handshake(&self, socket: Socket) -> Result<Accepted, HandshakeError> {
        let started = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let name = started.client_hello().server_name().unwrap_or_default().to_owned();
        let target = self.resolver.resolve(&name).await;
        let target = target.ok_or_else(|| {
            HandshakeError::UnknownName(Refused::NoSuchName(name.chars().take(80).collect()))
        })?;
        let tls = match &target {
            SniTarget::App { tls, .. }
            | SniTarget::Authority { tls, .. }
            | SniTarget::Store { tls, .. } => Arc::clone(tls),
        };
        let stream = started.into_stream(tls).await?;
        if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return Err(HandshakeError::NoHttp2);
        }
        self.admit(stream, target)
    }

    /// Decides what the caller of an established connection is served, and for how long.
    fn admit(&self, stream: Secured, target: SniTarget) -> Result<Accepted, HandshakeError> {
        let certificates = stream.get_ref().1.peer_certificates();
        let presented = peer(certificates).map_err(HandshakeError::Certificate)?;
        let chain = certificates.unwrap_or_default();
        let mut refused = std::future::pending().boxed();
        let (mut peer_identity, until) = presented.unzip();
        let left = until.map(|until: Wall| until.since(self.world.wall()));
        let (purpose, lifetime) = match target {
            SniTarget::Authority { authority, .. } => (
                Purpose::Authority(authority, certificates.map(<[_]>::to_vec)),
                ENROL_CONNECTION_MAX,
            ),
            SniTarget::Store { requests, workload, revocations, .. } => {
                if !peer_identity
                    .as_ref()
                    .is_some_and(|peer_identity| peer_identity.is_app(STORE.0, STORE.1))
                {
                    return Err(HandshakeError::NotForStore);
                }
                if let Err(reason) = revocations.check(chain) {
                    self.log(&format!("{reason} ({})", reason.code()));
                    // It takes none of the connections that the admitted hosts share.
                    peer_identity = None;
                    (Purpose::Refusal(reason), REFUSAL_CONNECTION_MAX)
                } else {
                    refused = revocations.refused(chain, Some(&workload));
                    let host = chain.first().and_then(|leaf| HostCredential::of(leaf));
                    (
                        Purpose::Store(requests, host),
                        left.unwrap_or_default().min(REAUTHENTICATE_AFTER),
                    )
                }
            }
            SniTarget::App { namespace, app_id, skew, workload, .. } => {
                // It could be revoked, which a host that only takes calls cannot know.
                if chain.first().is_some_and(|leaf| HostCredential::of(leaf).is_some()) {
                    return Err(HandshakeError::OnlyForStore);
                }
                refused = workload.distrusted(chain).boxed();

                let peer_identity = peer_identity.as_ref().ok_or(HandshakeError::NoCertificate)?;
                let caller = Caller {
                    app_id: peer_identity.app_id().to_owned(),
                    namespace: peer_identity.namespace().to_owned(),
                    trust_domain: peer_identity.trust_domain().to_owned(),
                };
                let lifetime =
                    left.unwrap_or_default().saturating_add(skew).min(REAUTHENTICATE_AFTER);
                (Purpose::App(PeerIdentity { caller, namespace, app_id }), lifetime)
            }
        };
        Ok(Accepted { stream, purpose, peer_identity, lifetime, refused })
    }

    /// Logs why a caller was refused; the caller itself is not told.
    fn log(&self, reason: &str) {
        let now = self.world.mono().0 / 1_000_000;
        let every = whole_millis(LOG_EVERY);
        let last = self.logged.load(Ordering::Relaxed);
        let due = last == 0 || now.saturating_sub(last) >= every;
        let swapped = self.logged.compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed);
        if due && swapped.is_ok() {
            tracing::warn!("a connection from another host was rejected: {reason}");
        } else {
            tracing::debug!("a connection from another host was rejected: {reason}");
        }
    }

    async fn serve(self: Arc<Self>, accepted: Accepted) {
        let Accepted { stream, purpose, peer_identity, lifetime, refused } = accepted;
        let full = "the connection limit is reached";
        let (connections, limits, linger) = match &purpose {
            Purpose::App(_) | Purpose::Store(..) => (&self.connections, LIMITS, LINGER),
            Purpose::Authority(..) => (&self.enrolling, ENROL_LIMITS, ENROL_REQUEST_MAX),
            Purpose::Refusal(_) => (&self.enrolling, LIMITS, REFUSAL_CONNECTION_MAX),
        };
        let Ok(_permit) = Arc::clone(connections).try_acquire_owned() else {
            return self.log(full);
        };

        let share = peer_identity.map(|peer_identity| self.apps.take(peer_identity));
        if share.as_ref().is_some_and(Option::is_none) {
            return self.log("the connection limit for one app is reached");
        }

        let hosts = Arc::clone(&self);
        let purpose = Arc::new(purpose);
        let answer = move |request| {
            let hosts = Arc::clone(&hosts);
            let purpose = Arc::clone(&purpose);
            async move { hosts.answer(&purpose, request).await }
        };
        let builder = builder(&self.world, limits).http2_only();
        let connection = connection(&builder, &self.world, stream, answer);
        tokio::select! {
            biased;
            why = refused => tracing::warn!("a connection from another host is closed: {why} ({})", why.code()),
            () = self.serve_connection(connection, lifetime, linger) => {}
        }
    }

    /// Serves a connection until it ends. Graceful shutdown begins after `lifetime`, and may take up to `linger`.
    async fn serve_connection<C>(&self, connection: C, lifetime: Duration, linger: Duration)
    where
        C: GracefulConnection + Send,
        C::Error: fmt::Display,
    {
        let mut connection = pin!(connection);
        let must_shut_down = tokio::select! {
            biased;
            () = self.shutdown.drain.cancelled() => true,
            () = self.world.sleep(lifetime) => true,
            ended = connection.as_mut() => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "a connection ended early");
                }
                false
            }
        };

        if must_shut_down {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                biased;
                () = self.shutdown.cut.cancelled() => {}
                () = self.world.sleep(linger) => {}
                _ended = connection => {}
            }
        }
    }

    async fn answer(&self, purpose: &Purpose, mut request: Request<Incoming>) -> Response<Body> {
        match purpose {
            Purpose::App(identity) if Relay::is_peer_request(request.headers()) => {
                self.forward(identity, request.map(body::streamed)).await
            }
            Purpose::Authority(authority, chain)
                if request.method() == Method::POST && request.uri().path() == ENROL_PATH =>
            {
                self.enrol(authority, chain.as_deref(), request).await
            }
            Purpose::Store(StoreRequests(answer), host) => {
                request.extensions_mut().insert(host.clone());
                answer(request).await
            }
            Purpose::Refusal(refused) => refuse_host(refused),
            _ => plain(StatusCode::NOT_FOUND, "This port is for other runtimes of Outrigger.\n"),
        }
    }

    async fn forward(&self, identity: &PeerIdentity, mut request: Request<Body>) -> Response<Body> {
        authenticated::set_identity_headers(request.headers_mut(), identity);
        if !self.relay.has_access_list(identity) {
            return self.relay.answer_authenticated(request, identity, None).await;
        }
        match authenticated::operation(request, identity).await {
            Ok((request, operation)) => {
                self.relay.answer_authenticated(request, identity, operation).await
            }
            Err(error) => Relay::refuse(&error),
        }
    }

    async fn enrol(
        &self,
        authority: &Authority,
        chain: Option<&[CertificateDer<'_>]>,
        request: Request<Incoming>,
    ) -> Response<Body> {
        // The semaphore is never closed.
        let _permit = self.requests.acquire().await;
        let deadline = Deadline::after(&*self.world, ENROL_REQUEST_MAX);
        let body = body::collect(body::streamed(request.into_body()), MESSAGE_BYTES_MAX);
        let Ok(Ok(read)) = within(&*self.world, deadline, body).await else {
            return plain(StatusCode::BAD_REQUEST, "The request is incomplete.\n");
        };
        let Ok(enrol_request) = EnrolRequest::decode(&read[..]) else {
            return plain(StatusCode::BAD_REQUEST, "That is not a request for a certificate.\n");
        };
        let result = authority.enrol(&enrol_request, chain).await;
        let app_id = for_log(&enrol_request.app_id);
        let namespace = for_log(&enrol_request.namespace);
        let (status, answer) = match result {
            Ok(answer) => {
                let by = if chain.is_some() { "its certificate" } else { "a join token" };
                tracing::info!(app = app_id, namespace, "a certificate was issued for {by}");
                (StatusCode::OK, answer)
            }
            Err(error) => {
                self.log(&format!("no certificate for {namespace}/{app_id}: {error}"));
                refusal(&error)
            }
        };

        let mut answer = Response::new(body::full(Bytes::from(answer.encode_to_vec())));
        *answer.status_mut() = status;
        answer
    }
}

/// The answer to every request of a host whose credential is `refused`.
#[must_use]
pub fn refuse_host(refused: &Refused) -> Response<Body> {
    let mut answer = plain(StatusCode::FORBIDDEN, "This host is not admitted.\n");
    if let Ok(reason) = header_value(refused.explained()) {
        answer.headers_mut().insert(REFUSAL_HEADER, reason);
    }
    answer
}

/// Shortens and sanitises a peer's text for the log.
fn for_log(text: &str) -> String {
    text.chars().take(80).filter(|c| !c.is_control()).collect()
}

fn refusal(error: &AuthorityError) -> (StatusCode, EnrolAnswer) {
    let (status, code) = match error {
        AuthorityError::Refused(refused) => (StatusCode::FORBIDDEN, refused.code()),
        AuthorityError::Absent => (StatusCode::NOT_FOUND, "ERR_IDENTITY_NO_AUTHORITY"),
        // Internal errors are not disclosed to the caller.
        _ => (StatusCode::SERVICE_UNAVAILABLE, "ERR_IDENTITY_UNAVAILABLE"),
    };
    let message = match error {
        AuthorityError::Refused(refused) => format!("{refused}; {}", refused.remedy()),
        AuthorityError::Absent => error.to_string(),
        _ => "the authority cannot answer now".to_owned(),
    };
    (status, EnrolAnswer { code: code.to_owned(), message, ..EnrolAnswer::default() })
}

fn plain(status: StatusCode, text: &'static str) -> Response<Body> {
    let mut answer = Response::new(body::full(Bytes::from_static(text.as_bytes())));
    *answer.status_mut() = status;
    answer
}

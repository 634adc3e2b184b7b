//! The mutual TLS listener for runtimes on other hosts: HTTP/2 over TLS 1.3.
//!
//! ```text
//!   accept --> the name asked for --> which app's certificate to show --> handshake --> who calls, by their certificate
//!                   `-- the authority's name --> requests for certificates
//! ```
//!
//! The caller's identity comes from its certificate alone; headers that claim another are ignored. A connection serves only
//! the app whose certificate it was made with, and closes gracefully when the caller's certificate expires.
//!
//! Unauthenticated clients are limited separately: handshakes have their own concurrency limit and timeout, so that clients
//! that never finish one take nothing from those that have.

use super::{
    Listener, Server, ShutdownSignal, Socket, authenticated,
    connection::{Limits, builder, connection},
    quota::Quota,
};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::server::graceful::GracefulConnection;
use outrigger_calls::{Body, Caller, PeerIdentity, Relay, body};
use outrigger_identity::{
    Authority, AuthorityError, ENROL_PATH, EnrolAnswer, EnrolRequest, Identity, MESSAGE_BYTES_MAX,
    STORE, peer,
};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, within};
use prost::Message;
use rustls::{ServerConfig, server::Acceptor};
use std::{
    fmt,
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

/// What other hosts may do at once.
const LIMITS: Limits = Limits {
    header_bytes: 64 * 1024,
    streams: 1_024,
    connections: 1_024,
    unread: Duration::from_secs(10 * 60),
};
/// What hosts that want a certificate may do at once: little, since they need not have proved anything.
const ENROL_LIMITS: Limits =
    Limits { streams: 4, connections: 64, header_bytes: 16 * 1024, ..LIMITS };
/// How many requests for certificates are read and answered at once.
const REQUESTS_MAX: usize = 16;
/// Connections of one app of another host, over all its instances.
const OF_ONE_APP_MAX: usize = 256;
/// How many handshakes there are at once, and how many with one address.
const HANDSHAKES_MAX: usize = 256;
const HANDSHAKES_OF_ONE_MAX: usize = 64;
/// How long one may take.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);
/// How long a request for a certificate may take to arrive.
const ENROL_REQUEST_MAX: Duration = Duration::from_secs(10);
/// How long a connection on which certificates are asked for lasts.
const ENROL_CONNECTION_MAX: Duration = Duration::from_secs(30);
/// After how long every caller proves itself anew, on another connection.
const REAUTHENTICATE_AFTER: Duration = Duration::from_secs(60 * 60);
/// How long calls on a connection that is told to end may go on.
const LINGER: Duration = Duration::from_secs(60 * 60);
/// How often at most a refused caller is logged as a warning.
const LOG_EVERY: Duration = Duration::from_secs(1);

/// Answers the requests of a runtime that uses the store of this host.
#[derive(Clone)]
pub struct StoreRequests(Arc<StoreAnswer>);

type StoreAnswer = dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send + Sync;

impl StoreRequests {
    /// Answers by `answer`.
    pub fn new(
        answer: impl Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(answer))
    }
}

impl fmt::Debug for StoreRequests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoreRequests")
    }
}

/// Knows which app or authority a server name (SNI) stands for.
pub trait SniResolver: fmt::Debug + Send + Sync + 'static {
    /// What `name` stands for; `None` for nothing.
    fn resolve(&self, name: &str) -> BoxFuture<'_, Option<SniTarget>>;
}

/// What a server name stands for.
#[derive(Debug)]
pub enum SniTarget {
    /// An app of this process.
    App {
        /// TLS as that app, with a certificate demanded of the caller.
        tls: Arc<ServerConfig>,
        /// Its namespace.
        namespace: String,
        /// Its id.
        app_id: String,
        /// How long a caller's certificate counts after its end, since clocks differ.
        skew: Duration,
    },
    /// The authority of the trust domain.
    Authority {
        /// TLS as the authority.
        tls: Arc<ServerConfig>,
        /// The authority.
        authority: Authority,
    },
    /// The store of this host, for runtimes that show a certificate for it ([`STORE`]).
    Store {
        /// TLS as the store, with a certificate demanded of the caller.
        tls: Arc<ServerConfig>,
        /// What answers.
        requests: StoreRequests,
    },
}

/// What a connection is for, and who made it.
enum Purpose {
    App(PeerIdentity),
    Authority(Authority, Option<Identity>),
    Store(StoreRequests),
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
        addresses: Quota::new(HANDSHAKES_OF_ONE_MAX),
        apps: Quota::new(OF_ONE_APP_MAX),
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

/// What all connections share.
struct HostServer {
    resolver: Arc<dyn SniResolver>,
    relay: Arc<Relay>,
    /// For callers with a certificate, and for those that ask for one.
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

/// A connection that both sides have agreed on.
struct Accepted {
    stream: Secured,
    purpose: Purpose,
    who: Option<Identity>,
    /// How long it lasts.
    lasts: Duration,
}

impl HostServer {
    /// The handshake; `None` for a caller that is refused.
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
        match accepted.unwrap_or_else(|_| Err("it took too long".to_owned())) {
            Ok(accepted) => Some(accepted),
            Err(reason) => {
                self.log(&reason);
                None
            }
        }
    }

    async fn handshake(&self, socket: Socket) -> Result<Accepted, String> {
        let started = LazyConfigAcceptor::new(Acceptor::default(), socket).await;
        let started = started.map_err(|error| error.to_string())?;
        let name = started.client_hello().server_name().unwrap_or_default().to_owned();
        let target = self.resolver.resolve(&name).await;
        let target = target.ok_or_else(|| {
            let refused = outrigger_identity::Refused::NoSuchName(name.chars().take(80).collect());
            format!("{refused} ({})", refused.code())
        })?;
        let tls = match &target {
            SniTarget::App { tls, .. }
            | SniTarget::Authority { tls, .. }
            | SniTarget::Store { tls, .. } => Arc::clone(tls),
        };
        let stream = started.into_stream(tls).await.map_err(|error| error.to_string())?;
        if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return Err("it does not speak HTTP/2".to_owned());
        }
        let shown = peer(stream.get_ref().1.peer_certificates()).map_err(|e| e.to_string())?;
        let (who, until) = shown.unzip();
        let left = until.map(|until: Wall| until.since(self.world.wall()));
        let (purpose, lasts) = match target {
            SniTarget::Authority { authority, .. } => {
                (Purpose::Authority(authority, who.clone()), ENROL_CONNECTION_MAX)
            }
            SniTarget::Store { requests, .. } => {
                if !who.as_ref().is_some_and(|who| who.is_app(STORE.0, STORE.1)) {
                    return Err("its certificate is not one for the store".to_owned());
                }
                (Purpose::Store(requests), left.unwrap_or_default().min(REAUTHENTICATE_AFTER))
            }
            SniTarget::App { namespace, app_id, skew, .. } => {
                let who = who.as_ref().ok_or("no certificate was shown")?;
                let caller = Caller {
                    app_id: who.app_id().to_owned(),
                    namespace: who.namespace().to_owned(),
                    trust_domain: who.trust_domain().to_owned(),
                };
                let lasts = left.unwrap_or_default().saturating_add(skew).min(REAUTHENTICATE_AFTER);
                (Purpose::App(PeerIdentity { caller, namespace, app_id }), lasts)
            }
        };
        Ok(Accepted { stream, purpose, who, lasts })
    }

    /// A refused caller does not get to know why; the operator of this host does.
    fn log(&self, reason: &str) {
        let now = self.world.mono().0 / 1_000_000;
        let every = u64::try_from(LOG_EVERY.as_millis()).unwrap_or(u64::MAX);
        let last = self.logged.load(Ordering::Relaxed);
        let due = last == 0 || now.saturating_sub(last) >= every;
        let ours = self.logged.compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed);
        if due && ours.is_ok() {
            tracing::warn!("a connection of another host was turned away: {reason}");
        } else {
            tracing::debug!("a connection of another host was turned away: {reason}");
        }
    }

    async fn serve(self: Arc<Self>, accepted: Accepted) {
        let Accepted { stream, purpose, who, lasts } = accepted;
        let full = "there are as many connections as there may be";
        let (connections, limits, linger) = match &purpose {
            Purpose::App(_) | Purpose::Store(_) => (&self.connections, LIMITS, LINGER),
            Purpose::Authority(..) => (&self.enrolling, ENROL_LIMITS, ENROL_REQUEST_MAX),
        };
        let Ok(_permit) = Arc::clone(connections).try_acquire_owned() else {
            return self.log(full);
        };
        let share = who.map(|who| self.apps.take(who));
        if share.as_ref().is_some_and(Option::is_none) {
            return self.log("one app has as many connections as it may have");
        }
        let (hosts, purpose) = (Arc::clone(&self), Arc::new(purpose));
        let answer = move |request| {
            let (hosts, purpose) = (Arc::clone(&hosts), Arc::clone(&purpose));
            async move { hosts.answer(&purpose, request).await }
        };
        let builder = builder(&self.world, limits).http2_only();
        self.attend(connection(&builder, &self.world, stream, answer), lasts, linger).await;
    }

    /// Serves a connection until its end; in order from `lasts` on, and no longer than `linger` after that.
    async fn attend<C>(&self, connection: C, lasts: Duration, linger: Duration)
    where
        C: GracefulConnection + Send,
        C::Error: fmt::Display,
    {
        let mut connection = pin!(connection);
        let told = tokio::select! {
            biased;
            () = self.shutdown.drain.cancelled() => true,
            () = self.world.sleep(lasts) => true,
            ended = connection.as_mut() => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "a connection ended early");
                }
                false
            }
        };
        if told {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                biased;
                () = self.shutdown.cut.cancelled() => {}
                () = self.world.sleep(linger) => {}
                _ended = connection => {}
            }
        }
    }

    async fn answer(&self, purpose: &Purpose, request: Request<Incoming>) -> Response<Body> {
        match purpose {
            Purpose::App(identity) if Relay::is_peer_request(request.headers()) => {
                self.pass_on(identity, request.map(body::streamed)).await
            }
            Purpose::Authority(authority, who)
                if request.method() == Method::POST && request.uri().path() == ENROL_PATH =>
            {
                self.enrol(authority, who.as_ref(), request).await
            }
            Purpose::Store(StoreRequests(answer)) => answer(request).await,
            _ => plain(StatusCode::NOT_FOUND, "This port is for other runtimes of Outrigger.\n"),
        }
    }

    async fn pass_on(&self, identity: &PeerIdentity, mut request: Request<Body>) -> Response<Body> {
        authenticated::set_identity_headers(request.headers_mut(), identity);
        if !self.relay.has_access_list(identity) {
            return self.relay.answer_authenticated(request, identity, None).await;
        }
        match authenticated::operation(request, identity).await {
            Ok((request, judged)) => {
                self.relay.answer_authenticated(request, identity, judged).await
            }
            Err(error) => Relay::refuse(&error),
        }
    }

    async fn enrol(
        &self,
        authority: &Authority,
        who: Option<&Identity>,
        request: Request<Incoming>,
    ) -> Response<Body> {
        // The semaphore is never closed.
        let _permit = self.requests.acquire().await;
        let deadline = Deadline::after(&*self.world, ENROL_REQUEST_MAX);
        let body = body::collect(body::streamed(request.into_body()), MESSAGE_BYTES_MAX);
        let Ok(Ok(read)) = within(&*self.world, deadline, body).await else {
            return plain(StatusCode::BAD_REQUEST, "The request did not come whole.\n");
        };
        let Ok(asked) = EnrolRequest::decode(&read[..]) else {
            return plain(StatusCode::BAD_REQUEST, "That is not a request for a certificate.\n");
        };
        let answered = authority.enrol(&asked, who).await;
        let (app, namespace) = (shown(&asked.app_id), shown(&asked.namespace));
        let (status, answer) = match answered {
            Ok(answer) => {
                let by = if who.is_some() { "its certificate" } else { "a join token" };
                tracing::info!(app, namespace, "a certificate was issued for {by}");
                (StatusCode::OK, answer)
            }
            Err(error) => {
                self.log(&format!("no certificate for {namespace}/{app}: {error}"));
                refusal(&error)
            }
        };
        let mut answer = Response::new(body::full(Bytes::from(answer.encode_to_vec())));
        *answer.status_mut() = status;
        answer
    }
}

/// What a peer says, short enough for a log.
fn shown(text: &str) -> String {
    text.chars().take(80).filter(|c| !c.is_control()).collect()
}

fn refusal(error: &AuthorityError) -> (StatusCode, EnrolAnswer) {
    let (status, code) = match error {
        AuthorityError::Refused(refused) => (StatusCode::FORBIDDEN, refused.code()),
        AuthorityError::Absent => (StatusCode::NOT_FOUND, "ERR_IDENTITY_NO_AUTHORITY"),
        // What is wrong here does not concern the caller.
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

//! The channel to one app instance: a connection pool with a concurrency limit, and all that stands before the app.
//!
//! ```text
//!   invocation --> request filter --> hidden callbacks --> gate --> inbound limits --> concurrency limit --> app
//! ```
//!
//! For an app of another process, that process has all of these.

mod availability;
mod callbacks;
mod gate;
mod in_flight;
mod inbound;
pub(crate) mod instance_name;
mod no_retry;
mod settings;
mod unanswered;
mod watched;

pub use callbacks::CallbackTest;
pub use gate::{Gate, GatedCall};
pub(crate) use in_flight::busy_until_end;
pub use inbound::Inbound;
pub use settings::ChannelSettings;
pub use watched::ABANDONED_AFTER;

use crate::{
    AccessList, AppProtocol, Body, CallError, Caller, ClientTls, Phase, RareHeaders, Timeouts,
    body,
    call_info::CallInfo,
    grpc_wire,
    http_client::{
        Address, Admission, Host, Outgoing, Pool, PoolSettings, Protocol, Security, Spare,
    },
    identity::RequestIdentity,
    marks::{self, REQUIREMENTS},
    opaque::Opaque,
    peers::{AppDescription, DirectRoute, PeerAddress, PeerApp, PeerCredentials, RemoteApp, wire},
    strip_hop_by_hop,
    work_watch::CallWatch,
};
use arc_swap::{ArcSwap, ArcSwapOption};
use availability::ClosedPort;
use gate::Admitted;
use http::{HeaderName, HeaderValue, Request, Response, request::Parts};
use no_retry::NoRetryTraces;
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_resilience::header;
use std::{
    collections::BTreeSet,
    fmt,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::OwnedSemaphorePermit;
use unanswered::{Unanswered, UnansweredHook};
use watched::Watched;

// Every call looks for these, and each use of a constant would build and drop a copy.
static TRACE: HeaderName = HeaderName::from_static(header::TRACE);
static UPGRADE: HeaderName = marks::UPGRADE;
static GRPC_STATUS: HeaderName = grpc_wire::GRPC_STATUS;

/// Where an app listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppTarget {
    /// The app's protocol.
    pub protocol: AppProtocol,
    /// Its host, usually `127.0.0.1`.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// A Unix socket to use instead of host and port.
    pub socket: Option<PathBuf>,
}

impl AppTarget {
    fn of_peer(address: PeerAddress, protocol: AppProtocol) -> Self {
        Self { protocol, host: address.host, port: address.port, socket: None }
    }
}

/// Who stands between a channel and its app.
enum Hosting {
    /// Nobody: the channel connects to the app or the service itself.
    Direct,
    /// A process that shares the store.
    Peer(PeerApp),
    /// A runtime of another host, which authenticates each calling app.
    Remote(PeerApp, RemoteApp),
}

/// Sees the head of every invocation before the app does, and may change or answer it.
pub trait RequestFilter: Send + Sync {
    /// Returns `None` to forward the request, changed or not, or a response to send instead of calling the app.
    fn pass<'a>(&'a self, head: &'a mut Parts) -> BoxFuture<'a, Option<Response<Body>>>;
}

/// What a call has to pass. A reload replaces both at once.
#[derive(Clone, Default)]
pub(crate) struct Guards {
    pub(crate) access: Option<Arc<AccessList>>,
    pub(crate) request_filter: Option<Arc<dyn RequestFilter>>,
}

/// An extension of a call: the filter that `channel` had when the call passed its access list. Without it, a reload that trades
/// the filter for an access list would let a waiting call past both.
#[derive(Clone)]
pub(crate) struct OwedFilter {
    pub(crate) channel: Arc<AppChannel>,
    pub(crate) filter: Arc<dyn RequestFilter>,
}

/// Sees every response of an app that has a certain header, before the caller does.
pub struct ResponseHook {
    /// The header.
    pub header: HeaderName,
    /// May change the response.
    pub run: ResponseEdit,
}

type ResponseEdit = Box<dyn Fn(&mut Response<Body>) + Send + Sync>;

impl fmt::Debug for ResponseHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ResponseHook({})", self.header)
    }
}

/// The channel to one app instance.
pub struct AppChannel {
    route: ArcSwap<Route>,
    headers: Vec<(HeaderName, HeaderValue)>,
    admission: Admission,
    /// For the calls that those in `admission` may be waiting for.
    awaited: Admission,
    /// Whether the limit is one call at a time.
    is_serial: bool,
    connections: PoolSettings,
    healthy: AtomicBool,
    closed: ArcSwapOption<ClosedPort>,
    /// Whether the app reports itself as ready for calls.
    ready: AtomicBool,
    /// The capabilities that the app reports as not ready.
    unready: ArcSwapOption<BTreeSet<String>>,
    pub(crate) guards: ArcSwap<Guards>,
    gate: OnceLock<Box<dyn Gate>>,
    /// The app's inbound limits.
    inbound: ArcSwapOption<Opaque<Arc<Inbound>>>,
    response_hook: OnceLock<ResponseHook>,
    unanswered_hook: OnceLock<UnansweredHook>,
    /// Whether any response has had the header of the response hook.
    sets_hook_header: AtomicBool,
    is_callback: OnceLock<callbacks::RequestTest>,
    watch: ArcSwapOption<Arc<dyn CallWatch>>,
    version: ArcSwap<String>,
    no_retry: NoRetryTraces,
    /// Set for an app of another process.
    peer: Option<PeerApp>,
    /// Set for an app of another host.
    remote: Option<RemoteApp>,
    pub(crate) world: Arc<dyn World>,
}

/// Where the app is, and the connections to it.
struct Route {
    target: AppTarget,
    pool: Opaque<Arc<Pool>>,
}

impl Route {
    fn new(
        target: AppTarget,
        tls: Option<Arc<ClientTls>>,
        peer: Option<&PeerApp>,
        connections: &PoolSettings,
        world: &Arc<dyn World>,
    ) -> Arc<Self> {
        let (protocol, security) = match tls {
            None => target.protocol.wire(),
            tls => (Protocol::Http2, Security::Checked(tls)),
        };
        let address = match &target.socket {
            Some(path) if peer.is_some_and(|peer| peer.is_tunnelled) => {
                Address::Tunnel(path.clone())
            }
            Some(path) => Address::Socket(path.clone()),
            None => Address::Host(Host::near(&target.host, target.port)),
        };
        let pool = Pool::new(address, protocol, security, connections.clone(), Arc::clone(world));
        Arc::new(Self { target, pool: Opaque::new(pool) })
    }
}

impl AppChannel {
    /// A channel to the app at `target`. No connection is made before the first call.
    #[must_use]
    pub fn new(target: AppTarget, settings: ChannelSettings, world: Arc<dyn World>) -> Arc<Self> {
        Self::build(target, None, settings, Hosting::Direct, world)
    }

    /// A channel to an app that speaks `protocol` and is hosted by another process of this machine, through that
    /// process's `socket`. That process handles concurrency, health, tokens and access.
    #[must_use]
    pub fn to_local_peer(
        protocol: AppProtocol,
        socket: PathBuf,
        app: PeerApp,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        // The two processes use no TLS between them, even if the app does.
        let protocol = match protocol {
            AppProtocol::Https => AppProtocol::Http,
            AppProtocol::Grpcs => AppProtocol::Grpc,
            plain => plain,
        };
        let target = AppTarget { protocol, host: String::new(), port: 0, socket: Some(socket) };
        Self::build(target, None, ChannelSettings::default(), Hosting::Peer(app), world)
    }

    /// A channel to the app `app_id` of `namespace`, which speaks `protocol`, through its runtime on another host at
    /// `address`. `credentials` authenticate the caller; that runtime handles concurrency, health, tokens and access.
    #[must_use]
    pub fn to_remote_peer(
        protocol: AppProtocol,
        address: PeerAddress,
        (namespace, app_id): (&str, &str),
        credentials: Arc<dyn PeerCredentials>,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let target = AppTarget::of_peer(address.clone(), protocol);
        let app = PeerApp::new(app_id, namespace, || ());
        let remote = RemoteApp::new(address, namespace, app_id, credentials);
        Self::build(target, None, ChannelSettings::default(), Hosting::Remote(app, remote), world)
    }

    /// A channel to any server that speaks HTTP/2 over `tls` at `address`.
    #[must_use]
    pub fn secured(address: PeerAddress, tls: Arc<ClientTls>, world: Arc<dyn World>) -> Arc<Self> {
        let target = AppTarget::of_peer(address, AppProtocol::H2c);
        Self::build(target, Some(tls), ChannelSettings::default(), Hosting::Direct, world)
    }

    /// A channel to one endpoint of an external service. The pool's connection limit bounds the calls.
    pub(crate) fn external(pool: Arc<Pool>, world: Arc<dyn World>) -> Arc<Self> {
        // The pool has the address. The placeholder target is never used, because an external service's port never
        // changes.
        let protocol = AppProtocol::Http;
        let host = String::new();
        let target = AppTarget { protocol, host, port: 0, socket: None };
        let settings =
            ChannelSettings { max_concurrency: Some(u32::MAX), ..ChannelSettings::default() };
        let channel = Self::build(target.clone(), None, settings, Hosting::Direct, world);
        channel.route.store(Arc::new(Route { target, pool: Opaque::new(pool) }));
        channel
    }

    fn build(
        target: AppTarget,
        tls: Option<Arc<ClientTls>>,
        settings: ChannelSettings,
        hosting: Hosting,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let (peer, remote) = match hosting {
            Hosting::Direct => (None, None),
            Hosting::Peer(peer) => (Some(peer), None),
            Hosting::Remote(peer, remote) => (Some(peer), Some(remote)),
        };
        let pool_settings =
            if remote.is_some() || tls.is_some() { PoolSettings::peer } else { PoolSettings::near };
        let connections = pool_settings(settings.connect_timeout, settings.idle_for);
        let limit = settings.max_concurrency.unwrap_or(ChannelSettings::CALLS_MAX);
        Arc::new(Self {
            route: ArcSwap::new(Route::new(target, tls, peer.as_ref(), &connections, &world)),
            admission: Admission::new(limit, settings.queue),
            awaited: Admission::new(limit.max(ChannelSettings::CALLS_MAX), settings.queue),
            is_serial: limit == 1,
            connections,
            headers: settings.headers,
            healthy: AtomicBool::new(true),
            closed: ArcSwapOption::empty(),
            ready: AtomicBool::new(true),
            unready: ArcSwapOption::empty(),
            guards: ArcSwap::default(),
            gate: OnceLock::new(),
            inbound: ArcSwapOption::empty(),
            response_hook: OnceLock::new(),
            unanswered_hook: OnceLock::new(),
            sets_hook_header: AtomicBool::new(false),
            is_callback: OnceLock::new(),
            watch: ArcSwapOption::empty(),
            version: ArcSwap::default(),
            no_retry: NoRetryTraces::default(),
            peer,
            remote,
            world,
        })
    }

    /// The address of the app.
    #[must_use]
    pub fn target(&self) -> AppTarget {
        self.route.load().target.clone()
    }

    /// The app's protocol.
    #[must_use]
    pub fn protocol(&self) -> AppProtocol {
        self.route.load().target.protocol
    }

    /// Changes the app's port, which may become known only once the app runs, and may change when it restarts. Calls in
    /// flight stay on their connections; idle connections to the old port are closed.
    pub fn set_port(&self, port: u16) {
        self.set_target(AppTarget { port, ..self.target() });
    }

    fn set_target(&self, target: AppTarget) {
        if self.target() != target {
            self.route.store(Route::new(
                target,
                None,
                self.peer.as_ref(),
                &self.connections,
                &self.world,
            ));
        }
    }

    /// The channel's external host, and its home address once that is known.
    pub(crate) fn home(&self) -> Option<(Arc<Host>, Option<SocketAddr>)> {
        let route = self.route.load();
        route.pool.home().map(|(host, address)| (Arc::clone(host), address))
    }

    /// Whether `other` leads to the same external host. If one of the two cannot connect, neither can the other: a
    /// failed connection attempt has tried all of the host's addresses.
    pub(crate) fn shares_host(&self, other: &Self) -> bool {
        let hosts = self.home().zip(other.home());
        hosts.is_some_and(|((own, _), (other, _))| Arc::ptr_eq(&own, &other))
    }

    fn pool(&self) -> Arc<Pool> {
        Arc::clone(&*self.route.load().pool)
    }

    /// Sends a request whose response headers must arrive by `deadline`; both bodies stream. Only path and query of the
    /// URI are used, and hop-by-hop headers are removed. Dropping the future, or later the response's body, cancels the
    /// call.
    ///
    /// # Errors
    /// [`CallError`] when there is no response. An error status is returned as a response.
    pub fn send(
        &self,
        request: Request<Body>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Response<Body>, CallError>> {
        self.send_with(request, Timeouts::until(deadline))
    }

    /// Like [`AppChannel::send`], with explicit timeouts.
    ///
    /// # Errors
    /// [`CallError`] when there is no response.
    pub fn send_with(
        &self,
        mut request: Request<Body>,
        timeouts: Timeouts,
    ) -> BoxFuture<'_, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            strip_hop_by_hop(request.headers_mut());
            self.exchange(&mut Outgoing::new(request), &timeouts).await
        })
    }

    /// Like [`AppChannel::send_with`], for a request whose outcome counts as that of a call.
    ///
    /// # Errors
    /// [`CallError`] when there is no response.
    pub fn send_watched(
        &self,
        request: Request<Body>,
        timeouts: Timeouts,
    ) -> BoxFuture<'_, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            let watched = self.begin_watch(request.headers());
            let mut result = self.send_with(request, timeouts).await;
            if let Some(watched) = watched {
                watched.end(&mut result);
            }
            result
        })
    }

    fn begin_watch(&self, headers: &http::HeaderMap) -> Option<Box<Watched>> {
        Watched::begin(self.watch.load().as_ref()?, headers, &self.world)
    }

    /// Waits for a place under the local app's concurrency limit, which is held until the result is dropped. The caller
    /// can then check that its call is still wanted, and make it with [`AppChannel::send_admitted`].
    ///
    /// # Errors
    /// When too many calls wait; a timeout in `Phase::Turn` if `withdrawn` completes or `due` passes first.
    pub async fn turn(
        &self,
        withdrawn: impl Future<Output = ()>,
        due: Deadline,
    ) -> Result<OwnedSemaphorePermit, CallError> {
        let pool = self.pool();
        let timeouts = Timeouts::until(due).end_by(due);
        tokio::select! {
            biased;
            () = withdrawn => {
                Err(CallError::Timeout { target: pool.name().to_owned(), waiting_for: Phase::Turn })
            }
            permit = self.admission.enter(&*self.world, &timeouts, pool.name()) => permit,
        }
    }

    /// Sends a request for a caller that holds a [turn](AppChannel::turn). The whole response must arrive by `due`.
    ///
    /// # Errors
    /// [`CallError`] when there is no response.
    pub async fn send_admitted(
        &self,
        mut request: Request<Body>,
        due: Deadline,
    ) -> Result<Response<Body>, CallError> {
        strip_hop_by_hop(request.headers_mut());
        let mut request = Outgoing::new(request);
        self.add_headers(&mut request);
        self.pool().exchange(&mut request, &Timeouts::until(due).end_by(due), None).await
    }

    /// Sends a request that bypasses the concurrency limit: for health probes, which must not fail because the app is
    /// busy.
    ///
    /// # Errors
    /// [`CallError`] when there is no response.
    pub async fn probe(
        &self,
        request: Request<Body>,
        deadline: Deadline,
    ) -> Result<Response<Body>, CallError> {
        let mut request = Outgoing::new(request);
        self.add_headers(&mut request);
        self.pool().exchange(&mut request, &Timeouts::until(deadline), None).await
    }

    /// Sets the hook for the app's responses. Only the first call has an effect.
    pub fn on_response(&self, hook: ResponseHook) {
        drop(self.response_hook.set(hook));
    }

    /// Has `hook` told the trace of each later call that the app receives and does not respond to. A framework's
    /// error page counts as no response. Only the first hook counts.
    pub fn on_no_response(
        &self,
        hook: impl Fn(outrigger_kernel::TraceContext) + Send + Sync + 'static,
    ) {
        self.unanswered_hook.get_or_init(|| Box::new(hook));
    }

    /// Replaces the watch of the app's invocations.
    pub fn set_watch(&self, watch: Option<Arc<dyn CallWatch>>) {
        self.watch.store(watch.map(Arc::new));
    }

    /// Sets the version of the app.
    pub fn set_version(&self, version: &str) {
        self.version.store(Arc::new(version.to_owned()));
    }

    pub(crate) fn version(&self) -> arc_swap::Guard<Arc<String>> {
        self.version.load()
    }

    /// Replaces the filter that invocations pass before the app's inbound limits.
    pub fn set_request_filter(&self, request_filter: Option<Arc<dyn RequestFilter>>) {
        self.set_guards(self.access(), request_filter);
    }

    /// Replaces the access list and the filter together, so that no call meets one of the old and one of the new.
    pub fn set_guards(
        &self,
        access: Option<Arc<AccessList>>,
        request_filter: Option<Arc<dyn RequestFilter>>,
    ) {
        self.guards.store(Arc::new(Guards { access, request_filter }));
    }

    /// Sets the gate that invocations pass after the filter. Only the first call has an effect.
    pub fn set_gate(&self, gate: Box<dyn Gate>) {
        drop(self.gate.set(gate));
    }

    /// Replaces the app's inbound limits.
    pub fn set_inbound(&self, inbound: Option<Arc<Inbound>>) {
        self.inbound.store(inbound.map(|inbound| Arc::new(Opaque::new(inbound))));
    }

    /// The app's inbound limits.
    #[must_use]
    pub fn inbound(&self) -> Option<Arc<Inbound>> {
        self.inbound.load().as_ref().map(|inbound| Arc::clone(&***inbound))
    }

    /// Sends an invocation through the request filter, the gate and the app's inbound limits.
    pub(crate) async fn send_invocation(
        &self,
        request: &mut Outgoing,
        timeouts: &Timeouts,
    ) -> Result<Response<Body>, CallError> {
        if timeouts.due().is_some_and(|due| due.expired(self.world.mono())) {
            let AppTarget { host, port, .. } = self.target();
            let target = format!("{host}:{port}");
            return Err(CallError::Timeout { target, waiting_for: Phase::Start });
        }

        let request_filter = match request.head.extensions.get::<OwedFilter>() {
            Some(owed) if std::ptr::eq(&*owed.channel, self) => Some(Arc::clone(&owed.filter)),
            _ => self.guards.load().request_filter.clone(),
        };
        if let Some(request_filter) = request_filter {
            request.merge_added();
            if let Some(response) = request_filter.pass(&mut request.head).await {
                return Ok(response);
            }
        }
        if let Some(response) = self.refuse_callback(request)? {
            return Ok(response);
        }
        // What a key means depends on who sends it, which the added headers say.
        if RequestIdentity::of(&request.head.headers).has_key() {
            request.merge_added();
        }
        if let Some(gate) = self.gate.get().filter(|gate| gate.applies(&request.head, None)) {
            let sending: BoxFuture<'_, _> =
                Box::pin(self.send_through(&**gate, request, *timeouts));
            return sending.await;
        }
        self.send_past_gate(request, timeouts).await
    }

    /// Sends an invocation through the app's inbound limits.
    pub(crate) async fn send_past_gate(
        &self,
        request: &mut Outgoing,
        timeouts: &Timeouts,
    ) -> Result<Response<Body>, CallError> {
        match self.inbound() {
            None => self.send_to_app(request, timeouts).await,
            // Boxed, to keep the future small for apps without inbound limits, which are most.
            Some(inbound) => {
                let sending: BoxFuture<'_, _> =
                    Box::pin(self.send_with_limits(&inbound, request, *timeouts));
                sending.await
            }
        }
    }

    /// Sends an invocation that has passed the limits, and applies the response hook and retry advice.
    pub(crate) async fn send_to_app(
        &self,
        request: &mut Outgoing,
        timeouts: &Timeouts,
    ) -> Result<Response<Body>, CallError> {
        let trace = request.header(&TRACE).cloned();
        let watched = self.begin_watch(&request.head.headers);
        let unanswered =
            Unanswered::begin(self.unanswered_hook.get(), trace.as_ref(), &*self.world);
        let mut result = self.exchange(request, timeouts).await;
        if let Some(unanswered) = unanswered {
            match &result {
                Ok(response) if self.is_uncaught(response) => unanswered.end_uncaught(),
                _ => unanswered.end(result.as_ref().err()),
            }
        }

        if let Some(watched) = watched {
            watched.end(&mut result);
        }

        let mut response = result?;
        if let Some(hook) = self.hook_for(&response) {
            self.sets_hook_header.store(true, Ordering::Relaxed);
            (hook.run)(&mut response);
        }
        if response.status().is_server_error() || response.headers().has_rare(&GRPC_STATUS) {
            self.no_retry.mark(trace.as_ref(), &mut response, &*self.world);
        }
        Ok(response)
    }

    /// Whether `response` is a framework's error page: it lacks the header that the app's own responses have.
    fn is_uncaught(&self, response: &Response<Body>) -> bool {
        response.status().is_server_error()
            && self.hook_for(response).is_none()
            && self.sets_hook_header.load(Ordering::Relaxed)
    }

    /// The response hook, if `response` has its header.
    fn hook_for(&self, response: &Response<Body>) -> Option<&ResponseHook> {
        self.response_hook.get().filter(|hook| response.headers().has_rare(&hook.header))
    }

    pub(crate) async fn exchange(
        &self,
        request: &mut Outgoing,
        timeouts: &Timeouts,
    ) -> Result<Response<Body>, CallError> {
        self.add_headers(request);
        let direct = self.peer.as_ref().and_then(PeerApp::route);
        let pool = match &self.remote {
            None => direct.map_or_else(|| self.pool(), DirectRoute::pool),
            Some(remote) => {
                let caller = request.info.as_deref().and_then(|info| info.caller.as_ref());
                remote.pool(caller, &self.connections, &self.world)?
            }
        };

        let admission = if marks::is_awaited(&request.head, self.is_serial) {
            &self.awaited
        } else {
            &self.admission
        };
        let permit = admission.enter(&*self.world, timeouts, pool.name()).await?;
        if let Some(Admitted(admitted)) = request.head.extensions.get() {
            admitted.get_or_init(|| ());
        }

        let Some(peer) = &self.peer else {
            let result = if request.head.method == http::Method::GET
                && request.head.headers.has_rare(&UPGRADE)
            {
                pool.upgrade(request, *timeouts, permit).await
            } else {
                pool.exchange(request, timeouts, Some(permit)).await
            };

            match &result {
                Err(CallError::Connect { .. }) => self.note_closed(),
                Ok(_) if self.closed.load().is_some() => self.closed.store(None),
                _ => {}
            }
            return result;
        };

        // Boxed, to keep the future small for the runtime's own apps.
        Box::pin(self.exchange_with_peer(peer, direct, &pool, request, timeouts, permit)).await
    }

    async fn exchange_with_peer(
        &self,
        peer: &PeerApp,
        direct: Option<&DirectRoute>,
        pool: &Arc<Pool>,
        request: &mut Outgoing,
        timeouts: &Timeouts,
        permit: OwnedSemaphorePermit,
    ) -> Result<Response<Body>, CallError> {
        // The peer may consume the request and report that the app received nothing; keep a copy for failover.
        let spare = Spare::of(request, &peer.retry_memory);
        // An instance that refuses a call for its requirements may still take all others.
        let is_plain = !request.head.headers.contains_key(REQUIREMENTS);
        peer.address(request, *timeouts, &*self.world);

        let refused = match pool.exchange(request, timeouts, Some(permit)).await {
            Ok(response) => match wire::read(response, &*self.world) {
                Ok(response) => return Ok(response),
                Err(refused) => {
                    if is_plain {
                        peer.record_refusal(&refused, self.world.mono());
                    }
                    refused
                }
            },
            Err(mut error) => {
                // A remote host that does not respond may recover soon, and discovery tracks its endpoints.
                if let Some(direct) = direct {
                    direct.failed(&error);
                } else if self.remote.is_none() && peer.is_gone(&error) {
                    self.set_healthy(false);
                    error = CallError::Away { app: peer.app_id().to_owned() };
                }
                error
            }
        };

        if refused.nothing_sent() {
            *request = spare.restore();
        } else {
            wire::strip(request.headers_mut());
        }
        Err(refused)
    }

    /// Asks the remote runtime, as `caller`, for the app's protocol, and uses that protocol from now on. The runtime
    /// responds itself and at once, so the response also shows that it is reachable, and its clock.
    ///
    /// # Errors
    /// [`CallError`] when there is no response, or there is no such app.
    pub async fn learn(
        &self,
        caller: Caller,
        deadline: Deadline,
    ) -> Result<AppDescription, CallError> {
        let mut request = Request::new(body::empty());
        *request.uri_mut() = http::Uri::from_static("/");
        let mut request = Outgoing::new(request);
        request.info = Some(Arc::new(CallInfo::describe(caller)));

        let response = self.exchange(&mut request, &Timeouts::until(deadline)).await?;
        let description = response.extensions().get::<AppDescription>();
        let description = *description.ok_or_else(|| CallError::Broken {
            target: self.pool().name().to_owned(),
            nothing_sent: true,
            source: "it did not report the app's protocol".into(),
        })?;
        self.set_target(AppTarget { protocol: description.protocol, ..self.target() });
        Ok(description)
    }

    /// Whether the app belongs to another process.
    #[must_use]
    pub fn is_peer(&self) -> bool {
        self.peer.is_some()
    }

    /// Whether the app is on another host.
    pub(crate) fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    fn add_headers(&self, request: &mut Outgoing) {
        for (name, value) in &self.headers {
            request.set_header(name.clone(), value.clone());
        }
    }

    /// The app's access list; `None` allows all callers.
    #[must_use]
    pub fn access(&self) -> Option<Arc<AccessList>> {
        self.guards.load().access.clone()
    }

    /// Replaces the app's access list.
    pub fn set_access(&self, access: Option<Arc<AccessList>>) {
        self.set_guards(access, self.guards.load().request_filter.clone());
    }

    /// The number of calls in flight.
    #[must_use]
    pub fn calls(&self) -> usize {
        self.admission.in_flight() + self.awaited.in_flight()
    }
}

impl fmt::Debug for AppChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let route = self.route.load();
        write!(f, "AppChannel({} {})", route.target.protocol, route.pool.name())
    }
}

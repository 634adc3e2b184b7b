//! The channel to one app instance: a connection pool with a concurrency limit.

use super::Requirements;
use crate::{
    AccessList, Body, CallError, Caller, ClientTls, Inbound, Phase, RequestFilter, ResponseHook,
    Timeouts, body,
    http_client::{Address, Host, Pool, PoolSettings, Protocol, Security},
    invoke::{Admission, NoRetryTraces, Outgoing, strip_hop_by_hop},
    opaque::Opaque,
    peers::{self, AppDescription, CallInfo, PeerAddress, PeerApp, PeerCredentials, RemoteApp},
};
use arc_swap::{ArcSwap, ArcSwapOption};
use http::{HeaderName, HeaderValue, Request, Response};
use outrigger_kernel::{Deadline, World};
use std::{
    collections::BTreeSet,
    fmt,
    net::SocketAddr,
    path::PathBuf,
    str::FromStr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// What an app speaks on its port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AppProtocol {
    /// HTTP/1.1.
    #[default]
    Http,
    /// HTTP/1.1 over TLS. The certificate is not checked: it is the app beside us, and it made the certificate itself.
    Https,
    /// HTTP/2 without TLS, known beforehand.
    H2c,
    /// gRPC.
    Grpc,
    /// gRPC over TLS, the certificate unchecked.
    Grpcs,
}

impl AppProtocol {
    /// Whether the app speaks gRPC.
    #[must_use]
    pub fn is_grpc(self) -> bool {
        matches!(self, Self::Grpc | Self::Grpcs)
    }

    /// Whether the app speaks HTTP/2, which is what gRPC travels on.
    #[must_use]
    pub fn is_http2(self) -> bool {
        self.wire().0 == Protocol::Http2
    }

    /// Its name in settings.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::H2c => "h2c",
            Self::Grpc => "grpc",
            Self::Grpcs => "grpcs",
        }
    }

    fn wire(self) -> (Protocol, Security) {
        match self {
            Self::Http => (Protocol::Http1, Security::Plain),
            Self::Https => (Protocol::Http1, Security::Unchecked),
            Self::H2c | Self::Grpc => (Protocol::Http2, Security::Plain),
            Self::Grpcs => (Protocol::Http2, Security::Unchecked),
        }
    }
}

/// Not the name of a protocol.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an app protocol: http, https, h2c, grpc or grpcs")]
pub struct UnknownProtocol(pub String);

impl FromStr for AppProtocol {
    type Err = UnknownProtocol;

    fn from_str(name: &str) -> Result<Self, UnknownProtocol> {
        let all = [Self::Http, Self::Https, Self::H2c, Self::Grpc, Self::Grpcs];
        let found = all.into_iter().find(|p| p.as_str().eq_ignore_ascii_case(name));
        found.ok_or_else(|| UnknownProtocol(name.to_owned()))
    }
}

impl fmt::Display for AppProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Where an app listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppTarget {
    /// What it speaks.
    pub protocol: AppProtocol,
    /// Its host, usually `127.0.0.1`.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// A Unix socket to use instead of host and port.
    pub socket: Option<PathBuf>,
}

/// How an app is called.
#[derive(Clone, Debug)]
pub struct ChannelSettings {
    /// How many calls may be under way at once; `None` for [`ChannelSettings::CALLS_MAX`].
    pub max_concurrency: Option<u32>,
    /// How many more may wait before the next one is refused.
    pub queue: u32,
    /// Set on every request, such as the app's token.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// How long making a connection may take, also when the call has more time.
    pub connect_timeout: Duration,
    /// How long a connection may be unused before it is closed.
    pub idle_for: Duration,
}

impl ChannelSettings {
    /// How many calls may be under way at once when no smaller number is set.
    pub const CALLS_MAX: u32 = 4096;
}

impl Default for ChannelSettings {
    fn default() -> Self {
        Self {
            max_concurrency: None,
            queue: 4096,
            headers: Vec::new(),
            connect_timeout: Duration::from_secs(5),
            idle_for: Duration::from_secs(30),
        }
    }
}

/// The channel to one app instance.
pub struct AppChannel {
    route: ArcSwap<Route>,
    headers: Vec<(HeaderName, HeaderValue)>,
    admission: Admission,
    connections: PoolSettings,
    healthy: AtomicBool,
    /// Whether the app takes calls, as it says itself.
    willing: AtomicBool,
    /// What the app does not do at the moment, by its own account.
    unready: ArcSwapOption<BTreeSet<String>>,
    access: ArcSwapOption<AccessList>,
    /// What invocations pass first.
    pub(crate) request_filter: ArcSwapOption<Arc<dyn RequestFilter>>,
    /// The app's own limits.
    pub(crate) inbound: ArcSwapOption<Opaque<Arc<Inbound>>>,
    pub(crate) response_hook: OnceLock<ResponseHook>,
    pub(crate) no_retry: NoRetryTraces,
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
        connections: &PoolSettings,
        world: &Arc<dyn World>,
    ) -> Arc<Self> {
        let (protocol, security) = match tls {
            None => target.protocol.wire(),
            tls => (Protocol::Http2, Security::Checked(tls)),
        };
        let address = match &target.socket {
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
        Self::leading_to(target, None, settings, (None, None), world)
    }

    /// A channel to an app that another process of this machine hosts and that speaks `protocol` there, by way of that
    /// process, which listens at `socket`. Concurrency, health, tokens and access are that process's business.
    #[must_use]
    pub fn to_local_peer(
        protocol: AppProtocol,
        socket: PathBuf,
        app: PeerApp,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        // Between the two processes there is no TLS, whatever the app insists on.
        let protocol = match protocol {
            AppProtocol::Https => AppProtocol::Http,
            AppProtocol::Grpcs => AppProtocol::Grpc,
            plain => plain,
        };
        let target = AppTarget { protocol, host: String::new(), port: 0, socket: Some(socket) };
        Self::leading_to(target, None, ChannelSettings::default(), (Some(app), None), world)
    }

    /// A channel to the app `app_id` of `namespace`, which a runtime of another host has and which speaks `protocol`
    /// there, by way of that runtime at `address`. The caller is proved by `credentials`; concurrency, health, tokens and
    /// access are that runtime's business.
    #[must_use]
    pub fn to_remote_peer(
        protocol: AppProtocol,
        address: PeerAddress,
        (namespace, app_id): (&str, &str),
        credentials: Arc<dyn PeerCredentials>,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let target = address.clone().into_target(protocol);
        let app = PeerApp::new(app_id, namespace, || ());
        let remote = RemoteApp::new(address, namespace, app_id, credentials);
        let peer = (Some(app), Some(remote));
        Self::leading_to(target, None, ChannelSettings::default(), peer, world)
    }

    /// A channel to whatever speaks HTTP/2 inside `tls` at `address`.
    #[must_use]
    pub fn secured(address: PeerAddress, tls: Arc<ClientTls>, world: Arc<dyn World>) -> Arc<Self> {
        let target = address.into_target(AppProtocol::H2c);
        Self::leading_to(target, Some(tls), ChannelSettings::default(), (None, None), world)
    }

    /// A channel to one endpoint of an external service, whose connections bound the calls.
    pub(crate) fn outside(pool: Arc<Pool>, world: Arc<dyn World>) -> Arc<Self> {
        // Where it leads is the pool's business, and stays so: an outside service is never given another port.
        let (protocol, host) = (AppProtocol::Http, String::new());
        let target = AppTarget { protocol, host, port: 0, socket: None };
        let settings =
            ChannelSettings { max_concurrency: Some(u32::MAX), ..ChannelSettings::default() };
        let channel = Self::leading_to(target.clone(), None, settings, (None, None), world);
        channel.route.store(Arc::new(Route { target, pool: Opaque::new(pool) }));
        channel
    }

    fn leading_to(
        target: AppTarget,
        tls: Option<Arc<ClientTls>>,
        settings: ChannelSettings,
        (peer, remote): (Option<PeerApp>, Option<RemoteApp>),
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let kept =
            if remote.is_some() || tls.is_some() { PoolSettings::peer } else { PoolSettings::near };
        let connections = kept(settings.connect_timeout, settings.idle_for);
        let limit = settings.max_concurrency.unwrap_or(ChannelSettings::CALLS_MAX);
        Arc::new(Self {
            route: ArcSwap::new(Route::new(target, tls, &connections, &world)),
            admission: Admission::new(limit, settings.queue),
            connections,
            headers: settings.headers,
            healthy: AtomicBool::new(true),
            willing: AtomicBool::new(true),
            unready: ArcSwapOption::empty(),
            access: ArcSwapOption::empty(),
            request_filter: ArcSwapOption::empty(),
            inbound: ArcSwapOption::empty(),
            response_hook: OnceLock::new(),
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

    /// What the app speaks.
    #[must_use]
    pub fn protocol(&self) -> AppProtocol {
        self.route.load().target.protocol
    }

    /// Leads it to another port from now on: an app's port may become known only once it runs, and may be another one
    /// when it runs again. Calls under way stay on their connections; unused connections to the old port are closed.
    pub fn set_port(&self, port: u16) {
        self.lead_to(AppTarget { port, ..self.target() });
    }

    fn lead_to(&self, target: AppTarget) {
        if self.target() != target {
            self.route.store(Route::new(target, None, &self.connections, &self.world));
        }
    }

    /// The external host that it leads to, and which of its addresses, once that is known.
    pub(crate) fn home(&self) -> Option<(Arc<Host>, Option<SocketAddr>)> {
        let route = self.route.load();
        route.pool.home().map(|(host, address)| (Arc::clone(host), address))
    }

    /// Whether `other` leads to an address of the same host, so that neither can be reached when the other one cannot:
    /// connections that do not come up at their own address have tried all.
    pub(crate) fn shares_host(&self, other: &Self) -> bool {
        let hosts = self.home().zip(other.home());
        hosts.is_some_and(|((own, _), (other, _))| Arc::ptr_eq(&own, &other))
    }

    fn pool(&self) -> Arc<Pool> {
        Arc::clone(&*self.route.load().pool)
    }

    /// Sends a request whose answer must begin by `deadline`; both bodies stream. Of the request's URI only path and
    /// query count; of its headers, those that belong to a single connection stay behind. Dropping the future, or later
    /// the response's body, cancels the call.
    ///
    /// # Errors
    /// [`CallError`] when there is no answer. Any status is an answer.
    pub async fn send(
        &self,
        request: Request<Body>,
        deadline: Deadline,
    ) -> Result<Response<Body>, CallError> {
        self.send_with(request, Timeouts::until(deadline)).await
    }

    /// Sends a request with time limits of its own.
    ///
    /// # Errors
    /// [`CallError`] when there is no answer.
    pub async fn send_with(
        &self,
        mut request: Request<Body>,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        strip_hop_by_hop(request.headers_mut());
        self.exchange(&mut Outgoing::new(request).await, timeouts).await
    }

    /// Like [`AppChannel::send_with`] to the app beside us, unless `withdrawn` ends before the call is admitted: then the
    /// app sees nothing of it, and the error is that of a call whose turn did not come.
    ///
    /// # Errors
    /// [`CallError`] when there is no answer.
    pub async fn send_unless(
        &self,
        withdrawn: impl Future<Output = ()>,
        mut request: Request<Body>,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        let pool = self.pool();
        let permit = tokio::select! {
            biased;
            () = withdrawn => {
                let target = pool.name().to_owned();
                return Err(CallError::Timeout { target, waiting_for: Phase::Turn });
            }
            permit = self.admission.enter(&*self.world, timeouts, pool.name()) => permit?,
        };
        strip_hop_by_hop(request.headers_mut());
        let mut request = Outgoing::new(request).await;
        self.add_headers(&mut request);
        pool.exchange(&mut request, timeouts, Some(permit)).await
    }

    /// Sends a request past the concurrency limit: for health probes, which must not fail because the app is busy.
    ///
    /// # Errors
    /// [`CallError`] when there is no answer.
    pub async fn probe(
        &self,
        request: Request<Body>,
        deadline: Deadline,
    ) -> Result<Response<Body>, CallError> {
        let mut request = Outgoing::new(request).await;
        self.add_headers(&mut request);
        self.pool().exchange(&mut request, Timeouts::until(deadline), None).await
    }

    pub(crate) async fn exchange(
        &self,
        request: &mut Outgoing,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        self.add_headers(request);
        let pool = match &self.remote {
            None => self.pool(),
            Some(remote) => {
                let caller = request.info.as_deref().and_then(|info| info.caller.as_ref());
                remote.pool(caller, &self.connections, &self.world)?
            }
        };
        let permit = self.admission.enter(&*self.world, timeouts, pool.name()).await?;
        let Some(peer) = &self.peer else {
            return pool.exchange(request, timeouts, Some(permit)).await;
        };
        // The other runtime may have taken the request and say that the app has not; it is sent to another one then.
        let spare = request.replay();
        peer.address(request, timeouts, &*self.world);
        let refused = match pool.exchange(request, timeouts, Some(permit)).await {
            Ok(answer) => match peers::read(answer, &*self.world) {
                Ok(answer) => return Ok(answer),
                Err(refused) => refused,
            },
            Err(mut error) => {
                // Another host that does not answer may do so in a moment, and discovery knows of its endpoints.
                if self.remote.is_none() && peer.is_gone(&error) {
                    self.set_healthy(false);
                    error = CallError::Away { app: peer.app_id().to_owned() };
                }
                error
            }
        };
        match spare.filter(|_| refused.nothing_sent()) {
            Some(spare) => *request = spare,
            // What the next one gets is as it was, but for a stream that is gone.
            None => peers::strip(request.headers_mut()),
        }
        Err(refused)
    }

    /// Asks the runtime of another host, as `caller`, what the app speaks there, and takes that for granted from now on.
    /// The runtime answers itself and at once, so this also tells whether it is there, and its time.
    ///
    /// # Errors
    /// [`CallError`] when there is no answer, or there is no such app.
    pub async fn learn(
        &self,
        caller: Caller,
        deadline: Deadline,
    ) -> Result<AppDescription, CallError> {
        let mut question = Request::new(body::empty());
        *question.uri_mut() = http::Uri::from_static("/");
        let mut question = Outgoing::new(question).await;
        question.info = Some(Arc::new(CallInfo::question(caller)));
        let answer = self.exchange(&mut question, Timeouts::until(deadline)).await?;
        let described = answer.extensions().get::<AppDescription>();
        let described = *described.ok_or_else(|| CallError::Broken {
            target: self.pool().name().to_owned(),
            nothing_sent: true,
            source: "it does not say what the app speaks".into(),
        })?;
        self.lead_to(AppTarget { protocol: described.protocol, ..self.target() });
        Ok(described)
    }

    /// Whether it leads to an app of another process.
    #[must_use]
    pub fn is_peer(&self) -> bool {
        self.peer.is_some()
    }

    /// Whether it leads to an app of another host.
    pub(crate) fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// Whether the process that has the app was found to be gone. How well the app is, that process would know.
    pub(crate) fn is_gone(&self) -> bool {
        self.is_peer() && !self.healthy.load(Ordering::Acquire)
    }

    /// Whether no connection came up lately, or its process is silent: another instance, if there is one, is the better
    /// choice for a while.
    pub(crate) fn is_away(&self) -> bool {
        match &self.remote {
            _ if self.peer.as_ref().is_some_and(PeerApp::is_suspected) => true,
            Some(remote) => remote.is_away(),
            None => self.route.load().pool.is_away(),
        }
    }

    fn add_headers(&self, request: &mut Outgoing) {
        for (name, value) in &self.headers {
            request.head.headers.insert(name.clone(), value.clone());
        }
    }

    /// Waits until something listens at the app's address, trying every `every`. Never returns if nothing ever does.
    pub async fn wait_until_open(&self, every: Duration) {
        while self.pool().probe().await.is_err() {
            self.world.sleep(every.max(Duration::from_millis(1))).await;
        }
    }

    /// Whether calls are let through: the app is well and takes some. True until something else is known.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.healthy.load(Ordering::Acquire) && self.willing.load(Ordering::Acquire)
    }

    /// Sets whether the app reports itself as ready for calls. Its health is separate: [`AppChannel::set_healthy`].
    pub fn set_ready(&self, willing: bool) {
        self.willing.store(willing, Ordering::Release);
    }

    /// Says what the app does not do at the moment, though it takes calls.
    pub fn set_unready(&self, unready: &BTreeSet<String>) {
        self.unready.store((!unready.is_empty()).then(|| Arc::new(unready.clone())));
    }

    /// Whether calls are let through that have these requirements.
    pub(crate) fn takes(&self, required: &Requirements) -> bool {
        self.is_healthy() && self.missing(required).is_none()
    }

    /// What is required and the app does not do at the moment.
    pub(crate) fn missing(&self, required: &Requirements) -> Option<String> {
        if required.is_empty() {
            return None;
        }
        let unready = self.unready.load();
        required.missing(unready.as_deref()?).map(ToOwned::to_owned)
    }

    /// Says whether calls are let through. [`AppChannel::send`] does not look at it; invocation does.
    pub fn set_healthy(&self, healthy: bool) {
        self.healthy.store(healthy, Ordering::Release);
    }

    /// Who may invoke the app; `None` for all callers.
    #[must_use]
    pub fn access(&self) -> Option<Arc<AccessList>> {
        self.access.load_full()
    }

    /// Replaces the list of who may invoke the app.
    pub fn set_access(&self, access: Option<Arc<AccessList>>) {
        self.access.store(access);
    }

    /// How many calls are under way.
    #[must_use]
    pub fn calls(&self) -> usize {
        self.admission.in_flight()
    }
}

impl fmt::Debug for AppChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let route = self.route.load();
        write!(f, "AppChannel({} {})", route.target.protocol, route.pool.name())
    }
}

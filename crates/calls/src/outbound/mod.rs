//! The outbound HTTP client for external services: plain or TLS, HTTP/1.1 or HTTP/2 as negotiated, directly or through a proxy.

mod backends;
mod redirects;

pub use redirects::Redirects;
pub(crate) use redirects::{FirstHop, is_redirected};

use crate::{
    Base, Body, CallError, ClientTls, ConnectionLimits, External, HttpEndpoint, Instances,
    ServiceLocation, Target, TcpHost, Timeouts, body,
    directory::external::{Network, next_hop},
    discovery::DnsClient,
    failover::any_instance,
    http_client::{
        Address, AddressScope, Connector, Dialer, Host, Outgoing, Protocol, Proxies, ProxyRoute,
        Reach, RetryMemory, Security, Upload,
    },
    strip_hop_by_hop,
};
use backends::Backends;
use http::{Request, Response};
use outrigger_kernel::{BoxFuture, World};
use parking_lot::Mutex;
use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

/// The maximum number of origins whose connections are kept.
const ORIGINS_MAX: usize = 256;

/// The extension of a request that [`OutboundClient::send`] sends without a proxy.
#[derive(Clone, Copy, Debug)]
pub struct NoProxy;

/// How external services are reached.
#[derive(Clone, Debug)]
pub struct OutboundSettings {
    /// The connect timeout.
    pub connect_timeout: Duration,
    /// How long a connection may be unused before it is closed.
    pub idle_for: Duration,
    /// The addresses that may be connected to.
    pub scope: AddressScope,
}

impl Default for OutboundSettings {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(10),
            idle_for: Duration::from_secs(60),
            scope: AddressScope::Anywhere,
        }
    }
}

/// Calls external services, keeping connections to each.
pub struct OutboundClient {
    pub(crate) settings: OutboundSettings,
    world: Arc<dyn World>,
    pub(crate) dns: DnsClient,
    proxies: Proxies,
    /// For streamed bodies that a redirect may ask for again.
    retry_memory: RetryMemory,
    origins: Mutex<HashMap<Origin, KnownOrigin>>,
    backends: Backends,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Origin {
    /// Scheme, host and port.
    root: String,
    /// The identity of the TLS configuration. Two endpoints at one address may differ in it, and must not share
    /// connections.
    tls: usize,
    reach: Reach,
}

struct KnownOrigin {
    /// Also keeps the TLS configuration alive, so that its address in `Origin::tls` is not reused.
    external: Arc<External>,
    used: u64,
}

impl OutboundClient {
    /// A client without connections yet, which uses the proxies that the environment names.
    #[must_use]
    pub fn new(settings: OutboundSettings, world: Arc<dyn World>) -> Arc<Self> {
        Self::with_proxies(settings, Proxies::read(&|name| std::env::var(name).ok()), world)
    }

    pub(crate) fn with_proxies(
        settings: OutboundSettings,
        proxies: Proxies,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let dns = DnsClient::system(Arc::clone(&world));
        let retry_memory = RetryMemory::default();
        Arc::new(Self {
            settings,
            world,
            dns,
            proxies,
            retry_memory,
            origins: Mutex::default(),
            backends: Backends::default(),
        })
    }

    /// Sends a request to `base`; path and query of its URI are appended to the base's path. Redirects are followed only if the
    /// request has the extension [`Redirects`]. Its body is then held in memory.
    ///
    /// # Errors
    /// [`CallError`] when there is no response.
    pub fn send<'a>(
        &'a self,
        base: &'a Base,
        tls: Option<&'a Arc<ClientTls>>,
        mut request: Request<Body>,
        timeouts: Timeouts,
    ) -> BoxFuture<'a, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            strip_hop_by_hop(request.headers_mut());
            let mut outgoing = Outgoing::new(request);
            Target::Url(base.clone()).address(&mut outgoing)?;

            let service = self.shared(base, tls);
            let instances = match outgoing.head.extensions.get::<NoProxy>() {
                Some(NoProxy) => service.as_backend().instances(),
                None => service.instances(),
            };
            let Some(&redirects) = outgoing.head.extensions.get::<Redirects>() else {
                return any_instance(&instances, &mut outgoing, &timeouts, None).await;
            };

            if !outgoing.upload.replayable() {
                let upload = std::mem::replace(&mut outgoing.upload, Upload::Gone);
                let content = body::collect(upload.into_body(), usize::MAX).await;
                let content = content.map_err(|error| CallError::RequestBody(error.into()))?;
                outgoing.upload = Upload::Whole(content);
            }
            let first = FirstHop { base, tls, instances: &instances, preferred: None };
            self.send_following(redirects, first, &mut outgoing, timeouts).await
        })
    }

    /// `target` as a gateway's backend: it is reached without a proxy, and requests and redirects pass as they are.
    #[must_use]
    pub fn backend(&self, target: &Target) -> Target {
        let as_backend = |mut endpoint: HttpEndpoint| {
            let service = endpoint
                .own
                .take()
                .unwrap_or_else(|| self.shared(&endpoint.base, endpoint.tls.as_ref()));
            endpoint.own = Some(Arc::clone(service.as_backend()));
            endpoint
        };
        Target::Endpoint(match target {
            Target::App(_) => return target.clone(),
            Target::Endpoint(endpoint) => {
                self.backends.of(endpoint, || as_backend(HttpEndpoint::clone(endpoint)))
            }
            Target::Url(base) => Arc::new(as_backend(HttpEndpoint {
                name: base.as_str().to_owned(),
                base: base.clone(),
                headers: Vec::new(),
                tls: None,
                own: None,
            })),
        })
    }

    /// Makes connections to `base` for another HTTP/2 client.
    #[must_use]
    pub fn dialer(&self, base: &Base) -> Dialer {
        let proxy = self.proxy_route(base);
        let next = next_hop(base, proxy.as_deref());
        let host = Host::new(next.host(), next.port(), self.settings.scope, None);
        let address = Address::External {
            host,
            home: None,
            server_name: base.host().to_owned(),
            authority: base.authority().clone(),
            proxy,
        };

        let timeout = self.settings.connect_timeout;
        let connector = Connector::new(address, Protocol::Http2, Security::Plain, timeout);
        Dialer { connector: Arc::new(connector), world: Arc::clone(&self.world) }
    }

    /// A host for plain connections, which take no proxy. The addresses of its name are cached.
    #[must_use]
    pub fn tcp_host(&self, name: &str, port: u16) -> TcpHost {
        TcpHost::new(name, port, self.dns.clone())
    }

    fn proxy_route(&self, base: &Base) -> Option<Arc<ProxyRoute>> {
        self.usable_proxies()?.route(base)
    }

    fn usable_proxies(&self) -> Option<&Proxies> {
        match self.settings.scope {
            AddressScope::Anywhere => Some(&self.proxies),
            AddressScope::Public => None,
        }
    }

    /// What a service needs in order to connect to those of its addresses that are within `reach`.
    fn network(&self, reach: Reach) -> Network<'_> {
        Network {
            world: &self.world,
            dns: &self.dns,
            proxies: self.usable_proxies(),
            reach,
            connect_timeout: self.settings.connect_timeout,
            idle_for: self.settings.idle_for,
        }
    }

    /// Creates the service `base` with its own connections. `name` identifies it in errors and policies.
    #[must_use]
    pub fn external(
        &self,
        name: &str,
        base: &Base,
        tls: Option<&Arc<ClientTls>>,
        location: ServiceLocation<'_>,
        limits: ConnectionLimits,
    ) -> Arc<External> {
        let network = self.network(self.settings.scope.into());
        External::new(name, base, tls, location, limits, Protocol::Http1, network)
    }

    /// The same for a service at its URL that speaks HTTP/2 even without TLS, as gRPC servers do.
    #[must_use]
    pub fn external_http2(
        &self,
        name: &str,
        base: &Base,
        limits: ConnectionLimits,
    ) -> Arc<External> {
        let network = self.network(self.settings.scope.into());
        External::new(name, base, None, ServiceLocation::Url, limits, Protocol::Http2, network)
    }

    /// The current instances of an endpoint.
    pub(crate) fn instances(&self, endpoint: &HttpEndpoint) -> Arc<Instances> {
        match &endpoint.own {
            Some(service) => service.instances(),
            None => self.shared(&endpoint.base, endpoint.tls.as_ref()).instances(),
        }
    }

    /// The service `base`, with the connections that all calls by URL to its origin share.
    pub(crate) fn shared(&self, base: &Base, tls: Option<&Arc<ClientTls>>) -> Arc<External> {
        self.shared_within(self.settings.scope.into(), base, tls)
    }

    /// The same, at those of its addresses that are within `reach`.
    fn shared_within(
        &self,
        reach: Reach,
        base: &Base,
        tls: Option<&Arc<ClientTls>>,
    ) -> Arc<External> {
        let identity = tls.map_or(0, |tls| Arc::as_ptr(tls).addr());
        let origin = Origin { root: base.root().to_owned(), tls: identity, reach };
        let now = self.world.mono().0;
        let mut origins = self.origins.lock();
        if let Some(known) = origins.get_mut(&origin) {
            known.used = now;
            return Arc::clone(&known.external);
        }

        if origins.len() >= ORIGINS_MAX {
            // Calls in flight keep their connections; only idle ones are lost.
            let oldest = origins.iter().min_by_key(|(_, known)| known.used);
            if let Some(oldest) = oldest.map(|(origin, _)| origin.clone()) {
                origins.remove(&oldest);
            }
        }

        let external = External::new(
            base.root(),
            base,
            tls,
            ServiceLocation::Url,
            ConnectionLimits::default(),
            Protocol::Http1,
            self.network(reach),
        );
        origins.insert(origin, KnownOrigin { external: Arc::clone(&external), used: now });
        external
    }
}

impl fmt::Debug for OutboundClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origins = self.origins.lock();
        write!(f, "OutboundClient({} origins)", origins.len())
    }
}

//! The outbound HTTP client for external services: plain or TLS, HTTP/1.1 or HTTP/2 as negotiated.

use crate::{
    Base, Body, CallError, External, HttpEndpoint, Instances, Target, Timeouts,
    discovery::DnsClient,
    external::ServiceLocation,
    http_client::{Outgoing, Protocol},
    invoke::any_instance,
    strip_hop_by_hop,
};
use http::{Request, Response};
use outrigger_kernel::{BoxFuture, World};
use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

pub use crate::http_client::{BadTls, ClientTls};

/// The maximum number of origins whose connections are kept.
const ORIGINS_MAX: usize = 256;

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

/// The limits on the connections to each address of one service; `None` means the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The maximum number of connections.
    pub max: Option<u32>,
    /// The rate limit on new connections, with a burst of the same size.
    pub per_second: Option<u32>,
    /// The maximum age of a connection, with 20% jitter.
    pub age_max: Option<Duration>,
    /// How long a connection may be idle before it is closed.
    pub idle_for: Option<Duration>,
}

/// The addresses that calls to external services may go to. It is checked after name resolution, on the address that is
/// then connected to, so DNS rebinding cannot bypass it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressScope {
    /// Any address.
    #[default]
    Anywhere,
    /// Only addresses of the public internet: not this machine, not the local network, not a cloud's metadata service.
    Public,
}

/// Calls external services, keeping connections to each.
pub struct OutboundClient {
    settings: OutboundSettings,
    world: Arc<dyn World>,
    dns: DnsClient,
    origins: Mutex<HashMap<Origin, KnownOrigin>>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Origin {
    /// Scheme, host and port.
    root: String,
    /// The identity of the TLS configuration. Two endpoints at one address may differ in it, and must not share
    /// connections.
    tls: usize,
}

struct KnownOrigin {
    /// Also keeps the TLS configuration alive, so that its address in `Origin::tls` is not reused.
    external: Arc<External>,
    used: u64,
}

impl OutboundClient {
    /// A client without connections yet.
    #[must_use]
    pub fn new(settings: OutboundSettings, world: Arc<dyn World>) -> Arc<Self> {
        let dns = DnsClient::system(Arc::clone(&world));
        Arc::new(Self { settings, world, dns, origins: Mutex::default() })
    }

    /// Sends a request to `base`; path and query of its URI are appended to the base's path. Redirects are not
    /// followed.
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
            let mut outgoing = Outgoing::new(request).await;
            Target::Url(base.clone()).address(&mut outgoing)?;
            any_instance(&self.shared(base, tls).instances(), &mut outgoing, timeouts, None).await
        })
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
        let context = (&self.settings, &self.dns, &self.world);
        External::new(name, base, tls, location, limits, Protocol::Http1, context)
    }

    /// The same for a service at its URL that speaks HTTP/2 even without TLS, as gRPC servers do.
    #[must_use]
    pub fn external_http2(
        &self,
        name: &str,
        base: &Base,
        limits: ConnectionLimits,
    ) -> Arc<External> {
        let context = (&self.settings, &self.dns, &self.world);
        External::new(name, base, None, ServiceLocation::Url, limits, Protocol::Http2, context)
    }

    /// The current instances of an endpoint.
    pub(crate) fn instances(&self, endpoint: &HttpEndpoint) -> Arc<Instances> {
        match &endpoint.own {
            Some(own) => own.instances(),
            None => self.shared(&endpoint.base, endpoint.tls.as_ref()).instances(),
        }
    }

    /// The service `base`, with the connections that all calls by URL to its origin share.
    pub(crate) fn shared(&self, base: &Base, tls: Option<&Arc<ClientTls>>) -> Arc<External> {
        let identity = tls.map_or(0, |tls| Arc::as_ptr(tls).addr());
        let origin = Origin { root: base.root().to_owned(), tls: identity };
        let now = self.world.mono().0;
        let mut origins = self.origins.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = origins.get_mut(&origin) {
            known.used = now;
            return Arc::clone(&known.external);
        }
        if origins.len() >= ORIGINS_MAX {
            // Calls in flight keep their connections; only idle ones are lost.
            let oldest = origins.iter().min_by_key(|(_, known)| known.used);
            let oldest = oldest.map(|(origin, _)| origin.clone());
            oldest.and_then(|origin| origins.remove(&origin));
        }
        let external = self.external(
            base.root(),
            base,
            tls,
            ServiceLocation::Url,
            ConnectionLimits::default(),
        );
        origins.insert(origin, KnownOrigin { external: Arc::clone(&external), used: now });
        external
    }
}

impl fmt::Debug for OutboundClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origins = self.origins.lock().unwrap_or_else(PoisonError::into_inner);
        write!(f, "OutboundClient({} origins)", origins.len())
    }
}

//! The outbound HTTP client for external services: plain or TLS, HTTP/1.1 or HTTP/2 as negotiated.

use crate::{
    Base, Body, CallError, External, HttpEndpoint, Instances, Target, Timeouts,
    discovery::DnsClient,
    external::ServiceLocation,
    invoke::{Outgoing, any_instance, strip_hop_by_hop},
};
use http::{Request, Response};
use outrigger_kernel::World;
use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

pub use crate::http_client::{BadTls, ClientTls};

/// How many different external services are remembered with their connections.
const ORIGINS_MAX: usize = 256;

/// How external services are reached.
#[derive(Clone, Debug)]
pub struct OutboundSettings {
    /// How long making a connection may take.
    pub connect_timeout: Duration,
    /// How long a connection may be unused before it is closed.
    pub idle_for: Duration,
    /// Which addresses a name may lead to.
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

/// What holds for the connections to each address of one service; what is left out is as everywhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// How many at once.
    pub max: Option<u32>,
    /// How many are made in a second, after as many at once.
    pub per_second: Option<u32>,
    /// For how long one is used, give or take a fifth.
    pub age_max: Option<Duration>,
    /// For how long one may be unused before it is closed.
    pub idle_for: Option<Duration>,
}

/// Which addresses calls to external services may go to. Looked at after names are resolved, on the address that is then
/// connected to, so a name cannot be pointed elsewhere in between.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressScope {
    /// All of them.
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
    /// Which identity and trust; two endpoints at one address may differ in it, and must not share connections.
    tls: usize,
}

struct KnownOrigin {
    /// Holds the identity as well, so that its number is not given to another one.
    outside: Arc<External>,
    used: u64,
}

impl OutboundClient {
    /// A client without connections yet.
    #[must_use]
    pub fn new(settings: OutboundSettings, world: Arc<dyn World>) -> Arc<Self> {
        let dns = DnsClient::system(Arc::clone(&world));
        Arc::new(Self { settings, world, dns, origins: Mutex::default() })
    }

    /// Sends a request to `base`; of its URI, path and query are appended to the base's path. The answer is handed back
    /// as it is: redirects are not followed.
    ///
    /// # Errors
    /// [`CallError`] when there is no answer.
    pub async fn send(
        &self,
        base: &Base,
        tls: Option<&Arc<ClientTls>>,
        mut request: Request<Body>,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        strip_hop_by_hop(request.headers_mut());
        let mut outgoing = Outgoing::new(request).await;
        Target::Url(base.clone()).address(&mut outgoing)?;
        any_instance(&self.shared(base, tls).instances(), &mut outgoing, timeouts, None).await
    }

    /// The service `base` with connections of its own. The name is what errors and policies call it.
    #[must_use]
    pub fn outside(
        &self,
        name: &str,
        base: &Base,
        tls: Option<&Arc<ClientTls>>,
        location: ServiceLocation<'_>,
        limits: ConnectionLimits,
    ) -> Arc<External> {
        let means = (&self.settings, &self.dns, &self.world);
        External::new(name, base, tls, location, limits, means)
    }

    /// The instances of an endpoint as of now.
    pub(crate) fn instances(&self, endpoint: &HttpEndpoint) -> Arc<Instances> {
        match &endpoint.own {
            Some(own) => own.instances(),
            None => self.shared(&endpoint.base, endpoint.tls.as_ref()).instances(),
        }
    }

    /// The service `base` with the connections that all have who call it by its URL.
    pub(crate) fn shared(&self, base: &Base, tls: Option<&Arc<ClientTls>>) -> Arc<External> {
        let identity = tls.map_or(0, |tls| Arc::as_ptr(tls).addr());
        let origin = Origin { root: base.root().to_owned(), tls: identity };
        let now = self.world.mono().0;
        let mut origins = self.origins.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = origins.get_mut(&origin) {
            known.used = now;
            return Arc::clone(&known.outside);
        }
        if origins.len() >= ORIGINS_MAX {
            // Calls under way keep their connections; only what was kept for later is lost.
            let oldest = origins.iter().min_by_key(|(_, known)| known.used);
            let oldest = oldest.map(|(origin, _)| origin.clone());
            oldest.and_then(|origin| origins.remove(&origin));
        }
        let outside =
            self.outside(base.root(), base, tls, ServiceLocation::Url, ConnectionLimits::default());
        origins.insert(origin, KnownOrigin { outside: Arc::clone(&outside), used: now });
        outside
    }
}

impl fmt::Debug for OutboundClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origins = self.origins.lock().unwrap_or_else(PoisonError::into_inner);
        write!(f, "OutboundClient({} origins)", origins.len())
    }
}

//! An external service and its current instances, one for each resolved address.
//!
//! ```text
//!   host of its URL ---.
//!   endpoints in settings --+--> Host --DNS--> a channel for each address --> Instances, as those of an app
//!   SRV records ---------'
//! ```
//!
//! So calls go round-robin over the addresses of a name, a balancer chooses and ejects among them, and a call fails
//! over from an unreachable one. Until a first connection has shown which address family works, a host has a single
//! channel, which connects to the first address that answers and stays with it. Behind a proxy, the addresses are the proxy's.

use super::instances::{Instances, Member};
use crate::{
    AppChannel, Base, CallError, ClientTls, Timeouts,
    discovery::{
        Discovery, DiscoverySettings, DnsClient, DnsSource, ENDPOINTS_MAX, Endpoint,
        EndpointAddress, Source,
    },
    http_client::{
        Address, Host, Pool, PoolSettings, Protocol, Proxies, ProxyRoute, Reach, Security,
    },
};
use outrigger_kernel::{Deadline, World};
use outrigger_resilience::WEIGHT_MAX;
use parking_lot::Mutex;
use std::{
    fmt, io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// An external service with connections of its own.
pub struct External {
    name: String,
    base: Base,
    /// Whether connections have TLS. Those to a stub do not, whatever the URL says.
    is_secure: bool,
    /// What connections without TLS speak, since they cannot negotiate it.
    cleartext: Protocol,
    tls: Option<Arc<ClientTls>>,
    connections: PoolSettings,
    world: Arc<dyn World>,
    scope: Reach,
    proxy: Option<Arc<ProxyRoute>>,
    /// Whether it is a gateway's backend, and the copy that is one: see [`External::as_backend`].
    is_backend: bool,
    backend: OnceLock<Arc<Self>>,
    dns: DnsClient,
    /// The discovery of its endpoints, if SRV records are used.
    records: Option<SrvDiscovery>,
    resolved: Mutex<Resolved>,
}

/// The discovery of SRV records, which starts with the first call.
struct SrvDiscovery {
    source: Arc<dyn Source>,
    discovery: OnceLock<Discovery>,
}

/// An endpoint of the service, and the host that resolves its name or address.
struct EndpointHost {
    endpoint: Endpoint,
    host: Arc<Host>,
}

struct Resolved {
    /// The version of the SRV endpoint set that `hosts` was made from.
    found: u64,
    hosts: Vec<EndpointHost>,
    /// The combined version of the hosts' addresses that `instances` was made from.
    version: u64,
    instances: Arc<Instances>,
}

impl Resolved {
    fn empty(name: &str) -> Mutex<Self> {
        let instances = Arc::new(Instances::new(name, "", Vec::new(), None, None));
        Mutex::new(Self { found: 0, hosts: Vec::new(), version: 0, instances })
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

/// The network as the client that makes an [`External`] sees it.
pub(crate) struct Network<'a> {
    pub(crate) world: &'a Arc<dyn World>,
    pub(crate) dns: &'a DnsClient,
    /// The proxies, unless the client may use none.
    pub(crate) proxies: Option<&'a Proxies>,
    /// The addresses that may be connected to.
    pub(crate) reach: Reach,
    pub(crate) connect_timeout: Duration,
    /// How long a connection may be unused, unless the service has its own limit.
    pub(crate) idle_for: Duration,
}

/// How an external service is located.
#[derive(Clone, Copy, Debug)]
pub enum ServiceLocation<'a> {
    /// By the host of its URL.
    Url,
    /// At these endpoints.
    Endpoints(&'a [Endpoint]),
    /// By the SRV records of this name.
    Records(&'a str),
}

impl External {
    /// The service `base`. Whatever the location, the host of `base` is used for the `Host` header and for TLS
    /// verification.
    pub(crate) fn new(
        name: &str,
        base: &Base,
        tls: Option<&Arc<ClientTls>>,
        location: ServiceLocation<'_>,
        limits: ConnectionLimits,
        cleartext: Protocol,
        network: Network<'_>,
    ) -> Arc<Self> {
        let Network { world, dns, proxies, reach, connect_timeout, idle_for } = network;
        let stub = world.sandbox().and_then(|sandbox| sandbox.stub_address(base.host()));
        let stub = stub.map(|at| [Endpoint::host(&at.ip().to_string(), at.port())]);
        let location = stub.as_ref().map_or(location, |stub| ServiceLocation::Endpoints(stub));
        let idle_for = limits.idle_for.unwrap_or(idle_for);
        let defaults = PoolSettings::external(connect_timeout, idle_for);
        let connections = PoolSettings {
            http1_max: limits.max.or(defaults.http1_max),
            connects_per_second: limits.per_second.or(defaults.connects_per_second),
            age_max: limits.age_max.or(defaults.age_max),
            ..defaults
        };

        let records = match location {
            ServiceLocation::Records(name) => {
                let source = Arc::new(DnsSource::services(dns.clone(), name).by_host());
                Some(SrvDiscovery { source, discovery: OnceLock::new() })
            }
            ServiceLocation::Url | ServiceLocation::Endpoints(_) => None,
        };

        let proxy = match location {
            ServiceLocation::Url => proxies.and_then(|proxies| proxies.route(base)),
            // A proxy would look up the URL's host, and ignore these.
            ServiceLocation::Endpoints(_) | ServiceLocation::Records(_) => None,
        };
        let external = Self {
            name: name.to_owned(),
            base: base.clone(),
            is_secure: base.https() && stub.is_none(),
            cleartext,
            tls: tls.cloned(),
            connections,
            world: Arc::clone(world),
            // The proxy itself may well be on this machine.
            scope: if proxy.is_some() { Reach::Anywhere } else { reach },
            proxy,
            is_backend: false,
            backend: OnceLock::new(),
            dns: dns.clone(),
            records,
            resolved: Resolved::empty(name),
        };

        match location {
            ServiceLocation::Url => {
                let next = next_hop(base, external.proxy.as_deref());
                external.set_endpoints(&[Endpoint::host(next.host(), next.port())], 0);
            }
            ServiceLocation::Endpoints(endpoints) => external.set_endpoints(endpoints, 0),
            ServiceLocation::Records(_) => {}
        }
        Arc::new(external)
    }

    /// The same service as a gateway's backend: it is reached without a proxy, and requests and redirects pass as they are.
    pub(crate) fn as_backend(&self) -> &Arc<Self> {
        self.backend.get_or_init(|| {
            let records = self.records.as_ref().map(|records| SrvDiscovery {
                source: Arc::clone(&records.source),
                discovery: OnceLock::new(),
            });
            let backend = Self {
                name: self.name.clone(),
                base: self.base.clone(),
                tls: self.tls.clone(),
                connections: self.connections.clone(),
                world: Arc::clone(&self.world),
                proxy: None,
                is_backend: true,
                backend: OnceLock::new(),
                dns: self.dns.clone(),
                records,
                resolved: Resolved::empty(&self.name),
                ..*self
            };

            let endpoints = match self.proxy {
                Some(_) => vec![Endpoint::host(self.base.host(), self.base.port())],
                None => self
                    .resolved
                    .lock()
                    .hosts
                    .iter()
                    .map(|endpoint_host| endpoint_host.endpoint.clone())
                    .collect(),
            };
            backend.set_endpoints(&endpoints, 0);
            Arc::new(backend)
        })
    }

    pub(crate) fn is_backend(&self) -> bool {
        self.is_backend
    }

    /// The current instances; the same `Arc` until endpoints or addresses change.
    pub(crate) fn instances(&self) -> Arc<Instances> {
        let found = self.records.as_ref().map(|records| self.discovery(records).present());
        let before = self.resolved.lock().found;
        if let Some(found) = found.filter(|found| found.version != before) {
            self.set_endpoints(&found.endpoints, found.version);
        }
        let mut resolved = self.resolved.lock();
        let version = version(&resolved.hosts);
        if resolved.version != version {
            resolved.instances = self.build_instances(&resolved);
            resolved.version = version;
        }
        Arc::clone(&resolved.instances)
    }

    /// The current instances, after waiting for the first SRV lookup if needed.
    ///
    /// # Errors
    /// [`CallError::Connect`] when the SRV records yield no endpoint.
    pub(crate) async fn found(&self, timeouts: Timeouts) -> Result<Arc<Instances>, CallError> {
        let instances = self.instances();
        let Some(records) = &self.records else { return Ok(instances) };
        if !instances.channels().is_empty() {
            return Ok(instances);
        }

        let soon = Deadline::after(&*self.world, self.connections.connect_timeout);
        let deadline = timeouts.ends(&*self.world).map_or(soon, |ends| ends.earliest(soon));
        let set = self.discovery(records).settled(deadline).await;
        let instances = self.instances();
        if !instances.channels().is_empty() {
            return Ok(instances);
        }
        let reason = set
            .stale
            .as_ref()
            .map_or_else(|| "there are no usable SRV records".to_owned(), ToString::to_string);
        Err(CallError::Connect { target: self.name.clone(), source: io::Error::other(reason) })
    }

    /// Requests an early SRV lookup, because the service was unreachable and may have moved.
    pub(crate) fn refresh_soon(&self) {
        if let Some(discovery) = self.records.as_ref().and_then(|records| records.discovery.get()) {
            discovery.refresh();
        }
    }

    fn discovery<'a>(&self, records: &'a SrvDiscovery) -> &'a Discovery {
        records.discovery.get_or_init(|| {
            let world = Arc::clone(&self.world);
            let source = Arc::clone(&records.source);
            Discovery::start(world, source, DiscoverySettings::default(), |_| {})
        })
    }

    /// Replaces the endpoints with those of the set with version `found`. An endpoint that remains keeps its host's
    /// state.
    fn set_endpoints(&self, endpoints: &[Endpoint], found: u64) {
        let mut resolved = self.resolved.lock();
        let endpoint_host = |endpoint: &Endpoint| {
            let existing = resolved
                .hosts
                .iter()
                .find(|endpoint_host| endpoint_host.endpoint.at == endpoint.at);
            let new = |name: &str, port| Host::new(name, port, self.scope, Some(self.dns.clone()));
            let host = match (existing, &endpoint.at) {
                (Some(existing), _) => Arc::clone(&existing.host),
                (None, EndpointAddress::Address(address)) => {
                    new(&address.ip().to_string(), address.port())
                }
                (None, EndpointAddress::Host(host, port)) => new(host, *port),
            };
            EndpointHost { endpoint: endpoint.clone(), host }
        };

        let hosts = endpoints.iter().take(ENDPOINTS_MAX).map(endpoint_host).collect();
        resolved.found = found;
        resolved.hosts = hosts;
        resolved.version = version(&resolved.hosts);
        resolved.instances = self.build_instances(&resolved);
    }

    /// Builds the instances, one for each address. An address that had a channel keeps it.
    fn build_instances(&self, resolved: &Resolved) -> Arc<Instances> {
        let members = resolved.hosts.iter().flat_map(|endpoint_host| {
            let existing = resolved.instances.channels().iter().filter_map(|channel| {
                let (host, home) = channel.home()?;
                Arc::ptr_eq(&host, &endpoint_host.host).then_some((home, channel))
            });
            let existing: Vec<_> = existing.collect();
            let mut homes: Vec<_> = endpoint_host.host.spread().into_iter().map(Some).collect();
            if homes.is_empty() {
                homes = existing.iter().map(|(home, _)| *home).collect();
            }
            if homes.is_empty() {
                homes.push(None);
            }

            let member = |home: Option<SocketAddr>| {
                let same = existing.iter().find(|(existing, _)| *existing == home);
                let channel = same.map_or_else(
                    || self.channel(endpoint_host, home),
                    |(_, same)| Arc::clone(same),
                );
                let Endpoint { weight, priority, zone, .. } = endpoint_host.endpoint.clone();
                Member { channel, weight: weight.min(WEIGHT_MAX), priority, zone, here: true }
            };
            homes.into_iter().map(member).collect::<Vec<_>>()
        });
        let members = members.take(ENDPOINTS_MAX).collect();
        Arc::new(Instances::new(&self.name, "", members, None, None))
    }

    fn channel(&self, endpoint_host: &EndpointHost, home: Option<SocketAddr>) -> Arc<AppChannel> {
        let (protocol, security) = if self.is_secure {
            (Protocol::Negotiated, Security::Checked(self.tls.clone()))
        } else {
            (self.cleartext, Security::Plain)
        };
        let address = Address::External {
            host: Arc::clone(&endpoint_host.host),
            home,
            server_name: self.base.host().to_owned(),
            authority: self.base.authority().clone(),
            proxy: self.proxy.clone(),
        };

        let connections = self.connections.clone();
        let world = Arc::clone(&self.world);
        let pool = Pool::new(address, protocol, security, connections, world);
        AppChannel::external(pool, Arc::clone(&self.world))
    }
}

/// What a connection for `service` goes to.
pub(crate) fn next_hop<'a>(service: &'a Base, route: Option<&'a ProxyRoute>) -> &'a Base {
    route.and_then(|route| route.proxy().ok()).unwrap_or(service)
}

/// A number that changes when the addresses of any host do.
fn version(hosts: &[EndpointHost]) -> u64 {
    hosts.iter().map(|endpoint_host| endpoint_host.host.version()).sum()
}

impl fmt::Debug for External {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "External({})", self.base.as_str())
    }
}

//! DNS service discovery: addresses of a host (A, AAAA), or the hosts and ports of a service (SRV), valid for their TTLs.
//!
//! hickory-resolver sends the queries. This file adds: servers are queried in order, since the first may know names
//! that the others do not, moving on when one fails or is silent; the candidates of a short name are tried one by one,
//! so that a broken domain in the search list does not hide the others; the system's files are read again when they
//! change; and names unknown to DNS go to the system resolver, which may find them by multicast. Only
//! [`super::Discovery`] caches results.

use super::{ENDPOINTS_MAX, Endpoint, FindError, Found, Source};
use crate::NEVER;
use futures_util::{StreamExt, stream::FuturesUnordered};
use hickory_resolver::{
    Hosts, TokioResolver,
    config::{ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts},
    net::{DnsError, NetError, runtime::TokioRuntimeProvider},
    proto::{
        op::Query,
        rr::{Name, RData, RecordType},
    },
};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use parking_lot::Mutex;
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Semaphore;

/// The maximum number of servers queried, as in other resolvers.
const SERVERS_MAX: usize = 3;
/// How long a server may be silent before the next one is queried in parallel.
const NEXT_SERVER_AFTER: Duration = Duration::from_secs(1);
/// The validity of an entry of the hosts file.
const HOSTS_FOR: Duration = Duration::from_secs(60);
/// How long the system's files are cached.
const SYSTEM_FOR: Duration = Duration::from_secs(5);
/// Limits concurrent lookups of the system resolver: each blocks a thread, without a timeout.
static SYSTEM_LOOKUPS: Semaphore = Semaphore::const_new(4);
/// The validity of a result of the system resolver, which gives no TTL.
const SYSTEM_ANSWER_FOR: Duration = Duration::from_secs(30);
/// How many hosts of a service are resolved concurrently.
const HOSTS_AT_ONCE: usize = 8;

/// The DNS configuration, as the text of its files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DnsSettings {
    /// The content of `/etc/resolv.conf`: servers, search list, options.
    pub resolv_conf: String,
    /// The content of `/etc/hosts`.
    pub hosts: String,
    /// Servers that replace those of `resolv_conf`, unless empty.
    pub servers: Vec<SocketAddr>,
}

impl DnsSettings {
    /// This machine's configuration. Files that cannot be read count as empty.
    #[must_use]
    pub fn system() -> Self {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let servers = Vec::new();
        Self { resolv_conf: read("/etc/resolv.conf"), hosts: read("/etc/hosts"), servers }
    }
}

/// DNS records, and their validity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Records<T> {
    /// The records; empty if the name has none.
    pub records: Vec<T>,
    /// How long the result is valid.
    pub valid_for: Duration,
}

impl<T> Records<T> {
    fn map<U>(self, into: impl FnMut(T) -> Option<U>) -> Records<U> {
        let records = self.records.into_iter().filter_map(into).collect();
        Records { records, valid_for: self.valid_for }
    }
}

/// One host of a service, from an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The hosts with the lowest value are used while they are reachable.
    pub priority: u16,
    /// The host's share among those of the same priority.
    pub weight: u16,
    /// The port.
    pub port: u16,
    /// The full name of the host, in lower case, with a dot at its end.
    pub host: String,
}

/// The parsed settings, and the resolvers built from them.
struct Resolver {
    settings: DnsSettings,
    hosts: Hosts,
    search: Vec<Name>,
    ndots: usize,
    /// One resolver for each server, in order.
    servers: Vec<TokioResolver>,
}

impl Resolver {
    fn new(settings: DnsSettings) -> Arc<Self> {
        let (read, _unreadable) =
            resolv_conf::Config::parse_with_errors(settings.resolv_conf.as_bytes());
        let named = settings.servers.iter().copied();
        let found = read.nameservers.iter().map(|ip| SocketAddr::new(ip.into(), 53));
        let servers: Vec<SocketAddr> = match named.len() {
            0 => found.take(SERVERS_MAX).collect(),
            _ => named.take(SERVERS_MAX).collect(),
        };
        let server = |address: &SocketAddr| {
            let connection = |mut connection: ConnectionConfig| {
                connection.port = address.port();
                connection
            };
            let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()].map(connection);
            NameServerConfig::new(address.ip(), true, connections.into())
        };

        let mut options = ResolverOpts::default();
        options.timeout = Duration::from_secs(read.timeout.clamp(1, 30).into());
        options.attempts = usize::try_from(read.attempts.clamp(1, 5)).unwrap_or(1) - 1;
        options.cache_size = 0;

        // Some servers reject EDNS. Without it, long responses come over TCP.
        options.edns0 = false;
        options.use_hosts_file = ResolveHosts::Never;

        let resolver = |address: &SocketAddr| {
            let config = ResolverConfig::from_name_servers(vec![server(address)]);
            let provider = TokioRuntimeProvider::default();
            let builder = TokioResolver::builder_with_config(config, provider);
            builder.with_options(options.clone()).build().ok()
        };
        let mut hosts = Hosts::default();

        // Reading from memory cannot fail; invalid lines are skipped.
        let _read = hosts.read_hosts_conf(settings.hosts.as_bytes());
        let search =
            read.get_last_search_or_domain().filter_map(|name| Name::from_ascii(name).ok());
        Arc::new(Self {
            hosts,
            search: search.collect(),
            ndots: usize::try_from(read.ndots).unwrap_or(1),
            servers: servers.iter().filter_map(resolver).collect(),
            settings,
        })
    }

    /// The full names that `name` may stand for, in the order in which to try them.
    fn candidates(&self, name: Name) -> Vec<Name> {
        if name.is_fqdn() {
            return vec![name];
        }

        let longer =
            self.search.iter().filter_map(|domain| name.clone().append_domain(domain).ok());
        let mut names: Vec<Name> = longer.collect();
        let dots = usize::from(name.num_labels()).saturating_sub(1);
        // The name is also tried without a search domain: first if it has at least `ndots` dots, else last.
        let position = if dots >= self.ndots { 0 } else { names.len() };
        let mut whole = name;
        whole.set_fqdn(true);
        names.insert(position, whole);
        names
    }

    fn in_hosts_file(&self, name: &Name) -> Vec<IpAddr> {
        let known = [RecordType::A, RecordType::AAAA]
            .into_iter()
            .filter_map(|kind| self.hosts.lookup_static_host(&Query::query(name.clone(), kind)));
        known
            .flat_map(|known| {
                known.answers().iter().filter_map(|r| r.data.ip_addr()).collect::<Vec<_>>()
            })
            .collect()
    }

    /// The records of `kinds` of the first candidate name that has any.
    async fn find(
        &self,
        name: Name,
        kinds: &[RecordType],
        world: &dyn World,
    ) -> Result<Records<RData>, FindError> {
        if self.servers.is_empty() {
            let reason = "no DNS server is known: /etc/resolv.conf names none";
            return Err(FindError(reason.to_owned()));
        }

        let mut negative_ttl = Duration::MAX;
        let mut refused = None;
        for name in self.candidates(name) {
            match query_name(&self.servers, &name, kinds, world).await {
                Ok(found) if !found.records.is_empty() => return Ok(found),
                Ok(none) => negative_ttl = negative_ttl.min(none.valid_for),
                Err(error) => {
                    let only_this_name = matches!(error, NetError::Dns(_));
                    refused = Some(FindError(format!("DNS could not resolve {name}: {error}")));
                    if !only_this_name {
                        break;
                    }
                }
            }
        }

        match refused {
            Some(error) => Err(error),
            None => Ok(Records { records: Vec::new(), valid_for: negative_ttl }),
        }
    }
}

/// The records of `kinds` of one full name. Succeeds if one kind has records, even if the query for another fails.
async fn query_name(
    servers: &[TokioResolver],
    name: &Name,
    kinds: &[RecordType],
    world: &dyn World,
) -> Result<Records<RData>, NetError> {
    let queries = kinds.iter().map(|kind| query_servers(servers, name, *kind, world));
    let mut some = Vec::new();
    let mut none = Duration::MAX;
    let mut failure = None;
    let mut valid_for = Duration::MAX;
    for answer in futures_util::future::join_all(queries).await {
        match answer {
            // The negative TTL of a missing family must not shorten the validity of the other.
            Ok(found) if found.records.is_empty() => none = none.min(found.valid_for),
            Ok(found) => {
                valid_for = valid_for.min(found.valid_for);
                some.extend(found.records);
            }
            Err(error) => failure = Some(error),
        }
    }

    match failure {
        Some(error) if some.is_empty() => Err(error),
        _ if some.is_empty() => Ok(Records { records: some, valid_for: none }),
        _ => Ok(Records { records: some, valid_for }),
    }
}

/// Queries the servers in order, staggered, and returns the first result.
async fn query_servers(
    servers: &[TokioResolver],
    name: &Name,
    kind: RecordType,
    world: &dyn World,
) -> Result<Records<RData>, NetError> {
    let mut servers = servers.iter();
    let mut queries = FuturesUnordered::new();
    let mut failure = NetError::Timeout;
    loop {
        queries.extend(servers.next().map(|server| query_server(server, name, kind)));
        let is_last = servers.len() == 0;
        let next_server_at =
            if is_last { NEVER } else { Deadline::after(world, NEXT_SERVER_AFTER) };
        match within(world, next_server_at, queries.next()).await {
            Ok(Some(Ok(found))) => return Ok(found),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_silent) => {}
        }
    }
}

async fn query_server(
    server: &TokioResolver,
    name: &Name,
    kind: RecordType,
) -> Result<Records<RData>, NetError> {
    let seconds = |ttl: Option<u32>| Duration::from_secs(ttl.unwrap_or(0).into());
    match server.lookup(name.clone(), kind).await {
        Ok(found) => {
            let answers = found.answers().iter();
            // The TTLs of CNAME records count too.
            let valid_for = seconds(answers.clone().map(|record| record.ttl).min());
            let records = answers.filter(|record| record.record_type() == kind);
            Ok(Records { records: records.map(|record| record.data.clone()).collect(), valid_for })
        }
        Err(NetError::Dns(DnsError::NoRecordsFound(none))) => {
            Ok(Records { records: Vec::new(), valid_for: seconds(none.negative_ttl) })
        }
        Err(error) => Err(error),
    }
}

/// A DNS client. It caches only its settings.
#[derive(Clone)]
pub struct DnsClient {
    world: Arc<dyn World>,
    /// The resolver, and when its settings were read.
    resolver: Arc<Mutex<(Arc<Resolver>, Mono)>>,
    /// Whether the client follows this machine's settings as they change.
    is_system: bool,
}

impl DnsClient {
    /// A client with these settings.
    #[must_use]
    pub fn new(world: Arc<dyn World>, settings: DnsSettings) -> Self {
        let resolver = Arc::new(Mutex::new((Resolver::new(settings), world.mono())));
        Self { world, resolver, is_system: false }
    }

    /// A client that follows this machine's settings as they change. Hosts unknown to DNS go to the system resolver,
    /// which may find them by multicast, for example.
    #[must_use]
    pub fn system(world: Arc<dyn World>) -> Self {
        Self { is_system: true, ..Self::new(world, DnsSettings::system()) }
    }

    fn resolver(&self) -> Arc<Resolver> {
        let mut known = self.resolver.lock();
        let now = self.world.mono();
        if self.is_system && now.since(known.1) >= SYSTEM_FOR {
            known.1 = now;
            let settings = DnsSettings::system();
            if settings != known.0.settings {
                known.0 = Resolver::new(settings);
            }
        }
        Arc::clone(&known.0)
    }

    /// The addresses of a host, of both families.
    ///
    /// # Errors
    /// [`FindError`] when the lookup fails. A host without addresses is not an error.
    pub async fn addresses(&self, host: &str) -> Result<Records<IpAddr>, FindError> {
        if let Ok(ip) = host.parse() {
            return Ok(Records { records: vec![ip], valid_for: HOSTS_FOR });
        }
        let name = parse(host)?;
        let resolver = self.resolver();
        let records = resolver.in_hosts_file(&name);
        if !records.is_empty() {
            return Ok(Records { records, valid_for: HOSTS_FOR });
        }
        let found = resolver.find(name, &[RecordType::A, RecordType::AAAA], &*self.world).await;
        let found = found.map(|found| found.map(|data| data.ip_addr()));

        // Names with a domain other than `.local` are left to DNS, if there is a server.
        let try_system =
            resolver.servers.is_empty() || !host.contains('.') || host.ends_with(".local");
        if self.is_system
            && try_system
            && found.as_ref().map_or(true, |found| found.records.is_empty())
        {
            let records = self.query_system(host).await;
            if !records.is_empty() {
                return Ok(Records { records, valid_for: SYSTEM_ANSWER_FOR });
            }
        }
        found
    }

    async fn query_system(&self, host: &str) -> Vec<IpAddr> {
        let Ok(permit) = SYSTEM_LOOKUPS.try_acquire() else { return Vec::new() };
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let host = host.to_owned();
        let lookup = async move {
            // The caller may be cancelled, but the thread runs on and must keep its permit.
            let known = tokio::net::lookup_host((host, 0)).await.into_iter().flatten();
            drop(permit);
            drop(sender.send(known.map(|address| address.ip()).collect()));
        };
        drop(self.world.spawn("system resolver", Box::pin(lookup)));
        receiver.await.unwrap_or_default()
    }

    /// The hosts of a service, by its full name: `_grpc._tcp.shop.example.org`.
    ///
    /// # Errors
    /// [`FindError`] when the lookup fails. A service without records is not an error.
    pub async fn services(&self, name: &str) -> Result<Records<Service>, FindError> {
        let resolver = self.resolver();
        let found = resolver.find(parse(name)?, &[RecordType::SRV], &*self.world).await?;
        Ok(found.map(|data| match data {
            // A target of "." means that the service is not offered.
            RData::SRV(record) if !record.target.is_root() => Some(Service {
                priority: record.priority,
                weight: record.weight,
                port: record.port,
                host: record.target.to_lowercase().to_ascii(),
            }),
            _ => None,
        }))
    }
}

fn parse(name: &str) -> Result<Name, FindError> {
    let lower = name.to_ascii_lowercase();
    Name::from_ascii(lower).map_err(|_| FindError(format!("{name:?} is not a host name")))
}

impl fmt::Debug for DnsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DnsClient")
    }
}

/// A discovery source that finds endpoints in DNS.
///
/// | asked for | gives |
/// |---|---|
/// | [`DnsSource::hosts`] | one endpoint per address of the host; a Kubernetes headless service is one host with many |
/// | [`DnsSource::services`] | one endpoint per SRV record and address of its host, with the record's priority |
#[derive(Clone, Debug)]
pub struct DnsSource {
    client: DnsClient,
    name: String,
    /// The port for a host lookup; `None` for SRV, whose records have ports.
    port: Option<u16>,
    /// Weight and zone of a host's addresses.
    weight_and_zone: (u32, Option<Arc<str>>),
    /// Whether SRV endpoints are returned as host names instead of addresses.
    by_host: bool,
}

impl DnsSource {
    /// The addresses of `host`, at `port`.
    #[must_use]
    pub fn hosts(client: DnsClient, host: &str, port: u16) -> Self {
        Self {
            client,
            name: host.to_owned(),
            port: Some(port),
            weight_and_zone: (1, None),
            by_host: false,
        }
    }

    /// The endpoints of the service `name`, in full: `_http._tcp.shop.example.org`.
    #[must_use]
    pub fn services(client: DnsClient, name: &str) -> Self {
        Self {
            client,
            name: name.to_owned(),
            port: None,
            weight_and_zone: (1, None),
            by_host: false,
        }
    }

    /// Sets the weight and zone of each address of the host.
    #[must_use]
    pub fn with_weight_and_zone(mut self, weight: u32, zone: Option<Arc<str>>) -> Self {
        self.weight_and_zone = (weight, zone);
        self
    }

    /// Returns one endpoint per host of a service, for callers that resolve its addresses themselves.
    #[must_use]
    pub fn by_host(mut self) -> Self {
        self.by_host = true;
        self
    }

    async fn find_endpoints(&self) -> Result<Found, FindError> {
        let Some(port) = self.port else { return self.find_services().await };
        let found = self.client.addresses(&self.name).await?;
        let addresses = found.records.into_iter().take(ENDPOINTS_MAX);
        let (weight, zone) = &self.weight_and_zone;
        let endpoint = |ip| Endpoint {
            weight: *weight,
            zone: zone.clone(),
            ..Endpoint::at(SocketAddr::new(ip, port))
        };
        let endpoints = addresses.map(endpoint).collect();
        Ok(Found { endpoints, valid_for: Some(found.valid_for) })
    }

    async fn find_services(&self) -> Result<Found, FindError> {
        let found = self.client.services(&self.name).await?;
        let mut services = found.records;
        services.sort_by_key(|service| service.priority);
        services.truncate(ENDPOINTS_MAX);

        let mut endpoints = Vec::new();
        let mut valid_for = found.valid_for;
        let mut failure = None;
        for some in services.chunks(HOSTS_AT_ONCE) {
            let lookups = some.iter().map(|service| self.endpoints(service));
            for lookup in futures_util::future::join_all(lookups).await {
                match lookup {
                    Ok((some, some_for)) => {
                        valid_for = valid_for.min(some_for);
                        endpoints.extend(some);
                    }
                    Err(error) => failure = Some(error),
                }
            }
        }

        endpoints.truncate(ENDPOINTS_MAX);
        match failure {
            // A host that fails to resolve does not hide the others.
            Some(failure) if endpoints.is_empty() => Err(failure),
            _ => Ok(Found { endpoints, valid_for: Some(valid_for) }),
        }
    }

    async fn endpoints(&self, service: &Service) -> Result<(Vec<Endpoint>, Duration), FindError> {
        let found = self.client.addresses(&service.host).await?;
        // Weight 0 means a very small share, not none.
        let weight = u32::from(service.weight).max(1);
        let priority = service.priority;
        let at =
            |ip| Endpoint { weight, priority, ..Endpoint::at(SocketAddr::new(ip, service.port)) };
        let mut endpoints: Vec<Endpoint> = found.records.into_iter().map(at).collect();
        if self.by_host && !endpoints.is_empty() {
            endpoints =
                vec![Endpoint { weight, priority, ..Endpoint::host(&service.host, service.port) }];
        }
        Ok((endpoints, found.valid_for))
    }
}

impl Source for DnsSource {
    fn find(&self) -> BoxFuture<'_, Result<Found, FindError>> {
        Box::pin(self.find_endpoints())
    }
}

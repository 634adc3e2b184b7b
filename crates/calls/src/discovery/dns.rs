//! DNS service discovery: addresses of a host (A, AAAA), or the hosts and ports of a service (SRV), valid for their TTLs.
//!
//! hickory-resolver asks the servers. What is ours around it: servers are asked in their order, since the first may know names
//! that the others do not, and the next one when one fails or is silent; the names that a short one may stand for are tried one by one, so
//! that a broken domain of the search list does not hide the others; the system's files are read again when they change; and
//! what DNS does not know is asked of the system's own resolver, which may know it by multicast. Nothing is cached here but
//! by [`super::Discovery`].

use super::{ENDPOINTS_MAX, Endpoint, FindError, Found, Source};
use crate::invoke::NEVER;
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
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::sync::Semaphore;

/// How many servers are asked at most, as everywhere.
const SERVERS_MAX: usize = 3;
/// How long a server may be silent before the next one is asked beside it.
const NEXT_SERVER_AFTER: Duration = Duration::from_secs(1);
/// How long an entry of the hosts file holds.
const HOSTS_FOR: Duration = Duration::from_secs(60);
/// How old what was read of the system's files may be.
const SYSTEM_FOR: Duration = Duration::from_secs(5);
/// How many names the system's own resolver is asked for at once: each takes a thread for as long as it likes.
static SYSTEM_LOOKUPS: Semaphore = Semaphore::const_new(4);
/// How long an answer of it holds, which does not say.
const SYSTEM_ANSWER_FOR: Duration = Duration::from_secs(30);
/// How many hosts of a service are asked for at a time.
const HOSTS_AT_ONCE: usize = 8;

/// Which servers to ask, and how: the text of the files that say so.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DnsSettings {
    /// What `/etc/resolv.conf` says: servers, search list, options.
    pub resolv_conf: String,
    /// What `/etc/hosts` says.
    pub hosts: String,
    /// Servers that are asked instead, if there are any.
    pub servers: Vec<SocketAddr>,
}

impl DnsSettings {
    /// What this machine has. Files that cannot be read count as empty.
    #[must_use]
    pub fn system() -> Self {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        let servers = Vec::new();
        Self { resolv_conf: read("/etc/resolv.conf"), hosts: read("/etc/hosts"), servers }
    }
}

/// Records, and how long they hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Records<T> {
    /// The records; none is an answer too.
    pub records: Vec<T>,
    /// How long that holds.
    pub valid_for: Duration,
}

impl<T> Records<T> {
    fn map<U>(self, into: impl FnMut(T) -> Option<U>) -> Records<U> {
        let records = self.records.into_iter().filter_map(into).collect();
        Records { records, valid_for: self.valid_for }
    }
}

/// One host of a service, as an SRV record has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// The lowest is used while it can be.
    pub priority: u16,
    /// The share among those of the same priority.
    pub weight: u16,
    /// The port.
    pub port: u16,
    /// The full name of the host, in lower case, with a dot at its end.
    pub host: String,
}

/// Settings, and what asks by them.
struct Resolver {
    settings: DnsSettings,
    hosts: Hosts,
    search: Vec<Name>,
    ndots: usize,
    /// One for each server, in their order.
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
        // Some servers refuse what they do not know. Without it, answers that are long come by TCP.
        options.edns0 = false;
        options.use_hosts_file = ResolveHosts::Never;
        let resolver = |address: &SocketAddr| {
            let config = ResolverConfig::from_name_servers(vec![server(address)]);
            let provider = TokioRuntimeProvider::default();
            let builder = TokioResolver::builder_with_config(config, provider);
            builder.with_options(options.clone()).build().ok()
        };
        let mut hosts = Hosts::default();
        // Text in memory can be read; lines that make no sense are passed over.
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
        // What is no name with a domain behind it may be one without.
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

    /// The records of `kinds` of the first name that has any.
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
        let (mut denied_for, mut refused) = (Duration::MAX, None);
        for name in self.candidates(name) {
            match ask(&self.servers, &name, kinds, world).await {
                Ok(found) if !found.records.is_empty() => return Ok(found),
                Ok(none) => denied_for = denied_for.min(none.valid_for),
                Err(error) => {
                    let only_this_name = matches!(error, NetError::Dns(_));
                    refused = Some(FindError(format!("DNS does not say what {name} is: {error}")));
                    if !only_this_name {
                        break;
                    }
                }
            }
        }
        match refused {
            Some(error) => Err(error),
            None => Ok(Records { records: Vec::new(), valid_for: denied_for }),
        }
    }
}

/// The records of `kinds` of one full name. One kind is enough to go on with; another may be known next time.
async fn ask(
    servers: &[TokioResolver],
    name: &Name,
    kinds: &[RecordType],
    world: &dyn World,
) -> Result<Records<RData>, NetError> {
    let asked = kinds.iter().map(|kind| ask_in_turn(servers, name, *kind, world));
    let (mut some, mut none, mut failure) = (Vec::new(), Duration::MAX, None);
    let mut valid_for = Duration::MAX;
    for answer in futures_util::future::join_all(asked).await {
        match answer {
            // That one family is not there must not make the other one be asked for all the time.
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

/// What the first server says that can say anything.
async fn ask_in_turn(
    servers: &[TokioResolver],
    name: &Name,
    kind: RecordType,
    world: &dyn World,
) -> Result<Records<RData>, NetError> {
    let (mut servers, mut asked) = (servers.iter(), FuturesUnordered::new());
    let mut failure = NetError::Timeout;
    loop {
        asked.extend(servers.next().map(|server| ask_for(server, name, kind)));
        let is_last = servers.len() == 0;
        let next_server_at =
            if is_last { NEVER } else { Deadline::after(world, NEXT_SERVER_AFTER) };
        match within(world, next_server_at, asked.next()).await {
            Ok(Some(Ok(found))) => return Ok(found),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_silent) => {}
        }
    }
}

async fn ask_for(
    server: &TokioResolver,
    name: &Name,
    kind: RecordType,
) -> Result<Records<RData>, NetError> {
    let seconds = |ttl: Option<u32>| Duration::from_secs(ttl.unwrap_or(0).into());
    match server.lookup(name.clone(), kind).await {
        Ok(found) => {
            let answers = found.answers().iter();
            // Aliases on the way count as well.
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

/// Asks DNS. Keeps nothing but the settings.
#[derive(Clone)]
pub struct DnsClient {
    world: Arc<dyn World>,
    /// The resolver, and when its settings were read.
    resolver: Arc<Mutex<(Arc<Resolver>, Mono)>>,
    /// Whether it goes by this machine's settings, whatever they are at the time.
    is_system: bool,
}

impl DnsClient {
    /// A client with these settings.
    #[must_use]
    pub fn new(world: Arc<dyn World>, settings: DnsSettings) -> Self {
        let resolver = Arc::new(Mutex::new((Resolver::new(settings), world.mono())));
        Self { world, resolver, is_system: false }
    }

    /// A client with the settings of this machine, whatever they are at the time. Hosts that DNS does not know are asked
    /// of the system, which may know others: by multicast, say.
    #[must_use]
    pub fn system(world: Arc<dyn World>) -> Self {
        Self { is_system: true, ..Self::new(world, DnsSettings::system()) }
    }

    fn resolver(&self) -> Arc<Resolver> {
        let mut known = self.resolver.lock().unwrap_or_else(PoisonError::into_inner);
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
    /// [`FindError`] when it is not known whether there are any.
    pub async fn addresses(&self, host: &str) -> Result<Records<IpAddr>, FindError> {
        if let Ok(ip) = host.parse() {
            return Ok(Records { records: vec![ip], valid_for: HOSTS_FOR });
        }
        let (name, resolver) = (parse(host)?, self.resolver());
        let records = resolver.in_hosts_file(&name);
        if !records.is_empty() {
            return Ok(Records { records, valid_for: HOSTS_FOR });
        }
        let found = resolver.find(name, &[RecordType::A, RecordType::AAAA], &*self.world).await;
        let found = found.map(|found| found.map(|data| data.ip_addr()));
        // What has a domain is DNS's to know, where there is one to ask.
        let may_know =
            resolver.servers.is_empty() || !host.contains('.') || host.ends_with(".local");
        if self.is_system
            && may_know
            && found.as_ref().map_or(true, |found| found.records.is_empty())
        {
            let records = self.ask_system(host).await;
            if !records.is_empty() {
                return Ok(Records { records, valid_for: SYSTEM_ANSWER_FOR });
            }
        }
        found
    }

    async fn ask_system(&self, host: &str) -> Vec<IpAddr> {
        let Ok(permit) = SYSTEM_LOOKUPS.try_acquire() else { return Vec::new() };
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let host = host.to_owned();
        let ask = async move {
            // The caller may have gone; the thread has not, and keeps its permit.
            let known = tokio::net::lookup_host((host, 0)).await.into_iter().flatten();
            drop(permit);
            drop(sender.send(known.map(|address| address.ip()).collect()));
        };
        drop(self.world.spawn("system resolver", Box::pin(ask)));
        receiver.await.unwrap_or_default()
    }

    /// The hosts of a service, by its full name: `_grpc._tcp.shop.example.org`.
    ///
    /// # Errors
    /// [`FindError`] when it is not known whether there are any.
    pub async fn services(&self, name: &str) -> Result<Records<Service>, FindError> {
        let resolver = self.resolver();
        let found = resolver.find(parse(name)?, &[RecordType::SRV], &*self.world).await?;
        Ok(found.map(|data| match data {
            // A lone dot says that the service is decidedly not offered.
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

/// Endpoints by DNS.
///
/// | asked for | gives |
/// |---|---|
/// | [`DnsSource::hosts`] | one endpoint per address of the host; a Kubernetes headless service is one host with many |
/// | [`DnsSource::services`] | one endpoint per SRV record and address of its host, with the record's priority |
#[derive(Clone, Debug)]
pub struct DnsSource {
    client: DnsClient,
    name: String,
    /// Of hosts; services bring theirs.
    port: Option<u16>,
    /// Weight and zone of a host's addresses.
    like: (u32, Option<Arc<str>>),
    /// Whether the hosts of services are given by their names.
    by_host: bool,
}

impl DnsSource {
    /// The addresses of `host`, at `port`.
    #[must_use]
    pub fn hosts(client: DnsClient, host: &str, port: u16) -> Self {
        Self { client, name: host.to_owned(), port: Some(port), like: (1, None), by_host: false }
    }

    /// The endpoints of the service `name`, in full: `_http._tcp.shop.example.org`.
    #[must_use]
    pub fn services(client: DnsClient, name: &str) -> Self {
        Self { client, name: name.to_owned(), port: None, like: (1, None), by_host: false }
    }

    /// The same, with this weight and zone for each address of the host.
    #[must_use]
    pub fn like(mut self, weight: u32, zone: Option<Arc<str>>) -> Self {
        self.like = (weight, zone);
        self
    }

    /// The same, with one endpoint per host of a service, for callers that look its addresses up themselves.
    #[must_use]
    pub fn by_host(mut self) -> Self {
        self.by_host = true;
        self
    }

    async fn look(&self) -> Result<Found, FindError> {
        let Some(port) = self.port else { return self.look_for_services().await };
        let found = self.client.addresses(&self.name).await?;
        let addresses = found.records.into_iter().take(ENDPOINTS_MAX);
        let (weight, zone) = &self.like;
        let endpoint = |ip| Endpoint {
            weight: *weight,
            zone: zone.clone(),
            ..Endpoint::at(SocketAddr::new(ip, port))
        };
        let endpoints = addresses.map(endpoint).collect();
        Ok(Found { endpoints, valid_for: Some(found.valid_for) })
    }

    async fn look_for_services(&self) -> Result<Found, FindError> {
        let found = self.client.services(&self.name).await?;
        let mut services = found.records;
        services.sort_by_key(|service| service.priority);
        services.truncate(ENDPOINTS_MAX);
        let (mut endpoints, mut valid_for, mut failure) = (Vec::new(), found.valid_for, None);
        for some in services.chunks(HOSTS_AT_ONCE) {
            let looks = some.iter().map(|service| self.endpoints(service));
            for look in futures_util::future::join_all(looks).await {
                match look {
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
            // Hosts that are not known do not take those with them that are.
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
        Box::pin(self.look())
    }
}

//! A remote host: resolves its name to addresses and connects to one of them.
//!
//! All connections to one host share its state, however many channels there are to its addresses. The addresses of an
//! external host are cached for their DNS TTL, and longer while DNS does not respond.

use super::{address_order::AddressOrder, happy_eyeballs::connect_first};
use crate::discovery::{
    Discovery, DiscoverySettings, DnsClient, DnsSource, Endpoint, EndpointAddress, EndpointSet,
};
use outrigger_kernel::{Deadline, World};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use std::{
    fmt, io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::net::TcpStream;

/// The addresses that may be connected to, from most to fewest. They are checked after name resolution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Reach {
    Anywhere,
    /// For where another machine redirects to: not the runtime's own API, and not a cloud's metadata service.
    NotLocal,
    Public,
}

impl From<AddressScope> for Reach {
    fn from(scope: AddressScope) -> Self {
        match scope {
            AddressScope::Anywhere => Self::Anywhere,
            AddressScope::Public => Self::Public,
        }
    }
}

/// A host and a port there.
pub(crate) struct Host {
    name: String,
    port: u16,
    scope: Reach,
    /// Resolves the name; with `None` the system resolver does, for each connection.
    dns: Option<DnsClient>,
    /// The cached addresses, after the first lookup.
    discovery: OnceLock<Discovery>,
    order: Mutex<AddressOrder>,
    /// How often the address family was chosen.
    choices: AtomicU64,
    /// How long sent data may stay unacknowledged; with `None`, as long as the system allows.
    unacknowledged_max: Option<Duration>,
}

/// A socket that has just connected.
pub(super) struct Opened<S> {
    pub(super) socket: S,
    /// Whether it went to another address of the host than the home address.
    pub(super) is_other_address: bool,
}

impl Host {
    pub(crate) fn new(
        name: &str,
        port: u16,
        scope: impl Into<Reach>,
        dns: Option<DnsClient>,
    ) -> Arc<Self> {
        Arc::new(Self::with_limit(name, port, scope.into(), dns, Some(UNACKNOWLEDGED_MAX)))
    }

    /// A host for other programs' connections. Our limit on unacknowledged data would also end one whose receiver is merely busy,
    /// such as a database that waits for a lock.
    pub(super) fn for_relaying(name: &str, port: u16, dns: DnsClient) -> Self {
        Self::with_limit(name, port, Reach::Anywhere, Some(dns), None)
    }

    fn with_limit(
        name: &str,
        port: u16,
        scope: Reach,
        dns: Option<DnsClient>,
        unacknowledged_max: Option<Duration>,
    ) -> Self {
        Self {
            name: name.to_owned(),
            port,
            scope,
            dns,
            discovery: OnceLock::new(),
            order: Mutex::default(),
            choices: AtomicU64::new(0),
            unacknowledged_max,
        }
    }

    /// The host of an app or peer runtime: any address is allowed, and the system resolver is used.
    pub(crate) fn near(name: &str, port: u16) -> Arc<Self> {
        Self::new(name, port, AddressScope::Anywhere, None)
    }

    /// Its name, or its address if it has no name.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Connects to the `home` address or, if that does not answer quickly, to another address of the host. The first
    /// connection sets `home` if it is empty.
    pub(super) async fn connect(
        &self,
        home: Option<&OnceLock<SocketAddr>>,
        timeout: Duration,
        world: &Arc<dyn World>,
    ) -> io::Result<Opened<TcpStream>> {
        let mut addresses = self.resolve(timeout, world).await?;
        let exists = !addresses.is_empty();
        addresses.retain(|address| self.is_in_scope(*address));
        if exists && addresses.is_empty() {
            let reason = match self.scope {
                Reach::NotLocal => "a redirect may not lead to a loopback or link-local address",
                _ => "its address is not one of the public internet",
            };
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }

        let home_address = home.and_then(OnceLock::get).copied();
        let candidates = self.order.lock().sort(addresses.clone(), home_address, world.mono());
        let tried = Mutex::new(Vec::new());
        let connect = |address| {
            tried.lock().push(address);
            open(address, self.unacknowledged_max)
        };
        match connect_first(&**world, candidates, connect).await {
            Ok((winner, socket)) => {
                let is_other_address =
                    home.is_some_and(|home| *home.get_or_init(|| winner) != winner);
                if self.order.lock().won(winner, &tried.lock(), &addresses, world.mono()) {
                    self.choices.fetch_add(1, Ordering::Release);
                }
                Ok(Opened { socket, is_other_address })
            }
            Err(error) => {
                // The host's addresses may have changed.
                if let Some(discovery) = self.discovery.get() {
                    discovery.refresh();
                }
                Err(error)
            }
        }
    }

    /// The addresses that calls are spread over: all of the chosen family. Empty before the first connection, and for a
    /// host given as an IP address.
    pub(crate) fn spread(&self) -> Vec<SocketAddr> {
        let Some(discovery) = self.discovery.get() else { return Vec::new() };
        let addresses = addresses(&discovery.present());
        let order = self.order.lock();
        let answers =
            |address: &SocketAddr| self.is_in_scope(*address) && order.is_chosen(*address);
        addresses.into_iter().filter(answers).collect()
    }

    /// A number that changes with [`Host::spread`].
    pub(crate) fn version(&self) -> u64 {
        let version = self.discovery.get().map_or(0, |discovery| discovery.present().version);
        version.wrapping_add(self.choices.load(Ordering::Acquire))
    }

    async fn resolve(
        &self,
        timeout: Duration,
        world: &Arc<dyn World>,
    ) -> io::Result<Vec<SocketAddr>> {
        let dns = match &self.dns {
            Some(dns) if self.name.parse::<IpAddr>().is_err() => dns,
            _ => return super::resolve(&self.name, self.port, &**world).await,
        };
        let discovery = self.discovery.get_or_init(|| {
            let source = Arc::new(DnsSource::hosts(dns.clone(), &self.name, self.port));
            let settings = DiscoverySettings::default();
            Discovery::start(Arc::clone(world), source, settings, |_| {})
        });
        let set = discovery.current(Deadline::after(&**world, timeout)).await;
        let addresses = addresses(&set);
        match &set.stale {
            Some(error) if addresses.is_empty() => Err(io::Error::other(error.to_string())),
            _ => Ok(addresses),
        }
    }

    fn is_in_scope(&self, address: SocketAddr) -> bool {
        match self.scope {
            Reach::Anywhere => true,
            Reach::NotLocal => !is_local(address.ip()),
            Reach::Public => is_public(address.ip()),
        }
    }
}

fn addresses(set: &EndpointSet) -> Vec<SocketAddr> {
    let address = |endpoint: &Endpoint| match endpoint.at {
        EndpointAddress::Address(address) => Some(address),
        EndpointAddress::Host(..) => None,
    };
    set.endpoints.iter().filter_map(address).collect()
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.trim_end_matches('.');
        match name.contains(':') {
            true => write!(f, "[{name}]:{}", self.port),
            false => write!(f, "{name}:{}", self.port),
        }
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Host({self})")
    }
}

/// TCP keep-alive: the idle time before the first probe, the interval between probes, and their number. Streams may be
/// idle for hours, so this, and not an idle timeout, detects a vanished machine, after half a minute.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(15);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;
/// `TCP_USER_TIMEOUT`: how long sent data may stay unacknowledged. The default is a quarter of an hour, and keep-alive
/// sends no probes while data is in flight.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(20);

async fn open(address: SocketAddr, unacknowledged_max: Option<Duration>) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address).await?;

    // Connecting to a local port where nothing listens can connect a socket to itself, if the kernel picks that same
    // port as the source port.
    let local = socket.local_addr()?;
    if local.port() == address.port() && local == socket.peer_addr()? {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    socket.set_nodelay(true)?;
    // The unspecified address leads to the loopback address.
    if address.ip().is_loopback() || address.ip().is_unspecified() {
        return Ok(socket);
    }

    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_AFTER)
        .with_interval(KEEPALIVE_EVERY)
        .with_retries(KEEPALIVE_PROBES);
    let plain = SockRef::from(&socket);
    plain.set_tcp_keepalive(&keepalive)?;
    if let Some(limit) = unacknowledged_max {
        outrigger_platform::limit_unacknowledged_time(&plain, limit)?;
    }
    Ok(socket)
}

/// Whether `host` stands for this machine or its link, as far as that shows without a lookup.
pub(crate) fn is_local_host(host: &str) -> bool {
    let last_label = host.rsplit('.').next().unwrap_or(host);
    last_label.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(is_local)
}

fn is_local(address: IpAddr) -> bool {
    /// Over IPv6, AWS has its metadata services under this prefix instead of link-local addresses.
    const AWS_LOCAL: [u16; 2] = [0xfd00, 0xec2];
    let address = address.to_canonical();
    let is_on_link = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.segments().starts_with(&AWS_LOCAL),
    };
    is_on_link || address.is_loopback() || address.is_unspecified()
}

/// Whether an address is one that can be reached from anywhere on the internet.
pub(crate) fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let [a, b, c, _] = v4.octets();
            !(v4.is_private()
                || v4.is_loopback()
                || v4.is_link_local()
                || v4.is_broadcast()
                || v4.is_documentation()
                || v4.is_multicast()
                || a == 0
                || a >= 240
                // Shared by a provider's customers (RFC 6598), protocol assignments (RFC 6890), benchmarks (RFC 2544).
                || (a == 100 && (64..128).contains(&b))
                || (a == 192 && b == 0 && c == 0)
                || (a == 198 && (18..20).contains(&b)))
        }
        IpAddr::V6(v6) => match v6.to_ipv4_mapped().or_else(|| embedded(v6)) {
            Some(v4) => is_public(IpAddr::V4(v4)),
            None => {
                !(v6.is_loopback()
                    || v6.is_unspecified()
                    || v6.is_multicast()
                    || v6.is_unique_local()
                    || v6.is_unicast_link_local())
            }
        },
    }
}

/// The IPv4 address that a NAT64 address (RFC 6052) leads to.
fn embedded(v6: Ipv6Addr) -> Option<std::net::Ipv4Addr> {
    let s = v6.segments();
    let nat64 = s[..6] == [0x64, 0xff9b, 0, 0, 0, 0];
    nat64.then(|| std::net::Ipv4Addr::from(u32::from(s[6]) << 16 | u32::from(s[7])))
}

/// The addresses that calls to external services may go to. It is checked after name resolution, on the address that is
/// then connected to, so DNS rebinding cannot bypass it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressScope {
    /// Any address.
    #[default]
    Anywhere,
    /// Only addresses of the public internet: not this machine, not the local network, not a cloud's metadata service.
    /// No proxy is used, since the address that a proxy connects to cannot be checked.
    Public,
}

#[cfg(test)]
mod tests {
    use super::is_public;

    #[test]
    fn public_addresses() {
        for address in ["1.1.1.1", "2606:4700::1111", "100.63.0.1", "::ffff:8.8.8.8"] {
            assert!(is_public(address.parse().unwrap()), "{address}");
        }
        for address in [
            "127.0.0.1",
            "10.1.2.3",
            "169.254.169.254",
            "192.168.0.1",
            "0.0.0.0",
            "100.64.0.1",
            "198.18.0.1",
            "255.255.255.255",
            "::1",
            "::",
            "fe80::1",
            "fd00:ec2::254",
            "::ffff:127.0.0.1",
            "64:ff9b::7f00:1",
        ] {
            assert!(!is_public(address.parse().unwrap()), "{address}");
        }
    }
}

//! The IP addresses of a cluster's nodes, for when DNS is out of date.
//!
//! A pod that restarts keeps its name and gets a new IP address, but caches go on returning the old one. So nodes tell
//! each other (`cluster/greetings.rs`), and the runtimes that use them, where they have found each node.
//!
//! Such a report is only a hint, since the reporter may see another network. A process uses a location once the node has answered
//! there under its name, and for as long as it does. It prefers what DNS says to a report, so that a second node with the same
//! name cannot draw the traffic of one that runs.

use futures_util::{StreamExt, future::join_all, stream::FuturesOrdered};
use outrigger_engine_raft::tls::Resolve;
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use outrigger_settings::cluster::host_and_port;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

/// The time between two checks of all locations.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a name lookup, and of a request to a location. An old address usually drops all packets.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A node is forgotten when nobody has reported it for this long.
const FORGET_AFTER: Duration = Duration::from_secs(60);
/// The most nodes that are remembered; more than a cluster can have.
const NODES_MAX: usize = 16;

/// What this process knows. Like the cache of a resolver, it serves all of its clients.
pub(crate) static LOCATIONS: Locations = Locations::new();

/// [`resolve`], for the clients that take a resolver.
pub const RESOLVE: Resolve = |address, world| Box::pin(resolve(address, world));

/// The addresses of the node `host:port`: where it is known to answer, or else what the name server says or has said last.
pub async fn resolve(address: &str, world: &dyn World) -> io::Result<Vec<SocketAddr>> {
    if let Some(location) = LOCATIONS.of(address) {
        return Ok(vec![location]);
    }
    let (host, port) = host_and_port(address);
    outrigger_calls::resolve(&host, port, world).await
}

/// The address from which this machine reaches `other`. Nothing is sent.
pub(crate) fn own_ip(other: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if other.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(other).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// A node's name, and where it has found the nodes, itself included.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Greeting {
    address: String,
    locations: BTreeMap<String, SocketAddr>,
}

/// A client that accepts only nodes of the cluster.
pub(crate) trait Greeter: Sync {
    /// For how long a report that has not changed stands in for a request to that node.
    const TRUSTS_REPORTS_FOR: Duration;

    /// The greeting of the node at `location`.
    fn greet(&self, location: SocketAddr) -> BoxFuture<'_, io::Result<Greeting>>;
}

/// The locations of nodes, by the `host:port` that they have as members.
pub(crate) struct Locations(Mutex<Table>);

struct Table {
    own: Option<(String, SocketAddr)>,
    confirmed: BTreeMap<String, SocketAddr>,
    reported: BTreeMap<String, Report>,
}

struct Report {
    location: SocketAddr,
    received: Mono,
    is_checked: bool,
}

impl Locations {
    const fn new() -> Self {
        Self(Mutex::new(Table { own: None, confirmed: BTreeMap::new(), reported: BTreeMap::new() }))
    }

    /// Says that this process runs the node `address`, which listens at `location`.
    pub(crate) fn set_own(&self, address: &str, location: SocketAddr) {
        self.0.lock().own = Some((address.to_owned(), location));
    }

    /// Where the node `address` answers; `None` leaves that to DNS.
    pub(crate) fn of(&self, address: &str) -> Option<SocketAddr> {
        let table = self.0.lock();
        match &table.own {
            Some((own, location)) if own == address => Some(*location),
            _ => table.confirmed.get(address).copied(),
        }
    }

    /// The greeting of this process's node, if that knows its location.
    pub(crate) fn greeting(&self) -> Option<Greeting> {
        let table = self.0.lock();
        let (address, location) = table.own.clone()?;
        let mut locations = table.confirmed.clone();
        locations.insert(address.clone(), location);
        Some(Greeting { address, locations })
    }

    /// Notes the reports of an authenticated node, for the next check.
    pub(crate) fn hear(&self, greeting: &Greeting, now: Mono) {
        let mut table = self.0.lock();
        for (address, &location) in &greeting.locations {
            let is_checked = match table.reported.get(address) {
                Some(before) => before.is_checked && before.location == location,
                None if table.reported.len() >= NODES_MAX => continue,
                None => false,
            };
            table.reported.insert(address.clone(), Report { location, received: now, is_checked });
        }
    }

    /// Looks for the nodes that were reported, and for the `wanted` ones.
    pub(crate) async fn check<G: Greeter>(
        &self,
        wanted: Vec<String>,
        greeter: &G,
        world: &dyn World,
    ) {
        let due = self.due(wanted, G::TRUSTS_REPORTS_FOR, world.mono());
        join_all(due.into_iter().map(|address| self.locate(address, greeter, world))).await;
    }

    fn due(&self, wanted: Vec<String>, trust: Duration, now: Mono) -> BTreeSet<String> {
        let mut table = self.0.lock();
        let Table { own, confirmed, reported } = &mut *table;
        reported.retain(|_, report| now.since(report.received) < FORGET_AFTER);
        confirmed.retain(|address, _| reported.contains_key(address));

        let mut due = BTreeSet::from_iter(wanted);
        for (address, report) in reported {
            let was_checked = std::mem::replace(&mut report.is_checked, true);
            if !was_checked
                || !confirmed.contains_key(address)
                || now.since(report.received) >= trust
            {
                due.insert(address.clone());
            }
        }

        if let Some((own, _)) = own {
            due.remove(own.as_str());
        }
        due
    }

    async fn locate(&self, address: String, greeter: &impl Greeter, world: &dyn World) {
        let before = self.of(&address);
        if let Some(location) = before
            && self.confirm(&address, location, greeter, world).await.is_some()
        {
            return;
        }

        let (host, port) = host_and_port(&address);
        let lookup = outrigger_calls::resolve(&host, port, world);
        let by_name = within(world, Deadline::after(world, TIMEOUT), lookup).await;
        let mut candidates = by_name.ok().and_then(Result::ok).unwrap_or_default();
        candidates.retain(|location| Some(*location) != before);

        let reported = self.0.lock().reported.get(&address).map(|report| report.location);
        let other = reported.filter(|location| !candidates.contains(location));
        let mut attempts = FuturesOrdered::new();
        for location in candidates.into_iter().chain(other) {
            attempts.push_back(self.confirm(&address, location, greeter, world));
        }

        while let Some(attempt) = attempts.next().await {
            let Some(location) = attempt else { continue };
            if attempt == other && attempt != before {
                tracing::info!(
                    "the node {address} answers at {location}, which DNS does not have yet"
                );
            }
            self.0.lock().confirmed.insert(address.clone(), location);
            return;
        }
        // It may come back elsewhere with 0.2 or 0.3, which do not greet.
        self.0.lock().confirmed.remove(&address);
    }

    /// Returns `location` if the node `address` answers there. Another node may have got that IP address.
    async fn confirm(
        &self,
        address: &str,
        location: SocketAddr,
        greeter: &impl Greeter,
        world: &dyn World,
    ) -> Option<SocketAddr> {
        let until = Deadline::after(world, TIMEOUT);
        let greeting = within(world, until, greeter.greet(location)).await.ok()?.ok()?;
        self.hear(&greeting, world.mono());
        (greeting.address == address).then_some(location)
    }
}

#[cfg(test)]
mod tests {
    use super::{Greeter, Greeting, Locations};
    use outrigger_kernel::{BoxFuture, World};
    use outrigger_sim::SimWorld;
    use std::{future::pending, io, net::SocketAddr, time::Duration};

    /// It always resolves to `at(1)`, like a name in a stale cache.
    const NODE: &str = "192.0.2.1:1";

    fn at(host: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, host], 1))
    }

    fn greeting(address: &str, location: SocketAddr) -> Greeting {
        Greeting { address: address.to_owned(), locations: [(address.to_owned(), location)].into() }
    }

    /// The hosts that answer, each with the name of its node.
    struct Network(Vec<(u8, &'static str)>);

    impl Greeter for Network {
        const TRUSTS_REPORTS_FOR: Duration = Duration::ZERO;

        fn greet(&self, location: SocketAddr) -> BoxFuture<'_, io::Result<Greeting>> {
            Box::pin(async move {
                match self.0.iter().find(|(host, _)| at(*host) == location) {
                    Some((_, name)) => Ok(greeting(name, location)),
                    None => pending().await,
                }
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reported_location_counts_only_while_the_node_answers_there() {
        let world = SimWorld::new(1);
        let locations = Locations::new();
        // Each step follows the one before.
        for (what, reported, answering, expected) in [
            ("a report from another network", 2, vec![], None),
            ("a second node with the name", 2, vec![(1, NODE), (2, NODE)], Some(1)),
            ("a move", 3, vec![(3, NODE)], Some(3)),
            ("a late report", 1, vec![(3, NODE)], Some(3)),
            ("another node has its address", 4, vec![(3, "192.0.2.9:1"), (4, NODE)], Some(4)),
            ("it is down", 4, vec![], None),
        ] {
            locations.hear(&greeting(NODE, at(reported)), world.mono());
            locations.check(Vec::new(), &Network(answering), &*world).await;
            assert_eq!(locations.of(NODE), expected.map(at), "{what}");
        }
    }
}

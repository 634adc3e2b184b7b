//! [`Relay`]: serves the connections of all TCP and TLS routes of a gateway. It outlasts reloads, and so do they.

use super::{
    backend::Backend,
    copy::{self, Activity, Direction, End},
    hello::{self, Hello},
    preamble,
    route::Route,
    table::TcpTable,
    wake_filter::only_when_woken,
};
use crate::metrics::{self, Outcome, Relayed};
use futures_util::future::join_all;
use outrigger_kernel::{Deadline, World, within};
use outrigger_server::{Host, RawConnection, metrics::AtomicGauge, problems::ListedProblem};
use parking_lot::Mutex;
use socket2::SockRef;
use std::{
    collections::BTreeMap,
    future::pending,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::{net::TcpStream, sync::watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How long a client may take for its `ClientHello`.
const HELLO_WITHIN: Duration = Duration::from_secs(10);
/// What waits in the kernel for a slow receiver. By default that is megabytes, and the connection seems idle while they drain.
const KERNEL_UNSENT_BYTES: u32 = 128 << 10;

#[derive(Debug)]
pub(crate) struct Relay {
    table: watch::Sender<Arc<TcpTable>>,
    /// How many connections each route has, even one that has been removed.
    open: Mutex<BTreeMap<Arc<str>, u32>>,
    serving: TaskTracker,
    stop: CancellationToken,
}

/// Counts a connection as open.
struct Slot<'a> {
    relay: &'a Relay,
    route: Arc<str>,
    gauge: AtomicGauge,
}

/// A client's connection that has reached a backend.
struct Link<'a> {
    /// The address of its listener.
    address: SocketAddr,
    client: IpAddr,
    /// The host that the client has asked for.
    name: String,
    route: Arc<Route>,
    backend: Arc<Backend>,
    _slot: Slot<'a>,
}

/// What [`Relay::open`] leaves for copying.
struct Opened<'a> {
    link: Link<'a>,
    socket: TcpStream,
    /// What the backend gets first.
    unsent: Vec<u8>,
}

impl Relay {
    /// `serving` tracks its connections. After `stop`, they have the grace period of their host.
    pub(crate) fn new(serving: TaskTracker, stop: CancellationToken) -> Self {
        Self { table: watch::Sender::new(Arc::default()), open: Mutex::default(), serving, stop }
    }

    /// Puts `table` in force, for open connections too, and probes its backends until the next one.
    pub(crate) fn follow(&self, host: &Arc<Host>, table: &Arc<TcpTable>) {
        let previous = self.table.send_replace(Arc::clone(table));
        for name in previous.routes.keys().filter(|name| !table.routes.contains_key(*name)) {
            metrics::backends_down(host, name, 0);
        }
        if table.routes.is_empty() {
            return;
        }

        let mut tables = self.table.subscribe();
        let table = Arc::clone(table);
        let stop = self.stop.clone();
        let own_host = Arc::clone(host);
        let probing = async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                _ = tables.changed() => {}
                _ = join_all(table.routes.values().map(|route| route.keep_probing(&own_host))) => {}
            }
        };
        drop(host.world.spawn("backend probes", Box::pin(probing)));
    }

    pub(crate) fn has_port(&self, address: &SocketAddr) -> bool {
        self.table.borrow().ports.contains_key(address)
    }

    pub(crate) fn problems(&self, host: &Host) -> Vec<ListedProblem> {
        let app = host.storage_name();
        let table = Arc::clone(&self.table.borrow());
        let open = self.open.lock().clone();
        let of_route = |route: &Arc<Route>| {
            route.problems(&app, open.get(&route.name).copied().unwrap_or_default())
        };
        table.routes.values().flat_map(of_route).collect()
    }

    /// Serves a connection to the listener at `address`, in a task of its own.
    pub(crate) fn take_over(
        self: &Arc<Self>,
        host: &Arc<Host>,
        address: SocketAddr,
        client: RawConnection,
    ) {
        let relay = Arc::clone(self);
        let own_host = Arc::clone(host);
        let serving = async move { relay.serve(&own_host, address, client).await };
        drop(host.world.spawn("tcp connection", Box::pin(self.serving.track_future(serving))));
    }

    async fn serve(&self, host: &Host, address: SocketAddr, mut client: RawConnection) {
        reset_on_close(&client.socket);
        let began = host.world.mono();
        let mut record = Relayed { client: client.source, route: None, backend: None, began };
        let opening = self.open(host, address, &mut client, &mut record);
        let opened = self.stop.run_until_cancelled(opening).await;
        let outcome = match opened.unwrap_or(Err(Outcome::Drained)) {
            Ok(opened) => self.pass(host, &mut client.socket, opened).await,
            Err(refusal) => refusal,
        };

        finish(&client.socket, outcome);
        metrics::relayed(host, &record, outcome);
    }

    /// Finds the route and the backend for `client`, and notes them in `record`.
    async fn open<'a>(
        &'a self,
        host: &'a Host,
        address: SocketAddr,
        client: &mut RawConnection,
        record: &mut Relayed,
    ) -> Result<Opened<'a>, Outcome> {
        let is_tls = self.table.borrow().ports.get(&address).is_some_and(|port| port.is_tls);
        let hello = if is_tls {
            // Boxed, so that an open connection does not keep the memory for a TLS parser.
            Box::pin(read_hello(&*host.world, &mut client.socket)).await?
        } else {
            Hello::default()
        };

        let route = self.table.borrow().route(&address, &hello.name).cloned();
        let route = route.ok_or(Outcome::NoRoute)?;
        record.route = Some(Arc::clone(&route.metrics));
        if !route.admits(client.source.ip()) {
            return Err(Outcome::Forbidden);
        }
        let slot = self.take_slot(host, &route).ok_or(Outcome::Full)?;

        let mut unsent = match route.settings.proxy_protocol {
            Some(version) => {
                let destination = client.destination().map_err(|_| Outcome::Reset)?;
                preamble::of_client(version, client.source, destination)
            }
            None => Vec::new(),
        };
        unsent.extend(hello.bytes);

        let (backend, socket) = route.connect(&host.world).await?;
        record.backend = Some(Arc::clone(&backend.address));

        let link = Link {
            address,
            client: client.source.ip(),
            name: hello.name,
            route,
            backend,
            _slot: slot,
        };
        Ok(Opened { link, socket, unsent })
    }

    fn take_slot(&self, host: &Host, route: &Route) -> Option<Slot<'_>> {
        let mut open = self.open.lock();
        let count = open.entry(Arc::clone(&route.name)).or_default();
        if route.is_full(*count) {
            return None;
        }
        *count += 1;
        let gauge = route.metrics.open(host).clone();
        gauge.set((*count).into());
        Some(Slot { relay: self, route: Arc::clone(&route.name), gauge })
    }

    async fn pass(&self, host: &Host, client: &mut TcpStream, opened: Opened<'_>) -> Outcome {
        let Opened { link, mut socket, unsent } = opened;
        reset_on_close(&socket);
        limit_unsent_bytes(&SockRef::from(&socket));
        let activity = Activity::new(&*host.world);
        let [sent, received] = link.route.metrics.bytes(host);
        let (from_client, to_client) = client.split();
        let (from_backend, to_backend) = socket.split();
        let mut up = Direction { from: from_client, to: to_backend, unsent, bytes: sent };
        let mut down =
            Direction { from: from_backend, to: to_client, unsent: Vec::new(), bytes: received };

        // Its timers and locks are not touched for each message.
        let supervising = pin!(self.supervise(host, &link, &activity));
        let outcome = tokio::select! {
            outcome = only_when_woken(supervising) => outcome,
            end = copy::both_ways(&mut up, &mut down, &activity) => match end {
                End::Closed => Outcome::Closed,
                End::Reset => Outcome::Reset,
            },
        };
        finish(&socket, outcome);
        outcome
    }

    /// Returns when the gateway has to end `link`. It asks each new table whether that would still make this connection.
    async fn supervise(&self, host: &Host, link: &Link<'_>, activity: &Activity<'_>) -> Outcome {
        let world = &*host.world;
        let mut tables = self.table.subscribe();
        let mut settings = link.route.settings;
        let mut drain_ends = None;
        let mut grace_ends = None;
        loop {
            let route = tables.borrow_and_update().route(&link.address, &link.name).cloned();
            let has_backend =
                route.as_ref().is_some_and(|route| route.backend(&link.backend.address).is_some());
            // A renamed route keeps the connection. A route to other backends has no say in it.
            if let Some(route) = route
                && (has_backend || route.name == link.route.name)
            {
                if !route.admits(link.client) {
                    return Outcome::Forbidden;
                }
                settings = route.settings;
            }

            if has_backend {
                drain_ends = None;
            } else if drain_ends.is_none() {
                drain_ends = Some(Deadline::after(world, settings.drain_timeout));
            }

            let ends = drain_ends.into_iter().chain(grace_ends).reduce(Deadline::earliest);
            tokio::select! {
                () = activity.idle_for(settings.idle_timeout) => return Outcome::Idle,
                () = until(world, ends) => return Outcome::Drained,
                () = self.stop.cancelled(), if grace_ends.is_none() => {
                    grace_ends = Some(Deadline::after(world, host.settings.drain));
                }
                Ok(()) = tables.changed() => {}
            }
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut open = self.relay.open.lock();
        let Some(count) = open.get_mut(&self.route) else { return };
        *count -= 1;
        self.gauge.set((*count).into());
        if *count == 0 {
            open.remove(&self.route);
        }
    }
}

async fn read_hello(world: &dyn World, client: &mut TcpStream) -> Result<Hello, Outcome> {
    let deadline = Deadline::after(world, HELLO_WITHIN);
    let read = within(world, deadline, hello::read(client)).await.map_err(|_| Outcome::BadHello)?;
    read.map_err(|error| {
        tracing::debug!(%error, "a client has sent no valid ClientHello");
        Outcome::BadHello
    })
}

/// Never returns without a deadline.
async fn until(world: &dyn World, deadline: Option<Deadline>) {
    match deadline {
        Some(deadline) => world.sleep(deadline.remaining(world.mono())).await,
        None => pending().await,
    }
}

/// Makes closing `socket` send a reset, even if this process is killed. After a regular close, the receiver could take a part of a
/// stream for all of it. This fails only for a connection that has ended anyway.
fn reset_on_close(socket: &TcpStream) {
    drop(SockRef::from(socket).set_linger(Some(Duration::ZERO)));
}

/// For a backend's socket, and for a listener, from which the sockets of its clients inherit the limit.
pub(crate) fn limit_unsent_bytes(socket: &SockRef<'_>) {
    drop(outrigger_platform::limit_unsent_bytes(socket, KERNEL_UNSENT_BYTES));
}

/// Lets `socket` close regularly if both streams are complete.
fn finish(socket: &TcpStream, outcome: Outcome) {
    if outcome == Outcome::Closed {
        drop(SockRef::from(socket).set_linger(None));
    }
}

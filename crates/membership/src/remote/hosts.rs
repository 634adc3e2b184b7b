//! Finds the hosts of a remote store: the one with its data folder, the holder of its database, or the nodes of a cluster.

use super::{
    choice::Choice,
    protocol::{BASE, Nodes, OTHER_CLUSTER},
    token::Refusal,
};
use crate::locations::LOCATIONS;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream::FuturesUnordered};
use http::{Method, Request, Response, StatusCode, Uri};
use outrigger_calls::{AppChannel, Body, CallError, ClientTls, PeerAddress, Timeouts, body};
use outrigger_engine_raft::tls;
use outrigger_kernel::{Deadline, World, within};
use outrigger_settings::cluster::host_and_port;
use parking_lot::Mutex;
use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

/// The timeout of a response of the only host.
const SOLE_HOST_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a response of one of several hosts, and of a list of nodes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a host is asked whether it can serve, if there are others.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of a list of nodes.
const LIST_BYTES_MAX: usize = 8 * 1024;

/// The client of the hosts of a store.
pub(crate) struct StoreHosts {
    pub(super) is_cluster: bool,
    tls: Arc<ClientTls>,
    /// The configured addresses. They are used even if the cluster does not list them, since one may be a load
    /// balancer.
    configured: Vec<String>,
    /// Where the cluster is remembered for the next start.
    pub(super) folder: Option<PathBuf>,
    cache: Mutex<HostCache>,
    world: Arc<dyn World>,
}

#[derive(Default)]
struct HostCache {
    /// The id of the cluster that was chosen. Another cluster at the same address has different data.
    cluster: Option<u64>,
    members: Vec<String>,
    /// By host: its channel, and the location for which that was made.
    channels: HashMap<String, (Option<SocketAddr>, Arc<AppChannel>)>,
}

/// A host that has answered.
struct ReachedHost {
    address: String,
    can_serve: bool,
}

impl StoreHosts {
    pub(super) fn one(configured: Vec<String>, tls: Arc<ClientTls>, world: Arc<dyn World>) -> Self {
        Self { is_cluster: false, tls, configured, folder: None, cache: Mutex::default(), world }
    }

    pub(crate) fn cluster(
        configured: Vec<String>,
        secret: &tls::Credentials,
        world: Arc<dyn World>,
    ) -> io::Result<Self> {
        Self::cluster_with(configured, secret.for_nodes()?.0, world)
    }

    pub(super) fn cluster_with(
        configured: Vec<String>,
        mut config: rustls::ClientConfig,
        world: Arc<dyn World>,
    ) -> io::Result<Self> {
        config.alpn_protocols = vec![b"h2".to_vec()];
        let tls = ClientTls::mutual(config, tls::SERVER_NAME).map_err(io::Error::other)?;
        Ok(Self { is_cluster: true, ..Self::one(configured, tls, world) })
    }

    /// Whether another host can take the place of one that fails.
    pub(super) fn has_several(&self) -> bool {
        self.is_cluster || self.configured.len() > 1
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        let cache = self.cache.lock();
        let learnt = cache.members.iter().filter(|member| !self.configured.contains(member));
        self.configured.iter().chain(learnt).cloned().collect()
    }

    /// The addresses of the cluster's nodes, as it lists them.
    pub(super) fn members(&self) -> Vec<String> {
        self.cache.lock().members.clone()
    }

    /// A client with the same credentials that shares no connection with this one.
    pub(super) fn separate(&self) -> Self {
        Self::one(Vec::new(), Arc::clone(&self.tls), Arc::clone(&self.world))
    }

    /// Notes the locations in a description of this process's cluster.
    fn note_locations(&self, nodes: &Nodes) {
        if let Some(greeting) = &nodes.greeting {
            LOCATIONS.hear(greeting, self.world.mono());
        }
    }

    /// Sends a request to `host`. Only the response head has a timeout; the body may be idle for any time.
    pub(super) async fn send(
        &self,
        host: &str,
        method: Method,
        path: &str,
        body: Body,
    ) -> io::Result<Response<Body>> {
        let timeout = if self.has_several() { RESPONSE_TIMEOUT } else { SOLE_HOST_TIMEOUT };
        let timeouts =
            Timeouts::stream(Duration::MAX).answer_by(Deadline::after(&*self.world, timeout));
        self.send_with_timeouts(host, method, path, body, timeouts).await
    }

    pub(super) async fn send_with_timeouts(
        &self,
        host: &str,
        method: Method,
        path: &str,
        body: Body,
        timeouts: Timeouts,
    ) -> io::Result<Response<Body>> {
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = Uri::try_from(format!("{BASE}{path}")).map_err(io::Error::other)?;

        let channel = self.channel_to(host);
        let response = channel.send_with(request, timeouts).await.map_err(|error| match error {
            // A connection that is merely reset during the handshake says nothing about trust.
            CallError::Tls { ref reason, .. }
                if reason.contains("certificate") || reason.contains("alert") =>
            {
                io::Error::new(io::ErrorKind::PermissionDenied, error)
            }
            CallError::Timeout { .. } => {
                self.reconnect(host);
                io::Error::other(error)
            }
            _ => io::Error::other(error),
        })?;
        Refusal::check(&response)?;
        match response.status() {
            status if status.is_success() => Ok(response),
            StatusCode::NOT_FOUND => Err(io::ErrorKind::NotFound.into()),
            status => Err(io::Error::other(format!("the other host answered {status}"))),
        }
    }

    /// The channel to where `address` is now. Requests in progress stay on the channel that they have.
    fn channel_to(&self, address: &str) -> Arc<AppChannel> {
        let location = LOCATIONS.of(address);
        let mut cache = self.cache.lock();
        if let Some((made_for, channel)) = cache.channels.get(address)
            && *made_for == location
        {
            return Arc::clone(channel);
        }

        let (host, port) = match location {
            Some(location) => (location.ip().to_string(), location.port()),
            None => host_and_port(address),
        };
        let peer = PeerAddress { host, port };
        let channel = AppChannel::secured(peer, Arc::clone(&self.tls), Arc::clone(&self.world));
        cache.channels.insert(address.to_owned(), (location, Arc::clone(&channel)));
        channel
    }

    /// Makes new connections to `host` from now on, since the open ones may be dead without being closed.
    pub(super) fn reconnect(&self, host: &str) {
        self.cache.lock().channels.remove(host);
    }

    /// Sends a GET to `hosts` concurrently, and yields the responses as they arrive.
    pub(super) fn get_from(
        &self,
        hosts: Vec<String>,
        path: &str,
    ) -> impl Stream<Item = (String, io::Result<Bytes>)> + Unpin {
        let send = move |host: String| async move {
            let response = async {
                let response = self.send(&host, Method::GET, path, body::empty()).await?;
                let until = Deadline::after(&*self.world, RESPONSE_TIMEOUT);
                let read = within(
                    &*self.world,
                    until,
                    body::collect(response.into_body(), LIST_BYTES_MAX),
                );
                read.await.map_err(io::Error::other)?.map_err(io::Error::other)
            };
            let response = response.await;
            (host, response)
        };
        hosts.into_iter().map(send).collect::<FuturesUnordered<_>>()
    }

    /// Picks a reachable host, preferably one that can serve. Also updates the list of members.
    pub(super) async fn any(&self) -> io::Result<String> {
        match self.configured.first() {
            Some(only) if !self.has_several() => Ok(only.clone()),
            _ if self.is_cluster && self.cache.lock().cluster.is_none() => {
                self.choose_cluster().await
            }
            _ => Ok(self.best_of(self.addresses()).await?.address),
        }
    }

    /// Decides which cluster this process uses for as long as it runs, and returns one of its nodes.
    async fn choose_cluster(&self) -> io::Result<String> {
        let mut choice = Choice::new(&self.configured, self.folder.as_deref());
        let mut errors = Vec::new();
        let mut responses = self.get_from(self.configured.clone(), "nodes");
        while choice.by_majority().is_none()
            && let Some((host, response)) = responses.next().await
        {
            match response.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
                Ok(nodes) => choice.answers.push((host, nodes)),
                Err(error) => errors.push(error),
            }
        }

        let (host, nodes) = choice.finish()?.ok_or_else(|| joined(errors))?;
        let mut cache = self.cache.lock();
        // Another task may have chosen meanwhile.
        if *cache.cluster.get_or_insert(nodes.cluster) != nodes.cluster {
            return Err(other_cluster(&host));
        }
        self.note_locations(&nodes);
        cache.members = nodes.addresses;
        Ok(host)
    }

    /// The first of `hosts` that can serve, or else one that answers.
    async fn best_of(&self, hosts: Vec<String>) -> io::Result<ReachedHost> {
        let mut best = None;
        let mut errors = Vec::new();
        let mut responses = self.get_from(hosts, "nodes");
        while let Some((host, response)) = responses.next().await {
            match response.and_then(|bytes| Ok(serde_json::from_slice::<Nodes>(&bytes)?)) {
                Ok(nodes)
                    if self
                        .cache
                        .lock()
                        .cluster
                        .is_some_and(|cluster| cluster != nodes.cluster) =>
                {
                    errors.push(other_cluster(&host));
                }
                Ok(nodes) => best = Some((host, nodes)),
                // 0.2 does not describe a store that is no cluster.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    best = Some((host, Nodes { can_serve: true, ..Nodes::default() }));
                }
                Err(error) => errors.push(error),
            }
            if best.as_ref().is_some_and(|(_, nodes)| nodes.can_serve) {
                break;
            }
        }

        let (host, nodes) = best.ok_or_else(|| joined(errors))?;
        let mut cache = self.cache.lock();
        self.note_locations(&nodes);
        cache.cluster = Some(nodes.cluster);
        cache.members = nodes.addresses;
        Ok(ReachedHost { address: host, can_serve: nodes.can_serve })
    }

    /// Waits until `host` has twice in a row been unable to serve, which an election does not cause, and another host can.
    pub(super) async fn until_better_than(&self, host: &str) {
        let mut failures = 0;
        while self.has_several() {
            self.world.sleep(CHECK_INTERVAL).await;
            let can_serve =
                self.best_of(vec![host.to_owned()]).await.is_ok_and(|host| host.can_serve);
            failures = if can_serve { 0 } else { failures + 1 };
            if failures >= 2 && self.has_better_than(host).await {
                return;
            }
        }
        std::future::pending().await
    }

    pub(super) async fn has_better_than(&self, host: &str) -> bool {
        self.has_several()
            && self
                .best_of(self.addresses())
                .await
                .is_ok_and(|best| best.can_serve && best.address != host)
    }
}

fn other_cluster(host: &str) -> io::Error {
    let remedy = "if the cluster was recovered or restored, restart this runtime";
    io::Error::new(OTHER_CLUSTER, format!("{host} belongs to another cluster now; {remedy}"))
}

/// One error for all hosts. A refused token or a replaced cluster holds for all, but a single untrusted certificate may be that of a
/// stranger at an old address.
fn joined(mut errors: Vec<io::Error>) -> io::Error {
    let is_final = |error: &io::Error| Refusal::is_cause_of(error) || error.kind() == OTHER_CLUSTER;
    if let Some(at) = errors.iter().position(is_final) {
        return errors.swap_remove(at);
    }
    let is_denied = errors.iter().all(|error| error.kind() == io::ErrorKind::PermissionDenied);
    let kind = if is_denied { io::ErrorKind::PermissionDenied } else { io::ErrorKind::Other };
    let causes: BTreeSet<_> = errors.iter().map(ToString::to_string).collect();
    io::Error::new(kind, Vec::from_iter(causes).join("; "))
}

//! [`RemoteStore`]: the client of a remote store. It attaches this process to a host, and keeps proxies for the sockets there.

use super::{
    absence::{Absence, LastAttempt},
    binding, certificate,
    direct_tls::DirectTls,
    hosts::StoreHosts,
    locate::Locator,
    moves,
    protocol::{OTHER_CLUSTER, PROCESSES},
    renewal, streams,
    token::{self, Refusal},
};
use crate::{
    cluster_file::ClusterFile,
    locations::{own_ip, resolve},
    sockets::{Open, PeerSockets, RefusedSockets},
};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::Method;
use outrigger_calls::{Body, Directory, PeerApp, Timeouts, body};
use outrigger_coordination::nodes::HEARTBEAT_BYTES_MAX;
use outrigger_credentials::pod::PodIdentity;
use outrigger_engine_raft::tls;
use outrigger_engine_remote::{Refused, Shared, SocketPath};
use outrigger_identity::HostCredential;
use outrigger_kernel::{Deadline, World, within};
use outrigger_settings::{cluster::host_and_port, node::StoreHost};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io,
    net::IpAddr,
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt,
    net::{UnixListener, UnixStream},
    sync::{mpsc, oneshot},
};
use tokio_util::sync::CancellationToken;

/// How long startup waits for a host that does not accept this one, and for nodes of different clusters to agree, before it fails.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long startup waits for an unreachable host, before it goes on without the store.
const START_DELAY: Duration = Duration::from_secs(2);
/// How long the move from a host that is about to stop may take.
const MOVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Number of long-poll requests that wait on the other host for a connection to this process.
const ACCEPT_REQUESTS: usize = 8;
/// Capacity of the queue of heartbeats for the other host.
const HEARTBEATS_QUEUED_MAX: usize = 256;

/// The client of a store on another host, and of the processes on other hosts.
pub(crate) struct RemoteStore {
    hosts: Arc<StoreHosts>,
    locator: Locator,
    pub(crate) direct: DirectTls,
    /// The address of the cluster node that this process belongs to; empty if it has no data.
    pub(crate) node: String,
    /// The folder with the proxy sockets.
    folder: PathBuf,
    /// Empty while this process is not attached, and always in a process of a cluster node.
    attachment: ArcSwapOption<Attachment>,
    /// This host's token for a cluster, if it has one.
    credential: Option<HostCredential>,
    /// Why the last attempt to attach again has failed, if it has.
    last_attempt: LastAttempt,
    /// By remote process: the token that stops its proxy sockets.
    processes: Mutex<HashMap<String, CancellationToken>>,
    refused_sockets: Arc<RefusedSockets>,
    world: Arc<dyn World>,
    /// Cancelled by [`RemoteStore::close`]. An attachment's `detached` and `engine_closed`, and the proxies' tokens, are its children.
    stop: CancellationToken,
}

/// This process's attachment to a host.
struct Attachment {
    host: String,
    /// The address from which this process reaches it.
    own_ip: Option<IpAddr>,
    /// The queue of heartbeats for that host.
    outgoing: mpsc::Sender<Bytes>,
    /// Cancelled when that host is about to stop.
    host_leaves: CancellationToken,
    /// Ends the requests that wait there for connections to this process.
    detached: CancellationToken,
    /// Ends the connections to its engine. During a move that is later than `detached`, so that reads can finish.
    engine_closed: CancellationToken,
}

/// The result of attaching.
struct NewAttachment {
    /// The response on which the host sends heartbeats.
    heartbeats: Body,
    attachment: Arc<Attachment>,
}

impl RemoteStore {
    fn new(
        hosts: StoreHosts,
        direct: DirectTls,
        node: String,
        credential: Option<HostCredential>,
        folder: PathBuf,
        refused_sockets: Arc<RefusedSockets>,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let hosts = Arc::new(hosts);
        Arc::new(Self {
            locator: Locator::new(Arc::clone(&hosts), Arc::clone(&world)),
            hosts,
            direct,
            node,
            folder,
            attachment: ArcSwapOption::empty(),
            credential,
            last_attempt: LastAttempt::default(),
            processes: Mutex::default(),
            refused_sockets,
            world,
            stop: CancellationToken::new(),
        })
    }

    /// A client for a process of a cluster node: proxies sockets in `folder` to the processes of the other nodes.
    pub(crate) fn of_node(
        file: &ClusterFile,
        credentials: &tls::Credentials,
        folder: PathBuf,
        refused_sockets: Arc<RefusedSockets>,
        world: Arc<dyn World>,
    ) -> io::Result<Arc<Self>> {
        let hosts =
            StoreHosts::cluster(vec![file.address.clone()], credentials, Arc::clone(&world))?;
        let direct = DirectTls::of_cluster(credentials)?;
        Ok(Self::new(hosts, direct, file.address.clone(), None, folder, refused_sockets, world))
    }

    /// Joins the store at `host` as the process with the sockets `own_sockets`, and opens a proxy for the engine in `folder`. A host
    /// that cannot be reached is joined in the background.
    ///
    /// # Errors
    /// When no certificate can be obtained, the host is not trusted, or the proxy socket cannot be opened.
    pub(crate) async fn open(
        host: &StoreHost,
        pod: Option<&Arc<PodIdentity>>,
        folder: &Path,
        own_sockets: &Arc<PeerSockets>,
        refused_sockets: Arc<RefusedSockets>,
        world: Arc<dyn World>,
    ) -> io::Result<Arc<Self>> {
        let addresses = host.addresses.clone();
        let mut renewal = None;
        let credential = token::of_cluster(host);

        // This process proves who it is with the cluster's secret, the certificate of its pod, or one that it obtains now.
        let (mut hosts, direct) = if let Some(secret) = &host.secret {
            let hosts = StoreHosts::cluster(addresses, secret, Arc::clone(&world))?;
            (hosts, DirectTls::of_cluster(secret)?)
        } else if let Some(pod) = pod {
            let (client, server) = pod.tls.configs()?;
            let hosts = StoreHosts::cluster_with(addresses, client.clone(), Arc::clone(&world))?;
            (hosts, DirectTls::new(client, server)?)
        } else {
            let workload = certificate::obtain(host, &world).await.map_err(io::Error::other)?;
            host.link_folder();
            let direct = DirectTls::of_store(&workload)?;
            renewal = Some(certificate::renew(host.clone(), workload, Arc::clone(&world)));
            (StoreHosts::one(addresses, Arc::clone(&direct.client), Arc::clone(&world)), direct)
        };
        hosts.folder = Some(host.folder.clone());

        let store = Self::new(
            hosts,
            direct,
            String::new(),
            credential.clone(),
            own_sockets.proxies(),
            refused_sockets,
            world,
        );
        binding::check_own(store.host_credential().as_ref(), own_sockets.own())?;
        if let Some(pod) = pod {
            store.keep_renewed(Arc::clone(pod));
        }

        let attached = store.attach_at_start(host, own_sockets).await?;
        let engine = SocketPath::of_folder(folder).listen()?;

        let stop = &store.stop;
        store.spawn(
            "store of another host",
            stop,
            Arc::clone(&store).stay_attached(attached, Arc::clone(own_sockets)),
        );
        store.spawn(
            "expiry of a token",
            stop,
            token::warn_of_expiry(credential, Arc::clone(&store.world)),
        );

        let following = Arc::clone(&store);
        store.spawn("moves of nodes", stop, async move {
            moves::follow(&following.hosts, &*following.world).await
        });
        store.spawn("engine of another host", stop, Arc::clone(&store).proxy(engine, None));
        if let Some(renewal) = renewal {
            store.spawn("certificate for a store", stop, renewal);
        }
        Ok(store)
    }

    /// Renews the certificate of `pod` in the background.
    fn keep_renewed(self: &Arc<Self>, pod: Arc<PodIdentity>) {
        let store = Arc::clone(self);
        let attempts = self.last_attempt.subscribe();
        self.spawn("certificate of a pod", &self.stop, async move {
            let attached_to =
                || store.attachment.load_full().map(|attachment| attachment.host.clone());
            renewal::keep_renewed(&pod, &store.hosts, attached_to, attempts, &*store.world).await;
        });
    }

    /// `None` if the host cannot be reached.
    async fn attach_at_start(
        self: &Arc<Self>,
        host: &StoreHost,
        own_sockets: &Arc<PeerSockets>,
    ) -> io::Result<Option<NewAttachment>> {
        let begun = self.world.mono();
        let mut is_reported = false;
        loop {
            let error = match self.attach(own_sockets).await {
                Ok(attached) => return Ok(Some(attached)),
                Err(error) if Refusal::is_cause_of(&error) => return Err(error),
                Err(error) => error,
            };
            let waited = self.world.mono().since(begun);
            let is_denied =
                [io::ErrorKind::PermissionDenied, OTHER_CLUSTER].contains(&error.kind());

            // This host's clock may be wrong, so it judges the token only after the nodes have had their say.
            if let Some(credential) = &self.credential
                && (is_denied || waited >= START_DELAY)
            {
                credential
                    .check_expiry(self.world.wall())
                    .map_err(|refused| io::Error::other(refused.explained()))?;
            }

            if !is_denied && waited >= START_DELAY {
                tracing::warn!(
                    "starting without the store {host}, until it can be reached: {error}"
                );
                return Ok(None);
            }

            let absence = Absence::of(&error);
            if waited >= CONNECT_TIMEOUT {
                return Err(io::Error::other(absence.to_string()));
            }
            if !is_reported {
                is_reported = true;
                tracing::warn!("waiting for the store {host}: {absence}");
            }
            self.world.sleep(RETRY_DELAY).await;
        }
    }

    /// The token of this host, or else the one that its certificate has.
    fn host_credential(&self) -> Option<HostCredential> {
        match &self.credential {
            Some(credential) => Some(credential.clone()),
            None => self.direct.callers.workload.as_ref()?.credentials().host(),
        }
    }

    /// The name or address at which other hosts reach this one; `None` while this process is not attached.
    pub(crate) fn own_host(&self) -> Option<String> {
        if !self.node.is_empty() {
            let (host, _) = host_and_port(&self.node);
            return Some(host);
        }
        Some(self.attachment.load().as_ref()?.own_ip?.to_string())
    }

    fn spawn(
        &self,
        name: &'static str,
        until: &CancellationToken,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = until.clone().run_until_cancelled_owned(work).map(drop);
        drop(self.world.spawn(name, Box::pin(task)));
    }

    async fn attach(self: &Arc<Self>, own_sockets: &Arc<PeerSockets>) -> io::Result<NewAttachment> {
        let host = self.hosts.any().await?;
        let (outgoing, outgoing_queue) = mpsc::channel(HEARTBEATS_QUEUED_MAX);
        let path = format!("attach/{}", own_sockets.own());
        let response =
            self.hosts.send(&host, Method::POST, &path, streams::queued(outgoing_queue)).await?;

        let own_ip = resolve(&host, &*self.world).await.into_iter().flatten().find_map(own_ip);
        let attachment = Arc::new(Attachment {
            host,
            own_ip,
            outgoing,
            host_leaves: CancellationToken::new(),
            detached: self.stop.child_token(),
            engine_closed: self.stop.child_token(),
        });

        for _ in 0..ACCEPT_REQUESTS {
            let accepting =
                Arc::clone(self).accept(attachment.host.clone(), Arc::clone(own_sockets));
            self.spawn("connections from another host", &attachment.detached, accepting);
        }
        self.attachment.store(Some(Arc::clone(&attachment)));
        Ok(NewAttachment { heartbeats: response.into_body(), attachment })
    }

    /// Receives the heartbeats of the other host, and attaches again whenever the connection is lost or another
    /// host can serve and this one cannot.
    async fn stay_attached(
        self: Arc<Self>,
        mut attached: Option<NewAttachment>,
        own_sockets: Arc<PeerSockets>,
    ) {
        let sender = UnixDatagram::unbound()
            .and_then(|sender| sender.set_nonblocking(true).map(|()| sender));
        let on_heartbeat = |_: &str, heartbeat: &[u8]| {
            let (Ok(sender), Ok(to)) = (&sender, own_sockets.heartbeats_of(own_sockets.own()))
            else {
                return;
            };
            if let Err(error) = sender.send_to(heartbeat, to) {
                tracing::debug!(%error, "a heartbeat of another host could not be forwarded");
            }
        };

        let timeout = if self.hosts.has_several() {
            streams::FAILOVER_TIMEOUT
        } else {
            streams::IDLE_TIMEOUT
        };
        loop {
            let NewAttachment { heartbeats, attachment } = match attached.take() {
                Some(attached) => attached,
                None => self.attach_again(&own_sockets).await,
            };
            let Attachment { host, outgoing, detached, .. } = &*attachment;
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                () = attachment.host_leaves.cancelled() => tracing::info!(host, "the host of the store stops; moving to another one"),
                _ = streams::exchange_heartbeats(heartbeats, outgoing, on_heartbeat, timeout, &*self.world, &self.stop) => {
                    tracing::warn!(host, "the host of the store does not answer; connecting again");
                    self.hosts.reconnect(host);
                }
                () = Box::pin(self.hosts.until_better_than(host)) => {
                    tracing::warn!(host, "the host of the store cannot serve; moving to another one");
                }
            }

            self.attachment.store(None);
            detached.cancel();
            // During a move, `move_to_another_host` closes the engine, once its reads have ended.
            if !attachment.host_leaves.is_cancelled() {
                attachment.engine_closed.cancel();
            }
        }
    }

    /// Leaves its host, which is about to stop, if another one can serve. Returns when it has attached there and the reads
    /// of `engine` that had begun have ended, or after a moment.
    pub(crate) async fn move_to_another_host(&self, engine: &Shared) {
        let Some(attachment) = self.attachment.load_full() else { return };
        let moving = async {
            if self.hosts.has_better_than(&attachment.host).await {
                let mut attempts = self.last_attempt.subscribe();
                let _closes_engine = attachment.engine_closed.clone().drop_guard();
                attachment.host_leaves.cancel();
                drop(attempts.changed().await);
                engine.reconnect(MOVE_TIMEOUT).await;
            }
        };
        within(&*self.world, Deadline::after(&*self.world, MOVE_TIMEOUT), moving)
            .await
            .unwrap_or_default();
    }

    async fn attach_again(self: &Arc<Self>, own_sockets: &Arc<PeerSockets>) -> NewAttachment {
        loop {
            let attached = self.attach(own_sockets).await;
            let absence =
                |error| Absence::after(error, self.host_credential().as_ref(), self.world.wall());
            self.last_attempt.set(attached.as_ref().err().map(absence));
            if let Ok(attached) = attached {
                tracing::info!(
                    host = attached.attachment.host,
                    "the host of the store answers again"
                );
                return attached;
            }
            self.world.sleep(RETRY_DELAY).await;
        }
    }

    /// Forwards the connections of `listener` to the remote `process`, or without one to the engine.
    async fn proxy(self: Arc<Self>, listener: UnixListener, process: Option<String>) {
        loop {
            let connection = match listener.accept().await {
                Ok((connection, _)) => connection,
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a local connection for another host");
                    self.world.sleep(RETRY_DELAY).await;
                    continue;
                }
            };

            let store = Arc::clone(&self);
            let process = process.clone();
            self.spawn("connection to another host", &self.stop, async move {
                let Err(error) = Box::pin(store.tunnel(connection, process.as_deref())).await
                else {
                    return;
                };
                tracing::debug!(%error, process, "a connection to another host has ended");
                if let Some(process) = process
                    && store.is_gone(&process).await
                {
                    // Refuse the next connection, as the socket of a dead process would.
                    store.forget(&process);
                    store.refused_sockets.add(&process);
                }
            });
        }
    }

    async fn tunnel(&self, connection: UnixStream, process: Option<&str>) -> io::Result<()> {
        let (from_local, mut to_local) = streams::split_if_same_user(connection)?;
        let mut outgoing = streams::read(from_local, &self.stop).boxed().peekable();

        if let Some(process) = process {
            // The proxy accepts a connection before the other host is reached, so a caller can ask to be told when it is.
            let confirm = Pin::new(&mut outgoing)
                .next_if(|first| first.as_ref().is_ok_and(|bytes| **bytes == [PeerApp::CONFIRM]));
            let wants_confirmation = confirm.await.is_some();
            let response =
                self.locator.post_to(PROCESSES, process, streams::body_of(outgoing)).await?;
            if wants_confirmation {
                to_local.write_u8(PeerApp::CONFIRM).await?;
            }
            return streams::write(response.into_body(), to_local, Ok).await;
        }

        let outgoing = streams::body_of(outgoing);
        let attachment = self.attachment.load_full().ok_or(io::ErrorKind::NotConnected)?;
        let response = self.hosts.send(&attachment.host, Method::POST, "engine", outgoing).await?;
        let writing = streams::write(response.into_body(), to_local, Ok);
        attachment.engine_closed.run_until_cancelled(writing).await.unwrap_or(Ok(()))
    }

    /// Accepts, one at a time, the connections that processes on `host` make to this process.
    async fn accept(self: Arc<Self>, host: String, own_sockets: Arc<PeerSockets>) {
        let path = format!("accept/{}", own_sockets.own());
        loop {
            // The body of the request is what the local connection sends. Nothing is sent before there is one.
            let (connected, until_connected) = oneshot::channel();
            let stop = self.stop.clone();
            let from_local = stream::once(until_connected).filter_map(async |half| half.ok());
            let outgoing = streams::body_of(
                from_local.flat_map(move |half| streams::read(half, &stop).boxed()),
            );

            // The response begins when a process connects, which may be never.
            let timeouts = Timeouts::stream(Duration::MAX);
            let accepting =
                self.hosts.send_with_timeouts(&host, Method::POST, &path, outgoing, timeouts);
            let accepted = match accepting.await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection from another host");
                    self.world.sleep(RETRY_DELAY).await;
                    continue;
                }
            };

            let socket = own_sockets.http_of(own_sockets.own());
            let world = Arc::clone(&self.world);
            self.spawn("connection from another host", &self.stop, async move {
                let joined = async {
                    let (from_local, to_local) =
                        streams::split_if_same_user(UnixStream::connect(socket?).await?)?;
                    drop(connected.send(from_local));

                    let mut incoming = accepted.into_body();
                    let written = streams::write(&mut incoming, to_local, Ok).await;
                    if written
                        .as_ref()
                        .is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
                    {
                        // Dropping the body would cancel the other direction too.
                        world.sleep(streams::LINGER).await;
                    }
                    written
                };
                if let Err(error) = joined.await {
                    tracing::debug!(%error, "a connection from another host has ended");
                }
            });
        }
    }

    /// Opens proxy sockets for the remote `process`, unless they exist.
    pub(crate) fn open_proxies(self: &Arc<Self>, process: &str) -> io::Result<()> {
        let mut processes = self.processes.lock();
        if processes.contains_key(process) || self.stop.is_cancelled() {
            return Ok(());
        }

        let Open { http, heartbeats } =
            PeerSockets::new(&self.folder, process.to_owned()).open()?;
        let closed = self.stop.child_token();
        self.spawn(
            "socket of another host",
            &closed,
            Arc::clone(self).proxy(http, Some(process.to_owned())),
        );
        self.spawn(
            "heartbeats for another host",
            &closed,
            Arc::clone(self).proxy_heartbeats(heartbeats, process.to_owned()),
        );
        processes.insert(process.to_owned(), closed);
        Ok(())
    }

    /// Forwards the heartbeats for `process` to its host. In a cluster, this also detects the failure of a node.
    async fn proxy_heartbeats(
        self: Arc<Self>,
        heartbeats: tokio::net::UnixDatagram,
        process: String,
    ) {
        if !self.hosts.is_cluster {
            let outgoing =
                || self.attachment.load_full().map(|attachment| attachment.outgoing.clone());
            return streams::forward_heartbeats(heartbeats, process, outgoing).await;
        }

        let mut message = [0; HEARTBEAT_BYTES_MAX];
        while let Ok(length) = heartbeats.recv(&mut message).await {
            let heartbeat = body::full(Bytes::copy_from_slice(&message[..length]));
            if self.locator.post_to("heartbeat/", &process, heartbeat).await.is_err() {
                self.refused_sockets.add(&process);
            }
        }
    }

    /// Whether the other hosts report `process` as gone; `false` if none responds.
    pub(crate) async fn is_gone(&self, process: &str) -> bool {
        self.locator.is_gone(process).await
    }

    /// Why the engine does not answer.
    pub(crate) fn why_absent(&self) -> Refused {
        self.last_attempt.why_absent()
    }

    /// Keeps `directory` informed of whether this host's token is refused. Never returns.
    pub(crate) async fn report_refusals(&self, directory: &Directory) {
        self.last_attempt.report_refusals(directory).await;
    }

    /// Closes the proxy sockets of `process`.
    pub(crate) fn forget(&self, process: &str) {
        let mut processes = self.processes.lock();
        if let Some(closed) = processes.remove(process) {
            closed.cancel();
            PeerSockets::new(&self.folder, process.to_owned()).close();
        }
        self.locator.forget(process);
    }

    /// Disconnects from the other hosts.
    pub(crate) fn close(&self) {
        self.stop.cancel();
    }
}

impl std::fmt::Debug for RemoteStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RemoteStore({:?})", self.hosts.addresses())
    }
}

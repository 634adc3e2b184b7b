//! Client of a remote store: a runtime here joins the data folder of another host as if it were a process of that host.
//!
//! ```text
//!   this host                                             the other one
//!   engine, processes --> sockets in a folder of its own --TLS--> StoreServer --> sockets of the data folder
//!   own socket        <----------------------------------TLS----- sockets in this process's name <-- its processes
//! ```
//!
//! Processes that share a data folder meet at Unix sockets in it. Here these sockets are in a folder that holds nothing else, and
//! each leads to the one of the same name on the other host; there, sockets in the name of this process lead here. So everything
//! that works between processes works between hosts: the store, events, workflows, calls and heartbeats.
//!
//! This needs an identity of its own ([`outrigger_identity::STORE`]), for which `outrigger ca token --store` makes a
//! token. It counts for as much as being a process of the same user on that host.
//!
//! In a cluster every node is such a host, and its secret stands for the identity. A runtime without data attaches to one node,
//! and to another when that one is gone. Every runtime, a node's too, reaches a process at the node that has it.

mod certificate;
mod hosts;
mod server;
mod streams;

pub(crate) use server::StoreServer;
pub(super) use streams::is_process;

use super::{
    members::Unanswered,
    sockets::{Open, PeerSockets},
};
use crate::{node::cluster::ClusterFile, settings::node::StoreHost};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use hosts::StoreHosts;
use http::Method;
use outrigger_calls::{Body, ClientTls, Timeouts, body};
use outrigger_coordination::nodes::HEARTBEAT_BYTES_MAX;
use outrigger_engine_remote::SocketPath;
use outrigger_identity::{Identity, STORE};
use outrigger_kernel::{Deadline, World};
use std::{
    collections::HashMap,
    io,
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::{mpsc, oneshot},
};
use tokio_util::sync::CancellationToken;

/// What all paths begin with. Another number for every change that older runtimes do not understand.
const BASE: &str = "/store/1/";
/// How the path to a process begins.
const PROCESSES: &str = "processes/";
/// How long the start waits for a host that does not answer.
const FOUND_WITHIN: Duration = Duration::from_secs(30);
/// The pause before it is asked again.
const PAUSE: Duration = Duration::from_millis(500);
/// Requests that wait there for a connection to this process.
const ACCEPTING: usize = 8;
/// Heartbeats that wait for the way to the other host.
const QUEUE: usize = 256;

/// The way to the store of another host, and to the processes of other hosts.
pub(crate) struct RemoteStore {
    hosts: StoreHosts,
    /// The folder that has the sockets that lead there.
    folder: PathBuf,
    attachment: ArcSwapOption<Attachment>,
    /// By process of another host: what ends its sockets here.
    processes: Mutex<HashMap<String, CancellationToken>>,
    unanswered: Arc<Unanswered>,
    world: Arc<dyn World>,
    stop: CancellationToken,
}

/// This process's presence at a host.
struct Attachment {
    host: String,
    /// Where heartbeats for that host go.
    say: mpsc::Sender<Bytes>,
    over: CancellationToken,
}

impl RemoteStore {
    fn new(
        hosts: StoreHosts,
        folder: PathBuf,
        unanswered: Arc<Unanswered>,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let (attachment, processes, stop) =
            (ArcSwapOption::empty(), Mutex::default(), CancellationToken::new());
        Arc::new(Self { hosts, folder, attachment, processes, unanswered, world, stop })
    }

    /// For a process of a cluster's node: leads from sockets in `folder` to the processes of the other nodes.
    pub(super) fn of_node(
        file: &ClusterFile,
        folder: PathBuf,
        unanswered: Arc<Unanswered>,
        world: Arc<dyn World>,
    ) -> io::Result<Arc<Self>> {
        let hosts =
            StoreHosts::cluster(vec![file.address.clone()], &file.secret, Arc::clone(&world))?;
        Ok(Self::new(hosts, folder, unanswered, world))
    }

    /// Takes part in the store at `host` as the process whose sockets `own` are, in `folder`.
    ///
    /// # Errors
    /// What is in the way, in words.
    pub(super) async fn open(
        host: &StoreHost,
        folder: &Path,
        own: &Arc<PeerSockets>,
        unanswered: Arc<Unanswered>,
        world: Arc<dyn World>,
    ) -> io::Result<Arc<Self>> {
        let (given, mut renewing) = (host.addresses.clone(), None);
        let hosts = if let Some(secret) = &host.secret {
            StoreHosts::cluster(given, secret, Arc::clone(&world))?
        } else {
            let workload = certificate::of(host, &world).await.map_err(io::Error::other)?;
            let tls = workload.calling(STORE.0, STORE.1).map_err(io::Error::other)?;
            let tls = ClientTls::mutual(tls, &Identity::server_name(STORE.0, STORE.1));
            renewing = Some(certificate::renew(host.clone(), workload, Arc::clone(&world)));
            StoreHosts::one(given, tls.map_err(io::Error::other)?, Arc::clone(&world))
        };
        let store = Self::new(hosts, own.proxies(), unanswered, world);
        let (deadline, mut reported) = (Deadline::after(&*store.world, FOUND_WITHIN), false);
        let attached = loop {
            match store.attach(own).await {
                Err(error) if !deadline.expired(store.world.mono()) => {
                    if !std::mem::replace(&mut reported, true) {
                        tracing::warn!("waiting for the store {host}: {error}");
                    }
                    store.world.sleep(PAUSE).await;
                }
                attached => break attached?,
            }
        };
        let (engine, stop) = (SocketPath::of_folder(folder).listen()?, &store.stop);
        store.spawn(
            "store of another host",
            stop,
            Arc::clone(&store).stay_attached(attached, Arc::clone(own)),
        );
        store.spawn("engine of another host", stop, Arc::clone(&store).lead(engine, None));
        renewing
            .into_iter()
            .for_each(|renewing| store.spawn("certificate for a store", stop, renewing));
        Ok(store)
    }

    fn spawn(
        &self,
        name: &'static str,
        until: &CancellationToken,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        drop(
            self.world
                .spawn(name, Box::pin(until.clone().run_until_cancelled_owned(work).map(drop))),
        );
    }

    async fn attach(
        self: &Arc<Self>,
        own: &Arc<PeerSockets>,
    ) -> io::Result<(Body, Arc<Attachment>)> {
        let (host, (say, said)) = (self.hosts.any().await?, mpsc::channel(QUEUE));
        let path = format!("attach/{}", own.own);
        let answer = self.hosts.ask(&host, Method::POST, &path, streams::queued(said)).await?;
        let attachment = Arc::new(Attachment { host, say, over: self.stop.child_token() });
        for _ in 0..ACCEPTING {
            let accepting = Arc::clone(self).accept(attachment.host.clone(), Arc::clone(own));
            self.spawn("connections from another host", &attachment.over, accepting);
        }
        self.attachment.store(Some(Arc::clone(&attachment)));
        Ok((answer.into_body(), attachment))
    }

    /// Hears the heartbeats of the other host, and attaches again whenever the connection is lost.
    async fn stay_attached(
        self: Arc<Self>,
        mut attached: (Body, Arc<Attachment>),
        own: Arc<PeerSockets>,
    ) {
        let sender = UnixDatagram::unbound()
            .and_then(|sender| sender.set_nonblocking(true).map(|()| sender));
        let hear = |_: &str, heartbeat: &[u8]| {
            let (Ok(sender), Ok(to)) = (&sender, own.heartbeats_of(&own.own)) else { return };
            if let Err(error) = sender.send_to(heartbeat, to) {
                tracing::debug!(%error, "a heartbeat of another host was not heard");
            }
        };
        loop {
            let (from, attachment) = attached;
            streams::exchange_heartbeats(from, &attachment.say, hear, &*self.world, &self.stop)
                .await;
            self.attachment.store(None);
            attachment.over.cancel();
            tracing::warn!(
                host = attachment.host,
                "the host of the store does not answer; connecting again"
            );
            attached = loop {
                match self.attach(&own).await {
                    Ok(attached) => break attached,
                    Err(error) => tracing::debug!(%error, "the host of the store does not answer"),
                }
                self.world.sleep(PAUSE).await;
            };
            tracing::info!(host = attached.1.host, "the host of the store answers again");
        }
    }

    /// Leads connections that arrive at `listener` to a process of another host, or else to the engine.
    async fn lead(self: Arc<Self>, listener: UnixListener, process: Option<String>) {
        loop {
            let connection = match listener.accept().await {
                Ok((connection, _)) => connection,
                Err(error) => {
                    tracing::debug!(%error, "no connection to another host");
                    self.world.sleep(PAUSE).await;
                    continue;
                }
            };
            let (store, process) = (Arc::clone(&self), process.clone());
            self.spawn("connection to another host", &self.stop, async move {
                let Err(error) = Box::pin(store.join(connection, process.as_deref())).await else {
                    return;
                };
                tracing::debug!(%error, process, "a connection to another host has ended");
                if let Some(process) = process
                    && store.is_gone(&process).await
                {
                    // The next connection is refused, as by a process that is gone.
                    store.forget(&process);
                    store.unanswered.add(&process);
                }
            });
        }
    }

    async fn join(&self, connection: UnixStream, process: Option<&str>) -> io::Result<()> {
        let (out, into) = streams::of_own_user(connection)?;
        let out = streams::sent(streams::read(out, &self.stop));
        if let Some(process) = process {
            let answer = self.hosts.post_to(PROCESSES, process, out).await?;
            return streams::write(answer.into_body(), into, Ok).await;
        }
        let attachment = self.attachment.load_full().ok_or(io::ErrorKind::NotConnected)?;
        let answer = self.hosts.ask(&attachment.host, Method::POST, "engine", out).await?;
        let written =
            attachment.over.run_until_cancelled(streams::write(answer.into_body(), into, Ok));
        written.await.unwrap_or(Ok(()))
    }

    /// Takes one connection after the other that processes there make to this one.
    async fn accept(self: Arc<Self>, host: String, own: Arc<PeerSockets>) {
        let path = format!("accept/{}", own.own);
        loop {
            let (give, take) = oneshot::channel();
            let stop = self.stop.clone();
            // Nothing is sent before there is a connection.
            let out = stream::once(take).filter_map(async |out| out.ok());
            let out = streams::sent(out.flat_map(move |out| streams::read(out, &stop).boxed()));
            let accepted = match self
                .hosts
                .ask_with(&host, Method::POST, &path, out, Timeouts::stream(Duration::MAX))
                .await
            {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::debug!(%error, "no connection from another host");
                    self.world.sleep(PAUSE).await;
                    continue;
                }
            };
            let socket = own.http_of(&own.own);
            self.spawn("connection from another host", &self.stop, async move {
                let joined = async {
                    let (out, into) = streams::of_own_user(UnixStream::connect(socket?).await?)?;
                    drop(give.send(out));
                    streams::write(accepted.into_body(), into, Ok).await
                };
                if let Err(error) = joined.await {
                    tracing::debug!(%error, "a connection from another host has ended");
                }
            });
        }
    }

    /// Sees to it that there are sockets here which lead to `process` of another host.
    pub(super) fn lead_to(self: &Arc<Self>, process: &str) -> io::Result<()> {
        let mut processes = self.processes.lock().unwrap_or_else(PoisonError::into_inner);
        if processes.contains_key(process) || self.stop.is_cancelled() {
            return Ok(());
        }
        let Open { http, heartbeats } =
            PeerSockets::new(&self.folder, process.to_owned()).open()?;
        let end = self.stop.child_token();
        self.spawn(
            "socket of another host",
            &end,
            Arc::clone(self).lead(http, Some(process.to_owned())),
        );
        self.spawn(
            "heartbeats for another host",
            &end,
            Arc::clone(self).pass_on(heartbeats, process.to_owned()),
        );
        processes.insert(process.to_owned(), end);
        Ok(())
    }

    /// Passes the heartbeats for `process` on to its host. In a cluster, that is also how the end of a node is noticed.
    async fn pass_on(self: Arc<Self>, heartbeats: tokio::net::UnixDatagram, process: String) {
        if !self.hosts.is_cluster {
            let say = || self.attachment.load_full().map(|attachment| attachment.say.clone());
            return streams::collect(heartbeats, process, say).await;
        }
        let mut message = [0; HEARTBEAT_BYTES_MAX];
        while let Ok(length) = heartbeats.recv(&mut message).await {
            let heartbeat = body::full(Bytes::copy_from_slice(&message[..length]));
            if self.hosts.post_to("heartbeat/", &process, heartbeat).await.is_err() {
                self.unanswered.add(&process);
            }
        }
    }

    /// Whether the other hosts say that `process` is gone. Where none answers, nothing is certain.
    pub(super) async fn is_gone(&self, process: &str) -> bool {
        Box::pin(self.hosts.locate(process))
            .await
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Closes the sockets here that led to `process`.
    pub(super) fn forget(&self, process: &str) {
        let mut processes = self.processes.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(end) = processes.remove(process) {
            end.cancel();
            PeerSockets::new(&self.folder, process.to_owned()).close();
        }
        self.hosts.forget(process);
    }

    /// Lets go of the other hosts.
    pub(super) fn close(&self) {
        self.stop.cancel();
    }
}

impl std::fmt::Debug for RemoteStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RemoteStore({:?})", self.hosts.addresses())
    }
}

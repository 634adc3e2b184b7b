//! Server of a remote store: the host with the data folder serves runtimes of other hosts that use it too.
//!
//! | request | leads to |
//! |---|---|
//! | `POST engine` | the process that holds the folder |
//! | `POST processes/<process>` | the socket of a process |
//! | `GET processes/<process>` | 204 if the process is alive, else 404 |
//! | `POST attach/<process>` | sockets here in the name of a process there, for as long as the request lasts; heartbeats, both ways |
//! | `POST accept/<process>` | the next connection to such a socket |
//! | `POST heartbeat/<process>` | one heartbeat for a process |
//! | `GET nodes` | the store's [`Nodes`] |
//! | `GET leads/<address>` | 204 from the leader, if the node there answers it |
//! | `via/<address>/<request>` | the node there, for a runtime that does not reach it; only `processes`, `guests` and `heartbeat` |
//! | `POST guests/<process>/<namespace>` | the socket of a process, for a [guest](guests) |

use super::{
    binding,
    hosts::StoreHosts,
    protocol::{BASE, DRAIN_PROTOCOL, Nodes},
    streams,
};
use crate::{
    guests,
    locations::LOCATIONS,
    sockets::{Open, PeerSockets, connect, is_process},
};
use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use outrigger_calls::{Body, body};
use outrigger_coordination::nodes::HEARTBEAT_BYTES_MAX;
use outrigger_engine_raft::{Cluster, NodeStatus};
use outrigger_engine_remote::{RemoteRequests, Server, SocketPath};
use outrigger_identity::HostCredential;
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{Level, Space};
use outrigger_namespaces::{CatalogFollower, Confined, process_name};
use outrigger_server::Blocks;
use parking_lot::Mutex;
use serde_json::json;
use std::{
    collections::HashMap,
    io,
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::AsyncReadExt,
    net::{UnixListener, UnixStream},
    sync::{mpsc, watch},
};
use tokio_util::sync::CancellationToken;

/// Capacity of the queue of heartbeats for the other host.
const QUEUE: usize = 256;
/// Maximum number of attached remote processes.
const ATTACHED_MAX: usize = 1_000;
/// How often the socket files of an attached process are checked. Polled, because a user has few inotify instances.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A store that does not answer a read within this time cannot serve.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves runtimes of other hosts.
pub struct StoreServer {
    folder: PathBuf,
    sockets: PeerSockets,
    store: Served,
    catalog: Arc<CatalogFollower>,
    blocks: &'static Blocks,
    /// By namespace: the server of the engine for the hosts that are bound to it.
    confined: Mutex<HashMap<String, Server>>,
    attached: Mutex<HashMap<String, Attached>>,
    /// Whether no process is attached, and the last one has fallen silent instead of leaving.
    pub is_cut_off: watch::Sender<bool>,
    leaving: CancellationToken,
    world: Arc<dyn World>,
    stop: CancellationToken,
}

/// The store behind a data folder.
pub(crate) enum Served {
    /// A cluster node, with a client of the other nodes.
    Node(Arc<Cluster>, Box<StoreHosts>),
    Single(Space),
}

/// An attached process of another host.
#[derive(Clone)]
struct Attached {
    /// The local proxy socket of the process.
    listener: Arc<UnixListener>,
    /// Cancelled when it is gone, or has attached again.
    detached: CancellationToken,
}

impl StoreServer {
    /// A server for the data folder `folder`, which runs until `stop`.
    pub(crate) fn new(
        folder: &Path,
        store: Served,
        space: Space,
        blocks: &'static Blocks,
        world: Arc<dyn World>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let sockets = PeerSockets::new(folder, String::new());
        let folder = folder.to_owned();
        Arc::new(Self {
            folder,
            sockets,
            store,
            catalog: CatalogFollower::new(space, stop.clone()),
            blocks,
            confined: Mutex::default(),
            attached: Mutex::default(),
            is_cut_off: watch::Sender::default(),
            leaving: CancellationToken::new(),
            world,
            stop,
        })
    }

    /// Has the attached processes finish their relayed calls, and move to other nodes.
    pub async fn drain(&self) {
        self.leaving.cancel();
        let processes = Vec::from_iter(self.attached.lock().keys().cloned());
        let drain = async |process: &String| {
            let socket = self.sockets.http_of(process).ok()?;
            // One that is silent, or of a release before 0.4, is not waited for.
            let soon = Deadline::after(&*self.world, READ_TIMEOUT);
            let mut request =
                within(&*self.world, soon, connect(&socket, DRAIN_PROTOCOL)).await.ok()?.ok()?;
            request.read_u8().await.ok()
        };
        join_all(processes.iter().map(drain)).await;
    }

    /// Answers a request of the runtime that has shown the certificate of `host`.
    pub(crate) async fn handle(
        self: Arc<Self>,
        host: Option<HostCredential>,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let path = request.uri().path().strip_prefix(BASE).unwrap_or_default();
        let bound = host.as_ref().and_then(HostCredential::namespace);
        let path = match bound {
            Some(namespace) => binding::confine(namespace, request.method(), path),
            None => Some(path.to_owned()),
        };
        match path {
            Some(path) => self.answer(bound, &path, request).await,
            None => status(StatusCode::FORBIDDEN),
        }
    }

    async fn answer(
        self: Arc<Self>,
        bound: Option<&str>,
        path: &str,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let (operation, process) = path.split_once('/').unwrap_or((path, ""));
        match (operation, &self.store) {
            ("nodes", _) => {
                let nodes = json!(self.nodes().await);
                return Response::new(body::full(Bytes::from(nodes.to_string())));
            }
            ("leads", Served::Node(node, _)) if node.leads(process).await => {
                return status(StatusCode::NO_CONTENT);
            }
            ("via", Served::Node(node, others)) => {
                return pass_on(node, others, process, request).await.unwrap_or_else(failed);
            }
            ("guests", _) => return self.guest(process, request).await.unwrap_or_else(failed),
            _ => {}
        }

        if operation != "engine" && !is_process(process) {
            return status(StatusCode::NOT_FOUND);
        }

        let is_read = request.method() == Method::GET;
        let body = body::streamed(request.into_body());
        let result = match operation {
            "engine" => self.engine(bound, body).await,
            "processes" if is_read => {
                let gone = self.sockets.is_closed(process).await;
                Ok(status(if gone { StatusCode::NOT_FOUND } else { StatusCode::NO_CONTENT }))
            }
            // A call that began now would be cut off. In a cluster, its callee is about to move.
            "processes"
                if self.leaving.is_cancelled() && matches!(self.store, Served::Single(_)) =>
            {
                Ok(status(StatusCode::SERVICE_UNAVAILABLE))
            }
            "processes" => self.process(process, body).await,
            // A remote process cannot take the name of a live local one.
            "attach" if !self.is_attached(process) && !self.sockets.is_closed(process).await => {
                Ok(status(StatusCode::CONFLICT))
            }
            "attach" => Arc::clone(&self).attach(process, bound.map(str::to_owned), body),
            "accept" => self.accept(process, body).await,
            "heartbeat" => {
                let heartbeat =
                    body::collect(body, HEARTBEAT_BYTES_MAX).await.map_err(io::Error::other);
                heartbeat
                    .and_then(|heartbeat| self.forward_heartbeat(process, &heartbeat))
                    .map(|()| status(StatusCode::NO_CONTENT))
            }
            _ => Ok(status(StatusCode::NOT_FOUND)),
        };
        result.unwrap_or_else(failed)
    }

    async fn nodes(&self) -> Nodes {
        match &self.store {
            Served::Node(node, _) => {
                let NodeStatus { cluster, members, .. } = node.node_status();
                let addresses = members.into_iter().map(|member| member.address).collect();
                Nodes {
                    cluster,
                    can_serve: node.can_serve() && !self.leaving.is_cancelled(),
                    addresses,
                    greeting: LOCATIONS.greeting(),
                }
            }
            Served::Single(space) => {
                let read = async { space.snapshot(Level::Linearizable).await?.get(b"\0").await };
                let read = within(&*self.world, Deadline::after(&*self.world, READ_TIMEOUT), read);
                Nodes { can_serve: matches!(read.await, Ok(Ok(_))), ..Nodes::default() }
            }
        }
    }

    async fn engine(&self, bound: Option<&str>, from: Body) -> io::Result<Response<Body>> {
        if let Some(namespace) = bound {
            return self.tunnel(self.confined_engine(namespace)?, from, Ok);
        }
        let mut requests = RemoteRequests::default();
        let engine = SocketPath::of_folder(&self.folder).connect().await?;
        self.tunnel(engine, from, move |piece| requests.admit(&piece))
    }

    fn confined_engine(&self, namespace: &str) -> io::Result<UnixStream> {
        let (near, far) = UnixStream::pair()?;
        let new = || {
            let engine = Confined::new(Arc::clone(&self.catalog), self.blocks, namespace);
            Server::new(Arc::new(engine), Arc::clone(&self.world))
        };
        let mut servers = self.confined.lock();
        servers.entry(namespace.to_owned()).or_insert_with(new).serve(far);
        Ok(near)
    }

    async fn guest(&self, target: &str, request: Request<Incoming>) -> io::Result<Response<Body>> {
        let target = target.split_once('/').filter(|(process, _)| is_process(process));
        let (process, namespace) = target.ok_or(io::ErrorKind::NotFound)?;
        let mut connection = guests::introduce(&self.sockets.http_of(process)?, namespace).await?;
        let (near, mut far) = UnixStream::pair()?;
        let carrying =
            async move { drop(tokio::io::copy_bidirectional(&mut far, &mut connection).await) };
        drop(self.world.spawn("calls of a guest", Box::pin(carrying)));
        self.tunnel(near, body::streamed(request.into_body()), Ok)
    }

    async fn process(&self, process: &str, from: Body) -> io::Result<Response<Body>> {
        let connection = UnixStream::connect(self.sockets.http_of(process)?).await?;
        self.tunnel(connection, from, Ok)
    }

    async fn accept(&self, process: &str, from: Body) -> io::Result<Response<Body>> {
        let attached = self.attached.lock().get(process).cloned();
        let Attached { listener, detached } = attached.ok_or(io::ErrorKind::NotFound)?;
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted?.0,
            () = detached.cancelled() => return Err(io::ErrorKind::NotFound.into()),
        };
        self.tunnel(accepted, from, Ok)
    }

    /// Tunnels `connection`: the request body is written to it, and its output is the response body.
    fn tunnel(
        &self,
        connection: UnixStream,
        from: Body,
        admit: impl FnMut(Bytes) -> io::Result<Bytes> + Send + 'static,
    ) -> io::Result<Response<Body>> {
        let (out, into) = streams::split_if_same_user(connection)?;
        let stop = self.stop.clone();
        let writing = async move {
            stop.run_until_cancelled(streams::write(from, into, admit)).await;
        };
        drop(self.world.spawn("connection of another host", Box::pin(writing)));
        Ok(Response::new(streams::body_of(streams::read(out, &self.stop))))
    }

    /// Opens local proxy sockets for the remote `process`.
    fn attach(
        self: Arc<Self>,
        process: &str,
        bound: Option<String>,
        from: Body,
    ) -> io::Result<Response<Body>> {
        let sockets = PeerSockets::new(&self.folder, process.to_owned());
        let mut attached = self.attached.lock();
        if attached.len() >= ATTACHED_MAX && !attached.contains_key(process) {
            return Ok(status(StatusCode::SERVICE_UNAVAILABLE));
        }

        let Open { http, heartbeats } = sockets.open()?;
        let detached = self.stop.child_token();
        let new = Attached { listener: Arc::new(http), detached: detached.clone() };
        // Replace an earlier attachment, whose broken connection may not have been detected yet.
        if let Some(earlier) = attached.insert(process.to_owned(), new) {
            earlier.detached.cancel();
        }
        self.is_cut_off.send_replace(false);
        drop(attached);
        tracing::info!(process, "a runtime of another host uses the data folder");

        let (outgoing, outgoing_queue) = mpsc::channel(QUEUE);
        let server = Arc::clone(&self);
        let process = process.to_owned();
        let attending = async move {
            let pass =
                streams::forward_heartbeats(heartbeats, process.clone(), || Some(outgoing.clone()));
            let on_heartbeat = |other: &str, heartbeat: &[u8]| {
                if bound.as_ref().is_none_or(|namespace| process_name::is_of(other, namespace)) {
                    drop(server.forward_heartbeat(other, heartbeat));
                }
            };

            // A process that probed just before this attachment deletes its sockets as those of a dead process. Ending the
            // attachment makes the remote process attach again, which reopens them.
            let deleted = async {
                while sockets.exist() {
                    server.world.sleep(CHECK_INTERVAL).await;
                }
            };
            let silence = tokio::select! {
                () = deleted => Duration::ZERO,
                silence = streams::exchange_heartbeats(from, &outgoing, on_heartbeat, streams::IDLE_TIMEOUT, &*server.world, &detached) => silence,
                () = pass => Duration::ZERO,
            };
            let mut attached = server.attached.lock();
            if !detached.is_cancelled() || server.stop.is_cancelled() {
                detached.cancel();
                attached.remove(&process);
                if attached.is_empty() && silence >= streams::FAILOVER_TIMEOUT {
                    server.is_cut_off.send_replace(true);
                }
                sockets.close();
                tracing::info!(process, "a runtime of another host is gone");
            }
        };
        drop(self.world.spawn("runtime of another host", Box::pin(attending)));
        Ok(Response::new(streams::queued(outgoing_queue)))
    }

    /// Forwards a heartbeat to a local process. It is dropped if the process's queue is full.
    fn forward_heartbeat(&self, process: &str, heartbeat: &[u8]) -> io::Result<()> {
        let sender = UnixDatagram::unbound()?;
        sender.set_nonblocking(true)?;
        match sender.send_to(heartbeat, self.sockets.heartbeats_of(process)?) {
            Err(error) if !outrigger_platform::is_full_queue(&error) => Err(error),
            _ => Ok(()),
        }
    }

    fn is_attached(&self, process: &str) -> bool {
        self.attached.lock().contains_key(process)
    }
}

/// Passes `request` on to another member of the cluster. `target` is the member's address, followed by the path there.
async fn pass_on(
    node: &Cluster,
    others: &StoreHosts,
    target: &str,
    request: Request<Incoming>,
) -> io::Result<Response<Body>> {
    let (address, path) = target.split_once('/').unwrap_or_default();
    let is_member = node.node_status().members.iter().any(|member| member.address == address);
    if !is_member
        || !matches!(path.split_once('/'), Some(("processes" | "guests" | "heartbeat", _)))
    {
        return Err(io::ErrorKind::NotFound.into());
    }
    let (head, body) = request.into_parts();
    Box::pin(others.send(address, head.method, path, body::streamed(body))).await
}

fn failed(error: io::Error) -> Response<Body> {
    tracing::debug!(%error, "a runtime of another host was not served");
    let gone = outrigger_platform::has_no_listener(&error);
    status(if gone { StatusCode::NOT_FOUND } else { StatusCode::BAD_GATEWAY })
}

fn status(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(body::empty());
    *response.status_mut() = status;
    response
}

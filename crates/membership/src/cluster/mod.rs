//! A data folder as a node of a cluster. The process that holds the folder runs the node; its other processes share it as
//! they share any folder.
//!
//! ```text
//!   storage open -> port open -> a new node founds or joins -> engine runs -> it has the data -> served
//! ```
//!
//! | file | what |
//! |---|---|
//! | `finding.rs` | the search of a new node for its cluster |
//! | `port.rs` | the port for other nodes, runtimes and pods |
//! | `greetings.rs` | how nodes tell each other their IP addresses |
//! | `files.rs` | the node's files, for erasures |

mod files;
mod finding;
mod greetings;
mod port;

pub use finding::{is_listed_at, status_of};

use crate::{
    cluster_file::ClusterFile,
    remote::{Served, StoreHosts, StoreServer},
};
use files::NodeFiles;
use finding::{REPLACED, Search, wait_for_data};
use outrigger_credentials::pod::{Admission, FindApiServer};
use outrigger_engine_raft::{self as raft, Blocking, Cluster, NodeStatus, Options, tls};
use outrigger_engine_remote::Opened;
use outrigger_identity::Revocations;
use outrigger_kernel::{BoxFuture, Deadline, Retimed, World};
use outrigger_keyspace::{Direction, KeyRange, Space, clock::StoreTime, replica::Replica};
use outrigger_namespaces::erasure::Storage;
use outrigger_server::Blocks;
use outrigger_settings::cluster::ClusterSettings;
use port::ClusterPort;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio_util::sync::DropGuard;

/// How long joining with a token may take. The cluster is running then.
const JOIN_BY_TOKEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long joining with a list of nodes may take. They may be starting too.
const JOIN_BY_LIST_TIMEOUT: Duration = Duration::from_secs(120);
/// How often the members are compared with those in the file.
const SAVE_INTERVAL: Duration = Duration::from_millis(200);

/// Puts the rules of namespaces before an engine, and erases its files on request.
pub type Govern = fn(Opened, Option<Box<dyn Storage>>, &Arc<dyn World>) -> Opened;

/// What a node needs of the runtime that it is part of.
#[derive(Clone, Copy)]
pub struct Runtime {
    /// The blocks whose data the store has.
    pub blocks: &'static Blocks,
    /// Applied to the node's engine.
    pub govern: Govern,
    /// Used if the node admits pods.
    pub find_api_server: FindApiServer,
}

/// A node that has started. It runs until its `engine` is closed.
pub struct Started {
    /// The engine for the processes of the data folder.
    pub engine: Opened,
    /// The node itself.
    pub node: Weak<Cluster>,
    /// Serves the runtimes of other hosts that use this node.
    pub server: Weak<StoreServer>,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct NotStarted(#[from] io::Error);

impl NotStarted {
    /// Whether another start will join the cluster that has replaced the one that was tried.
    pub fn is_replaced(&self) -> bool {
        self.0.kind() == REPLACED
    }
}

/// Starts the cluster node of `folder` on the storage `replica`.
pub fn open<'a>(
    folder: &'a Path,
    replica: Replica,
    settings: &'a ClusterSettings,
    runtime: Runtime,
    world: &'a Arc<dyn World>,
) -> BoxFuture<'a, Result<Started, NotStarted>> {
    Box::pin(start(folder, replica, settings, runtime, world))
}

async fn start(
    folder: &Path,
    mut replica: Replica,
    settings: &ClusterSettings,
    runtime: Runtime,
    world: &Arc<dyn World>,
) -> Result<Started, NotStarted> {
    let Runtime { blocks, govern, find_api_server } = runtime;
    let mut file = ClusterFile::with(folder, settings)?;
    let rows = replica.map.view().scan(&KeyRange::all(), 1, Direction::Forward).await;
    let has_data = !rows.map_err(io::Error::other)?.entries.is_empty();
    let port = ClusterPort::open(&file, settings.listen, has_data, Arc::clone(world)).await?;
    let closes_port = port.stop.clone().drop_guard();
    if let Some(greeter) = greetings::greeter(&file, settings.listen, world)? {
        let greeting_port = Arc::clone(&port);
        let members =
            move || greeting_port.node.get().map(|node| node.members()).unwrap_or_default();
        let greeting = greetings::keep_greeting(greeter, file.others(), members, Arc::clone(world));
        port.spawn("greetings", greeting);
    }

    let client = file.client(Arc::clone(world))?;
    let others = Box::new(StoreHosts::cluster(Vec::new(), &file.credentials(), Arc::clone(world))?);
    let has_list = !settings.join.is_empty() && !settings.has_token;
    let timeout = if has_list { JOIN_BY_LIST_TIMEOUT } else { JOIN_BY_TOKEN_TIMEOUT };
    let until = Deadline::after(&**world, timeout);
    if raft::is_new(&replica)? {
        let search = Search::new(&file, ClusterFile::read(folder)?, has_list, has_data);
        let cluster = search.run(&client, until, &**world).await?;
        if cluster.is_some() && has_data {
            let reason = "the folder has data of its own, which joining would replace; use an empty folder, or move the data aside with `outrigger cluster rejoin`";
            return Err(io::Error::other(reason).into());
        }
        enter(cluster, folder, &mut file, &mut replica, &**world)?;
    }

    let id = replica.id;
    let node = start_engine(replica, &file, client.clone(), world).await?;
    node.want_voters(settings.voters.unwrap_or_default());
    drop(port.node.set(Arc::clone(&node)));

    let revocations = Revocations::new(store_of(&node, world));
    let prepared = async {
        file.cluster = Some(node.node_status().cluster);
        let saved = file.write_settings(folder)?;
        wait_for_data(&node, &client, &file.others(), until, &**world).await?;
        if let Some(settings) = settings.admission.clone() {
            let previous = file.previous_secret.as_ref();
            let store = store_of(&node, world);
            port.admit_pods(Admission::new(
                settings,
                &file.secret,
                previous,
                store,
                blocks,
                find_api_server,
            )?);
        }
        revocations.refresh().await.map(|()| saved).map_err(io::Error::other)
    };

    let saved = match prepared.await {
        Ok(saved) => saved,
        Err(error) => {
            node.close().await;
            return Err(error.into());
        }
    };
    let files = NodeFiles {
        node: Arc::clone(&node),
        address: file.address.clone(),
        id,
        folder: folder.to_owned(),
    };

    let engine = govern(as_engine(&node, closes_port), Some(Box::new(files)), world);
    let store = StoreServer::new(
        folder,
        Served::Node(Arc::clone(&node), others),
        Space::new(Arc::clone(&engine.engine), Arc::clone(world)),
        blocks,
        Arc::clone(world),
        port.stop.clone(),
    );
    port.spawn("revoked hosts", Arc::clone(&revocations).follow());

    let server = Arc::downgrade(&store);
    drop(port.store.set((store, revocations)));
    port.spawn(
        "cluster file",
        keep_saved(folder.to_owned(), saved, file, Arc::clone(&node), Arc::clone(world)),
    );
    Ok(Started { engine, node: Arc::downgrade(&node), server })
}

/// The key space of `node`, with the store's time, and without the rules of namespaces.
fn store_of(node: &Arc<Cluster>, host: &Arc<dyn World>) -> Space {
    let world = Retimed::new(Arc::clone(host), StoreTime::default());
    StoreTime::attach(&world, Arc::clone(node) as _)
}

async fn start_engine(
    replica: Replica,
    file: &ClusterFile,
    client: tls::Client,
    world: &Arc<dyn World>,
) -> io::Result<Arc<Cluster>> {
    let mut options = Options { seeds: file.others(), ..Options::at(file.address.clone()) };
    options.election_timeout =
        file.election_timeout_ms.map_or(options.election_timeout, Duration::from_millis);
    Cluster::open(replica, options, Arc::new(client), Blocking::on_threads(), Arc::clone(world))
        .await
}

fn as_engine(node: &Arc<Cluster>, closes_port: DropGuard) -> Opened {
    let failing = Arc::clone(node);
    let closing = Arc::clone(node);
    let close = async move {
        closing.close().await;
        drop(closes_port);
    };
    let failure = Box::pin(async move { failing.failure().await });
    Opened { engine: node.clone(), failure, close: Box::new(|| Box::pin(close)) }
}

/// Binds a new node to the cluster of the node with `status`, or without one founds a cluster.
fn enter(
    status: Option<NodeStatus>,
    folder: &Path,
    file: &mut ClusterFile,
    replica: &mut Replica,
    world: &dyn World,
) -> io::Result<()> {
    let Some(NodeStatus { cluster, members, .. }) = status else {
        file.write(folder)?;
        return raft::found(replica, &file.address, world).map(drop);
    };
    // The given addresses may be those of nodes that are gone, so the members come first.
    let members = members.into_iter().map(|member| member.address);
    let mut nodes: Vec<_> = members.filter(|member| !file.nodes.contains(member)).collect();
    nodes.append(&mut file.nodes);
    file.nodes = nodes;
    file.write(folder)?;
    raft::join(replica, cluster)
}

/// Keeps the members' addresses in the file up to date, for commands that run while this node is down. Saves the secret that
/// is `in_use` once a majority has accepted it.
async fn keep_saved(
    folder: PathBuf,
    mut saved: ClusterFile,
    in_use: ClusterFile,
    node: Arc<Cluster>,
    world: Arc<dyn World>,
) {
    loop {
        let nodes = node.members().into_iter().map(|member| member.address).collect();
        let base = if node.can_serve() { &in_use } else { &saved };
        let file = ClusterFile { nodes, ..base.clone() };
        if file != saved {
            if let Err(error) = file.write(&folder) {
                tracing::warn!(%error, "the cluster's nodes and secret were not saved");
            }
            saved = file;
        }
        world.sleep(SAVE_INTERVAL).await;
    }
}

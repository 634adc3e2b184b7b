//! A data folder as a node of a cluster. The process that holds the folder runs the node; its other processes share it as
//! they share any folder.
//!
//! ```text
//!   storage open -> port open -> a new node founds or joins -> engine runs -> it has the data -> served
//! ```

mod file;
mod finding;
mod greetings;
pub(crate) mod locations;
mod port;

pub(crate) use file::own_ip;
pub use file::{ClusterFile, resolve};
pub use finding::is_listed_at;

use super::peers::{Served, StoreHosts, StoreServer};
use crate::{
    engines::Held,
    engines::governed::{NodeFiles, governed},
    settings::cluster::ClusterSettings,
};
use finding::{Search, wait_for_data};
use outrigger_engine_raft::{self as raft, Blocking, Cluster, NodeStatus, Options, tls};
use outrigger_engine_remote::Opened;
use outrigger_identity::Revocations;
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{Direction, KeyRange, Space, replica::Replica};
use port::ClusterPort;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio_util::sync::DropGuard;

/// Timeouts for joining: with a token (the cluster is running), and with a list of nodes (they may be starting too).
const JOIN_TIMEOUTS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(120));
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);
/// The kind of the error when the cluster that a new node was joining is gone, and another is in its place.
const REPLACED: io::ErrorKind = io::ErrorKind::StaleNetworkFileHandle;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct NotStarted(#[from] io::Error);

impl NotStarted {
    /// Whether another start will join the cluster that has replaced the one that was tried.
    pub(super) fn is_replaced(&self) -> bool {
        self.0.kind() == REPLACED
    }
}

/// Starts the cluster node of `folder` on the storage `replica`.
pub(super) async fn open(
    folder: &Path,
    mut replica: Replica,
    settings: &ClusterSettings,
    world: &Arc<dyn World>,
) -> Result<(Held, Opened), NotStarted> {
    let mut file = ClusterFile::with(folder, settings)?;
    let rows = replica.map.view().scan(&KeyRange::all(), 1, Direction::Forward).await;
    let has_data = !rows.map_err(io::Error::other)?.entries.is_empty();
    let port = ClusterPort::open(&file, settings.listen, has_data, Arc::clone(world)).await?;
    let closes_port = port.stop.clone().drop_guard();
    greetings::start(&port, &file, settings.listen, world)?;
    let client = file.client(Arc::clone(world))?;
    let others = Box::new(StoreHosts::cluster(Vec::new(), &file.credentials(), Arc::clone(world))?);
    let has_list = !settings.join.is_empty() && !settings.has_token;
    let until = Deadline::after(&**world, if has_list { JOIN_TIMEOUTS.1 } else { JOIN_TIMEOUTS.0 });
    if raft::is_new(&replica)? {
        let search = Search::new(&file, ClusterFile::read(folder)?, has_list, has_data);
        let cluster = search.run(&client, until, &**world).await?;
        if cluster.is_some() && has_data {
            let reason = "the folder has data of its own, which joining would replace; use an empty folder, or move the data aside with `outrigger cluster rejoin`";
            return Err(io::Error::other(reason).into());
        }
        enter(cluster, (folder, &mut file), &mut replica, &**world)?;
    }
    let id = replica.id;
    let node = start_engine(replica, &file, client.clone(), world).await?;
    node.want_voters(settings.voters.unwrap_or_default());
    drop(port.node.set(Arc::clone(&node)));
    let revocations = Revocations::new(crate::space_of(Arc::clone(&node) as _, Arc::clone(world)));
    let prepared = async {
        file.cluster = Some(node.node_status().cluster);
        let saved = file.write_settings(folder)?;
        wait_for_data(&node, (&client, &file.others()), until, &**world).await?;
        port.admit_pods(settings, &file, &node)?;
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
    let engine = governed(as_engine(&node, closes_port), Some(Box::new(files)), world);
    let store = StoreServer::new(
        folder,
        Served::Node(Arc::clone(&node), others),
        Space::new(Arc::clone(&engine.engine), Arc::clone(world)),
        Arc::clone(world),
        port.stop.clone(),
    );
    port.spawn("revoked hosts", Arc::clone(&revocations).follow());
    let held =
        Held { cluster: Arc::downgrade(&node), server: Arc::downgrade(&store), ..Held::default() };
    drop(port.store.set((store, revocations)));
    port.spawn(
        "cluster file",
        keep_saved(folder.to_owned(), (saved, file), Arc::clone(&node), Arc::clone(world)),
    );
    Ok((held, engine))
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
    (folder, file): (&Path, &mut ClusterFile),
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

/// The status of the node at `address`; `None` if it belongs to no cluster yet.
pub async fn status_of(
    client: &tls::Client,
    address: &str,
    world: &dyn World,
) -> io::Result<Option<NodeStatus>> {
    let until = Deadline::after(world, STATUS_TIMEOUT);
    let is_silent = |_| io::Error::other("the name server does not answer");
    within(world, until, resolve(address, world)).await.map_err(is_silent)??;
    within(world, until, raft::status(client, address))
        .await
        .map_err(|_| io::ErrorKind::TimedOut)?
}

/// Keeps the members' addresses in the file up to date, for commands that run while this node is down. Saves the secret that
/// is `in_use` once a majority has accepted it.
async fn keep_saved(
    folder: PathBuf,
    (mut saved, in_use): (ClusterFile, ClusterFile),
    node: Arc<Cluster>,
    world: Arc<dyn World>,
) {
    loop {
        let nodes = node.members().into_iter().map(|member| member.address).collect();
        let file = ClusterFile { nodes, ..if node.can_serve() { &in_use } else { &saved }.clone() };
        if file != saved {
            if let Err(error) = file.write(&folder) {
                tracing::warn!(%error, "the cluster's nodes and secret were not saved");
            }
            saved = file;
        }
        world.sleep(PAUSE).await;
    }
}

//! A data folder as a node of a cluster. The process that holds the folder runs the node; its other processes share it as
//! they share any folder.
//!
//! ```text
//!   storage open -> port open -> a new node founds or joins -> engine runs -> it has the data -> served
//! ```

mod file;
mod port;

pub(crate) use file::{ClusterFile, own_ip, resolve};

use super::peers::{Served, StoreServer};
use crate::settings::cluster::ClusterSettings;
use futures_util::future::join_all;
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

/// Timeouts for joining: with a token (the cluster is running), and with a list of nodes (they may be starting too).
const JOIN_TIMEOUTS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(120));
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct NotStarted(#[from] io::Error);

/// Starts the cluster node of `folder` on the storage `replica`.
pub(super) async fn open(
    folder: &Path,
    mut replica: Replica,
    settings: &ClusterSettings,
    world: &Arc<dyn World>,
) -> Result<(Arc<Cluster>, Opened), NotStarted> {
    let file = ClusterFile::with(folder, settings)?;
    let port = ClusterPort::open(&file, settings.listen, Arc::clone(world)).await?;
    let closes_port = port.stop.clone().drop_guard();
    let client = file.client(Arc::clone(world))?;
    let has_list = !settings.join.is_empty() && !settings.has_token;
    let until = Deadline::after(&**world, if has_list { JOIN_TIMEOUTS.1 } else { JOIN_TIMEOUTS.0 });
    if replica.records.is_empty() {
        let may_found = file.nodes.first().is_none_or(|first| has_list && *first == file.address);
        let cluster = find_cluster(&file, may_found, &client, until, &**world).await?;
        let rows = replica.map.view().scan(&KeyRange::all(), 1, Direction::Forward).await;
        if cluster.is_some() && !rows.map_err(io::Error::other)?.entries.is_empty() {
            let reason = "the folder has data of its own, which joining would replace; use an empty folder, or move the data aside with `outrigger cluster rejoin`";
            return Err(io::Error::other(reason).into());
        }
        file.write(folder)?;
        match cluster {
            Some(cluster) => raft::join(&mut replica, cluster)?,
            None => raft::found(&mut replica, &file.address, &**world).map(drop)?,
        }
    }
    file.write_settings(folder)?;
    let mut options = Options { seeds: file.others(), ..Options::at(file.address.clone()) };
    options.election_timeout =
        file.election_timeout_ms.map_or(options.election_timeout, Duration::from_millis);
    let node = Cluster::open(
        replica,
        options,
        Arc::new(client),
        Blocking::on_threads(),
        Arc::clone(world),
    )
    .await?;
    drop(port.node.set(Arc::clone(&node)));
    let revocations = Revocations::new(Space::new(Arc::clone(&node) as _, Arc::clone(world)));
    let prepared = async {
        wait_for_data(&node, until, &**world).await?;
        revocations.refresh().await.map_err(io::Error::other)
    };
    if let Err(error) = prepared.await {
        node.close().await;
        return Err(error.into());
    }
    let store = StoreServer::new(
        folder,
        Served::Node(Arc::clone(&node)),
        Arc::clone(world),
        port.stop.clone(),
    );
    port.spawn("revoked hosts", Arc::clone(&revocations).follow());
    drop(port.store.set((store, revocations)));
    port.spawn(
        "cluster file",
        save_members(folder.to_owned(), file, Arc::clone(&node), Arc::clone(world)),
    );
    let (failing, closing) = (Arc::clone(&node), Arc::clone(&node));
    let close = async move {
        closing.close().await;
        drop(closes_port);
    };
    let failure = Box::pin(async move { failing.failure().await });
    Ok((Arc::clone(&node), Opened { engine: node, failure, close: Box::new(|| Box::pin(close)) }))
}

/// The status of the node at `address`; `None` if it belongs to no cluster yet.
pub(crate) async fn status_of(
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

/// The id of the cluster that the other nodes belong to. `None` if this node `may_found` a cluster and all others
/// respond that they have none; an unreachable node might have the data.
async fn find_cluster(
    file: &ClusterFile,
    may_found: bool,
    client: &tls::Client,
    until: Deadline,
    world: &dyn World,
) -> io::Result<Option<u64>> {
    let (others, mut reported) = (file.others(), String::new());
    if others.is_empty() && !may_found {
        return Err(io::Error::other(
            "no other node is known to join through; give --join with a new token",
        ));
    }
    loop {
        let responses =
            join_all(others.iter().map(|address| status_of(client, address, world))).await;
        if let Some(status) =
            responses.iter().flatten().flatten().max_by_key(|status| status.leader.is_some())
        {
            return Ok(Some(status.cluster));
        }
        if may_found && responses.iter().all(Result::is_ok) {
            return Ok(None);
        }
        let reasons = others.iter().zip(responses).map(|(address, response)| match response {
            Ok(_) => format!("{address}: in no cluster yet"),
            Err(error) => format!("{address}: {error}"),
        });
        let reasons = reasons.collect::<Vec<_>>().join("; ");
        if until.expired(world.mono()) {
            return Err(io::Error::other(reasons));
        }
        if reported != reasons {
            tracing::warn!("waiting for the cluster: {reasons}");
            reported = reasons;
        }
        world.sleep(PAUSE).await;
    }
}

/// Waits until a new node is admitted, and then without a timeout until it has a copy of the data.
async fn wait_for_data(node: &Cluster, until: Deadline, world: &dyn World) -> io::Result<()> {
    let mut is_member = false;
    while !node.has_data() {
        if !is_member {
            match node.announce().await {
                Ok(()) => {
                    tracing::info!(
                        "this node has joined the cluster, and waits for a copy of the data"
                    );
                    is_member = true;
                }
                Err(error) if until.expired(world.mono()) => return Err(error),
                Err(_) => {}
            }
        }
        tokio::select! {
            reason = node.failure() => return Err(io::Error::other(reason)),
            () = world.sleep(PAUSE) => {}
        }
    }
    Ok(())
}

/// Keeps the members' addresses in the file up to date, for commands that run while this node is down.
async fn save_members(
    folder: PathBuf,
    mut file: ClusterFile,
    node: Arc<Cluster>,
    world: Arc<dyn World>,
) {
    loop {
        let nodes: Vec<String> = node.members().into_iter().map(|member| member.address).collect();
        if nodes != file.nodes {
            file.nodes = nodes;
            if let Err(error) = file.write(&folder) {
                tracing::warn!(%error, "the addresses of the cluster's nodes were not saved");
            }
        }
        world.sleep(PAUSE).await;
    }
}

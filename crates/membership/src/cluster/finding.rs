//! How a new node finds its cluster, or finds that it is to found one; and its wait for the data.

use crate::{cluster_file::ClusterFile, locations::resolve};
use futures_util::future::join_all;
use outrigger_engine_raft::{self as raft, Cluster, NodeStatus, tls};
use outrigger_kernel::{Deadline, World, within};
use std::{io, time::Duration};

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The kind of the error when the cluster that a new node was joining is gone, and another is in its place.
pub(super) const REPLACED: io::ErrorKind = io::ErrorKind::StaleNetworkFileHandle;

/// An address, and the result of [`status_of`] there.
type Response = (String, io::Result<Option<NodeStatus>>);

/// The search of a new node for its cluster.
pub(super) struct Search {
    /// The other nodes that the settings name.
    configured: Vec<String>,
    /// The members that the folder knew before `cluster rejoin`. They count if none of the given nodes answers.
    remembered: Vec<String>,
    may_found: bool,
}

impl Search {
    /// Of a list, the node that has data founds the cluster, or else the first.
    pub(super) fn new(
        file: &ClusterFile,
        saved: Option<ClusterFile>,
        has_list: bool,
        has_data: bool,
    ) -> Self {
        let place = file.nodes.iter().position(|node| *node == file.address);
        let is_founder = has_list && place.is_some_and(|at| at == 0 || has_data);
        let mut remembered = saved.map(|saved| saved.others()).unwrap_or_default();
        remembered.retain(|node| *node != file.address && !file.nodes.contains(node));
        Self {
            configured: file.others(),
            remembered,
            may_found: file.nodes.is_empty() || is_founder,
        }
    }

    /// The status of a node of the cluster to join. `None` if this node may found a cluster and all others respond that they
    /// have neither one nor data; an unreachable node might have the data.
    pub(super) async fn run(
        &self,
        client: &tls::Client,
        until: Deadline,
        world: &dyn World,
    ) -> io::Result<Option<NodeStatus>> {
        if self.configured.is_empty() && self.remembered.is_empty() && !self.may_found {
            return Err(io::Error::other(
                "no other node is known to join through; give --join with a new token",
            ));
        }

        let mut reported = String::new();
        loop {
            let mut responses = ask(client, &self.configured, world).await;
            if self.may_found && responses.iter().all(|(_, status)| matches!(status, Ok(None))) {
                return Ok(None);
            }
            if responses.iter().all(|(_, status)| status.is_err()) {
                responses.extend(ask(client, &self.remembered, world).await);
            }
            if let Some(status) = admitting(&responses) {
                return Ok(Some(status.clone()));
            }

            let reasons = responses.iter().map(describe).collect::<Vec<_>>().join("; ");
            if until.expired(world.mono()) {
                return Err(io::Error::other(reasons));
            }
            if reported != reasons {
                tracing::warn!("waiting for the cluster: {reasons}");
                reported = reasons;
            }
            world.sleep(RETRY_DELAY).await;
        }
    }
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

async fn ask(client: &tls::Client, addresses: &[String], world: &dyn World) -> Vec<Response> {
    let ask_one =
        async |address: &String| (address.clone(), status_of(client, address, world).await);
    join_all(addresses.iter().map(ask_one)).await
}

/// The status of a node whose cluster has a leader, unless there are several such clusters. A node that is listed at the
/// address that was asked counts before one that has merely come to have it.
fn admitting(responses: &[Response]) -> Option<&NodeStatus> {
    let statuses = responses.iter().filter_map(|(address, status)| {
        let status = status.as_ref().ok()?.as_ref()?;
        Some((is_listed_at(status, address), status))
    });
    let is_any_listed = statuses.clone().any(|(is_listed, _)| is_listed);
    let mut led = statuses
        .filter(|(is_listed, status)| *is_listed == is_any_listed && status.leader.is_some())
        .map(|(_, status)| status);
    let first = led.next()?;
    led.all(|other| other.cluster == first.cluster).then_some(first)
}

/// Whether the node of `status` is a member of its cluster under `address`.
pub fn is_listed_at(status: &NodeStatus, address: &str) -> bool {
    status.members.iter().any(|member| member.node == status.node && member.address == address)
}

fn describe((address, status): &Response) -> String {
    match status {
        Ok(None) => format!("{address}: in no cluster yet"),
        Ok(Some(NodeStatus { cluster, leader, .. })) => {
            let lack = if leader.is_none() { ", without a leader" } else { "" };
            format!("{address}: in the cluster {cluster:016x}{lack}")
        }
        Err(error) => format!("{address}: {error}"),
    }
}

/// Waits until a new node is admitted, and then without a timeout until it has a copy of the data, unless the `others` form
/// another cluster meanwhile.
pub(super) async fn wait_for_data(
    node: &Cluster,
    client: &tls::Client,
    others: &[String],
    until: Deadline,
    world: &dyn World,
) -> io::Result<()> {
    let copied = async {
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
            world.sleep(RETRY_DELAY).await;
        }
        Ok(())
    };

    let replaced = async {
        loop {
            world.sleep(STATUS_TIMEOUT).await;
            let responses = ask(client, others, world).await;
            if admitting(&responses)
                .is_some_and(|status| status.cluster != node.node_status().cluster)
            {
                return "another cluster has replaced the one that this node was joining";
            }
        }
    };
    tokio::select! {
        biased;
        copied = copied => copied,
        reason = node.failure() => Err(io::Error::other(reason)),
        reason = replaced => Err(io::Error::new(REPLACED, reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::{NodeStatus, admitting};
    use outrigger_engine_raft::{Health, Member};
    use outrigger_kernel::Wall;

    /// The status of the only node of `cluster`, which is listed at `address`.
    fn status(cluster: u64, address: &str, has_leader: bool) -> NodeStatus {
        NodeStatus {
            cluster,
            node: 1,
            leader: has_leader.then_some(1),
            term: 1,
            last_entry: (1, 1),
            revision: 1,
            time: Wall(0),
            sync_us: 0,
            free_bytes: 0,
            is_full: false,
            members: vec![Member { node: 1, address: address.to_owned(), is_voter: true }],
            version: String::new(),
            health: Health::default(),
        }
    }

    #[test]
    fn a_node_joins_only_a_cluster_that_has_a_leader_and_no_rival() {
        for (at_a, at_b, expected) in [
            ((1, "a", false), (1, "b", false), None),
            ((1, "a", false), (2, "b", true), Some(2)),
            ((1, "a", true), (2, "b", true), None),
            ((1, "other", true), (2, "b", true), Some(2)),
            ((1, "other", true), (2, "b", false), None),
            ((1, "alias of a", true), (1, "alias of b", true), Some(1)),
        ] {
            let responses = [("a", at_a), ("b", at_b)].map(|(asked, (cluster, listed, is_led))| {
                (asked.to_owned(), Ok(Some(status(cluster, listed, is_led))))
            });
            assert_eq!(admitting(&responses).map(|it| it.cluster), expected, "{at_a:?} {at_b:?}");
        }
    }
}

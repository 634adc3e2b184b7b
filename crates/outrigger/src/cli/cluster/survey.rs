//! Collects the status of all nodes of a cluster and diagnoses problems, for `cluster status` and `doctor`.

use futures_util::future::join_all;
use outrigger_command::Context;
use outrigger_engine_raft::{Health, Member, NodeStatus};
use outrigger_kernel::World;
use outrigger_membership::{
    cluster::{is_listed_at, status_of},
    cluster_file::ClusterFile,
};
use outrigger_server::registry::versions;
use outrigger_settings::cluster::address;
use serde_json::{Value, json};
use std::{io, sync::Arc, time::Duration};

/// Largest clock skew that is not reported. Skew makes TTLs wrong by the same amount.
const CLOCK_DIFFERENCE_MAX_MS: u64 = 1_000;
/// Longest disk sync that is not reported. Commits and heartbeats both wait for a sync.
const SYNC_MAX_US: u64 = 50_000;
/// How often a node that is behind another is asked again before it counts as catching up.
const CATCH_UP_QUERIES: usize = 10;
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);

/// The members of the cluster, as listed by the most up-to-date node.
pub(in crate::cli) struct Survey(pub(in crate::cli) Vec<SurveyedNode>);

pub(in crate::cli) struct SurveyedNode {
    pub(in crate::cli) member: Member,
    response: Result<Report, NoReport>,
    /// The addresses of the nodes whose requests to this one fail.
    unreachable_from: Vec<String>,
    /// A revision that another node had a while ago, and that this one still lacks.
    lacks: Option<u64>,
    /// Whether a working cluster other than this one has a member with its address, as after a recovery there.
    pub(super) is_elsewhere: bool,
}

/// What a node has answered.
#[derive(Clone)]
struct Report {
    status: NodeStatus,
    /// A lower bound of its clock skew against this machine.
    skew_ms: u64,
}

/// Why the status of a member is unknown.
#[derive(Clone, Debug, thiserror::Error)]
enum NoReport {
    #[error("no answer: {0}")]
    Unreachable(Arc<io::Error>),
    #[error("it belongs to no cluster yet")]
    NoCluster,
    #[error("a node of another cluster has its address")]
    OtherCluster,
    #[error("another node has its address")]
    OtherNode,
}

impl Survey {
    pub(in crate::cli) async fn take(file: &ClusterFile, context: &Context) -> io::Result<Self> {
        let client = file.client(context.world.clone())?;
        let world = &*context.world;
        let query = async |address: String| {
            let sent = world.wall().0;
            let response = match status_of(&client, &address, world).await {
                Ok(Some(status)) => {
                    let time = status.time.0;
                    let skew_ms =
                        sent.saturating_sub(time).max(time.saturating_sub(world.wall().0));
                    Ok(Report { status, skew_ms })
                }
                Ok(None) => Err(NoReport::NoCluster),
                Err(error) => Err(NoReport::Unreachable(Arc::new(error))),
            };
            (address, response)
        };

        let responses = join_all(file.addresses().into_iter().map(query)).await;
        let statuses =
            responses.iter().filter_map(|(_, response)| Some(&response.as_ref().ok()?.status));

        // The first response is that of this folder's node.
        let local = responses.first().and_then(|(_, response)| response.as_ref().ok());
        let cluster = file.cluster.or(local.map(|report| report.status.cluster));
        let is_foreign =
            |status: &NodeStatus| cluster.is_some_and(|cluster| cluster != status.cluster);
        let statuses = statuses.filter(|status| !is_foreign(status));
        let newest = statuses.max_by_key(|status| (status.leader.is_some(), status.last_entry));
        let unknown = |address| Member { node: 0, address, is_voter: true };
        let members = newest.map_or_else(
            || file.addresses().into_iter().map(unknown).collect(),
            |status| status.members.clone(),
        );
        let mut nodes = Vec::new();
        for member in members {
            let (_, mut response) =
                match responses.iter().find(|(address, _)| *address == member.address) {
                    Some(earlier) => earlier.clone(),
                    None => query(member.address.clone()).await,
                };
            let mut is_elsewhere = false;
            match &response {
                Ok(Report { status, .. }) if is_foreign(status) => {
                    is_elsewhere = status.leader.is_some() && is_listed_at(status, &member.address);
                    response = Err(NoReport::OtherCluster);
                }
                Ok(Report { status, .. }) if status.node != member.node => {
                    response = Err(NoReport::OtherNode);
                }
                _ => {}
            }

            let unreachable_from = Vec::new();
            nodes.push(SurveyedNode {
                member,
                response,
                unreachable_from,
                lacks: None,
                is_elsewhere,
            });
        }
        nodes.sort_by(|one, other| one.member.address.cmp(&other.member.address));

        let mut survey = Self::with_links(nodes);
        let revision = async |address: String| {
            world.sleep(CATCH_UP_INTERVAL).await;
            let (_, response) = query(address).await;
            Some(response.ok()?.status.revision)
        };
        Box::pin(survey.find_lagging(revision)).await;
        Ok(survey)
    }

    /// Marks the nodes that do not soon reach the highest revision of any. In a busy cluster each is behind for a moment.
    async fn find_lagging<F: Future<Output = Option<u64>>>(
        &mut self,
        revision_of: impl Fn(String) -> F,
    ) {
        let highest = self.0.iter().filter_map(|node| Some(node.status()?.revision)).max();
        for node in self
            .0
            .iter_mut()
            .filter(|node| node.status().is_some_and(|status| status.leader.is_some()))
        {
            let mut revision = node.status().map(|status| status.revision);
            for _ in 0..CATCH_UP_QUERIES {
                if revision.is_some() && revision < highest {
                    revision = revision_of(node.member.address.clone()).await;
                }
            }
            node.lacks = if revision < highest { highest } else { None };
        }
    }

    fn with_links(mut nodes: Vec<SurveyedNode>) -> Self {
        let report = |node: &SurveyedNode| {
            Some((node.member.address.clone(), node.status()?.health.clone()))
        };
        let reports: Vec<_> = nodes.iter().filter_map(report).collect();
        for node in &mut nodes {
            // The others have yet to notice a node that has just started.
            if node.status().is_some_and(|status| status.health.knows_links) {
                let failing =
                    reports.iter().filter(|(_, health)| health.cannot_reach(node.member.node));
                node.unreachable_from = failing.map(|(address, _)| address.clone()).collect();
            }
        }
        Self(nodes)
    }

    /// The address of the leader.
    pub(in crate::cli) fn leader(&self) -> Option<&str> {
        let leading = self.0.iter().filter_map(|node| {
            let status = node.status().filter(|status| status.leader == Some(status.node))?;
            Some((status.term, node.member.address.as_str()))
        });
        leading.max().map(|(_, address)| address)
    }

    /// The id of the node with this id or address; `None` unless exactly one node matches.
    pub(super) fn find(&self, name: &str) -> Option<u64> {
        let id = u64::from_str_radix(name.trim(), 16).ok();
        let address = address(name);
        let members = self.0.iter().map(|node| &node.member);
        let mut named = members
            .filter(|member| id == Some(member.node) || address.as_ref() == Some(&member.address));
        match (named.next(), named.next()) {
            (Some(only), None) => Some(only.node),
            _ => None,
        }
    }

    pub(super) fn rows(&self) -> Vec<Value> {
        let row = |node: &SurveyedNode| {
            let Member { address, is_voter, .. } = &node.member;
            let status = node.status();
            let leads = status.is_some() && self.leader() == Some(address);
            let is_known = node.member.node != 0;
            json!({
                "node": is_known.then(|| format!("{:016x}", node.member.node)),
                "address": address,
                "role": is_known.then_some(if leads { "leader" } else if *is_voter { "voter" } else { "learner" }),
                "term": status.map(|status| status.term),
                "lastEntry": status.map(|status| format!("{}/{}", status.last_entry.0, status.last_entry.1)),
                "revision": status.map(|status| status.revision),
                "syncMicros": status.map(|status| status.sync_us),
                "freeBytes": status.map(|status| status.free_bytes),
                "version": status.map(|status| &status.version),
                "release": status.map(|status| versions::shown(&status.version)),
                "problem": node.problem(),
            })
        };
        self.0.iter().map(row).collect()
    }
}

impl SurveyedNode {
    fn status(&self) -> Option<&NodeStatus> {
        self.response.as_ref().ok().map(|report| &report.status)
    }

    /// The node's most serious problem, if it has one.
    pub(in crate::cli) fn problem(&self) -> Option<String> {
        let fault = self.fault();
        if self.status().is_some_and(|status| status.leader.is_none()) {
            let cause = fault.map(|fault| format!(", and {fault}")).unwrap_or_default();
            return Some(format!("it is in contact with no leader{cause}"));
        }
        fault
    }

    fn fault(&self) -> Option<String> {
        Some(match &self.response {
            Err(why) => why.to_string(),
            Ok(Report {
                status: NodeStatus { health: Health { stall_ms: Some(millis), .. }, .. },
                ..
            }) => {
                format!("its disk stalls: a write has taken {millis} ms; check the disk")
            }
            Ok(Report { status, .. }) if status.is_full => {
                format!("its disk has {} MiB left; free some space", status.free_bytes >> 20)
            }
            Ok(_) if !self.unreachable_from.is_empty() => {
                let others = self.unreachable_from.join(", ");
                format!("{others} cannot reach it; open its port, or repair the network")
            }
            Ok(_) if self.lacks.is_some() => {
                format!(
                    "it is catching up to revision {}; wait before you stop another node",
                    self.lacks?
                )
            }
            Ok(Report { skew_ms, .. }) if *skew_ms > CLOCK_DIFFERENCE_MAX_MS => {
                format!(
                    "its clock differs from this machine's by {skew_ms} ms; synchronise both with NTP"
                )
            }
            Ok(Report { status, .. }) if status.sync_us > SYNC_MAX_US => {
                format!(
                    "a sync of its disk takes {} ms; use a faster disk, or raise --election-timeout",
                    status.sync_us / 1_000
                )
            }
            Ok(_) => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use outrigger_kernel::Wall;

    /// The problems of three nodes, of which the second leads, after `change` to their statuses.
    fn problems(change: impl Fn(&mut NodeStatus)) -> Vec<String> {
        let node = |node: u64| {
            let mut status = NodeStatus {
                cluster: 1,
                node,
                leader: Some(2),
                term: 1,
                last_entry: (1, 1),
                revision: 1,
                time: Wall(0),
                sync_us: 0,
                free_bytes: 3 << 20,
                is_full: false,
                members: Vec::new(),
                version: String::new(),
                health: Health { knows_links: true, ..Health::default() },
            };
            change(&mut status);

            let member = Member { node, address: format!("n{node}"), is_voter: true };
            let response = Ok(super::Report { status, skew_ms: 0 });
            let unreachable_from = Vec::new();
            SurveyedNode { member, response, unreachable_from, lacks: None, is_elsewhere: false }
        };
        let mut survey = Survey::with_links((1..=3).map(node).collect());

        // The third node keeps up, and the first does not.
        let later = async |address: String| Some(if address == "n3" { 9 } else { 1 });
        futures_util::FutureExt::now_or_never(survey.find_lagging(later)).unwrap();
        survey.0.iter().map(|node| node.problem().unwrap_or_default()).collect()
    }

    #[test]
    fn a_node_that_stays_behind_is_named() {
        let behind = problems(|status| status.revision = if status.node == 2 { 7 } else { 1 });
        assert_eq!(
            behind,
            ["it is catching up to revision 7; wait before you stop another node", "", ""]
        );
    }

    #[test]
    fn the_node_that_cannot_serve_is_named_with_the_cause() {
        let closed = problems(|status| match status.node {
            1 => status.leader = None,
            _ => status.health.missed = vec![(1, 9)],
        });
        let expected = "it is in contact with no leader, and n2, n3 cannot reach it; open its port, or repair the network";
        assert_eq!(closed, [expected, "", ""]);
        assert_eq!(problems(|status| status.health.missed = vec![(1, 1)]), ["", "", ""]);

        let disks = problems(|status| {
            status.is_full = status.node == 1;
            status.health.stall_ms = (status.node == 3).then_some(4_000);
        });
        let stalls = "its disk stalls: a write has taken 4000 ms; check the disk";
        assert_eq!(disks, ["its disk has 3 MiB left; free some space", "", stalls]);
    }
}

//! Collects the status of all nodes of a cluster and diagnoses problems, for `cluster status` and `doctor`.

use crate::{
    cli::Context,
    node::cluster::{ClusterFile, status_of},
    settings::cluster::address,
};
use futures_util::future::join_all;
use outrigger_engine_raft::{Member, NodeStatus};
use outrigger_kernel::World;
use serde_json::{Value, json};
use std::io;

/// A lifetime is wrong by as much as clocks differ.
const CLOCK_DIFFERENCE_MAX_MS: u64 = 1_000;
/// A commit waits for a sync, and so does a heartbeat.
const SYNC_MAX_US: u64 = 50_000;

/// The members, as the node that is furthest ahead lists them.
pub(in crate::cli) struct Survey(pub(in crate::cli) Vec<Surveyed>);

pub(in crate::cli) struct Surveyed {
    pub(in crate::cli) member: Member,
    /// Its status, and by how many milliseconds at least its clock differs from this machine's.
    answer: Result<(NodeStatus, u64), String>,
}

impl Survey {
    pub(in crate::cli) async fn take(file: &ClusterFile, context: &Context) -> io::Result<Self> {
        let (client, world) = (file.client(context.world.clone())?, &*context.world);
        let ask = async |address: String| {
            let sent = world.wall().0;
            let answer = match status_of(&client, &address, world).await {
                Ok(Some(status)) => {
                    let time = status.time.0;
                    Ok((status, sent.saturating_sub(time).max(time.saturating_sub(world.wall().0))))
                }
                Ok(None) => Err("it belongs to no cluster yet".to_owned()),
                Err(error) => Err(format!("no answer: {error}")),
            };
            (address, answer)
        };
        let answers = join_all(file.addresses().into_iter().map(ask)).await;
        let statuses = answers.iter().filter_map(|(_, answer)| Some(&answer.as_ref().ok()?.0));
        let newest = statuses.max_by_key(|status| (status.leader.is_some(), status.last_entry));
        let unknown = |address| Member { node: 0, address, is_voter: true };
        let members = newest.map_or_else(
            || file.addresses().into_iter().map(unknown).collect(),
            |status| status.members.clone(),
        );
        let mut nodes = Vec::new();
        for member in members {
            let (_, mut answer) =
                match answers.iter().find(|(address, _)| *address == member.address) {
                    Some(known) => known.clone(),
                    None => ask(member.address.clone()).await,
                };
            if answer.as_ref().is_ok_and(|(status, _)| status.node != member.node) {
                answer = Err("another node has its address".to_owned());
            }
            nodes.push(Surveyed { member, answer });
        }
        nodes.sort_by(|one, other| one.member.address.cmp(&other.member.address));
        Ok(Self(nodes))
    }

    /// The address of the leader.
    pub(in crate::cli) fn leader(&self) -> Option<&str> {
        let leading = self.0.iter().filter_map(|node| {
            let status = node.status().filter(|status| status.leader == Some(status.node))?;
            Some((status.term, node.member.address.as_str()))
        });
        leading.max().map(|(_, address)| address)
    }

    /// The one node with this id or address.
    pub(super) fn find(&self, name: &str) -> Option<u64> {
        let (id, address) = (u64::from_str_radix(name.trim(), 16).ok(), address(name));
        let members = self.0.iter().map(|node| &node.member);
        let mut named = members
            .filter(|member| id == Some(member.node) || address.as_ref() == Some(&member.address));
        named.next().filter(|_| named.next().is_none()).map(|member| member.node)
    }

    pub(super) fn rows(&self) -> Vec<Value> {
        let row = |node: &Surveyed| {
            let (Member { address, is_voter, .. }, status) = (&node.member, node.status());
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
                "problem": node.problem(),
            })
        };
        self.0.iter().map(row).collect()
    }
}

impl Surveyed {
    fn status(&self) -> Option<&NodeStatus> {
        self.answer.as_ref().ok().map(|(status, _)| status)
    }

    /// The worst that is wrong with it.
    pub(in crate::cli) fn problem(&self) -> Option<String> {
        Some(match &self.answer {
            Err(why) => why.clone(),
            Ok((status, _)) if status.leader.is_none() => {
                "it is in contact with no leader".to_owned()
            }
            Ok((status, _)) if status.is_full => {
                format!("its disk has {} MiB left; free some space", status.free_bytes >> 20)
            }
            Ok((_, millis)) if *millis > CLOCK_DIFFERENCE_MAX_MS => {
                format!(
                    "its clock differs from this machine's by {millis} ms; let a time service set both"
                )
            }
            Ok((status, _)) if status.sync_us > SYNC_MAX_US => {
                format!(
                    "a sync of its disk takes {} ms; use a faster disk, or raise --election-timeout",
                    status.sync_us / 1_000
                )
            }
            Ok(_) => return None,
        })
    }
}

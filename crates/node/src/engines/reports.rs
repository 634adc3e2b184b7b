//! The figures of the engines, for metrics.

use outrigger_engine_local::Local;
use outrigger_engine_raft::{Cluster, Member, NodeStatus};
use outrigger_server::{
    health::store::ClusterNode,
    metrics::{ClusterReport, EngineReport},
};
use std::time::Duration;

pub(super) fn of_local(local: &Local) -> EngineReport {
    let stats = local.stats();
    EngineReport {
        commits: stats.commits,
        flushes: stats.flushes,
        log_bytes_written: stats.log_bytes_written,
        log_bytes_prepared: stats.log_bytes_prepared,
        index_bytes_written: stats.index_bytes_written,
        checkpoints: stats.checkpoints,
        log_bytes: stats.log_bytes,
        index_bytes: stats.index_bytes,
        recent_bytes: stats.layer_bytes + stats.sealed_bytes,
        queued_bytes: stats.queued_bytes,
        checkpoint_age: stats.checkpoint_age,
    }
}

pub(super) fn of_replica(node: &Cluster) -> EngineReport {
    let stats = node.stats();
    EngineReport {
        commits: stats.commits,
        flushes: stats.flushes,
        log_bytes_written: stats.log_bytes_written,
        log_bytes_prepared: stats.log_bytes_prepared,
        index_bytes_written: stats.index_bytes_written,
        checkpoints: stats.checkpoints,
        log_bytes: stats.log_bytes,
        index_bytes: stats.index_bytes,
        recent_bytes: stats.recent_bytes,
        // A node limits its queue by commits, and does not count their bytes.
        queued_bytes: 0,
        checkpoint_age: node.checkpoint_age(),
    }
}

pub(super) fn of_cluster(node: &Cluster) -> ClusterReport {
    let status = node.node_status();
    let shown = |(member, own): (Member, Option<NodeStatus>)| {
        let problem = match &own {
            None => status.health.cannot_reach(member.node).then_some("it does not answer"),
            Some(own) if own.health.stall_ms.is_some() => Some("its disk stalls"),
            Some(own) => own.is_full.then_some("its disk is full"),
        };
        let role = if member.is_voter { "voter" } else { "learner" };
        ClusterNode {
            role: if status.leader == Some(member.node) { "leader" } else { role }.to_owned(),
            address: member.address,
            revision: own.as_ref().map(|own| own.revision),
            free_bytes: own.map(|own| own.free_bytes),
            problem: problem.map(str::to_owned),
        }
    };

    ClusterReport {
        nodes: node.member_statuses().into_iter().map(shown).collect(),
        is_leader: status.leader == Some(status.node),
        has_leader: status.leader.is_some(),
        term: status.term,
        revision: status.revision,
        voters: status.members.iter().filter(|member| member.is_voter).count() as u64,
        sync_time: Duration::from_micros(status.sync_us),
    }
}

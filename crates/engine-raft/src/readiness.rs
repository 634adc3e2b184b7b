//! Whether a node carries its share of the cluster, so that an orchestrator may stop the next one.
//!
//! A voter that no node reaches is down, and keeps no other node from being ready. Otherwise one failure would block its own repair.

use crate::{
    Cluster,
    messages::{Member, NodeStatus},
};

/// Why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// It has not joined yet, or was removed.
    #[error("it is not a member of the cluster")]
    NoMember,
    /// It is a learner that is about to become a voter, or the voters are being changed.
    #[error("the cluster does not have all its voters yet")]
    VotersMissing,
    /// It cannot serve requests.
    #[error("it does not follow a leader that has a majority")]
    NoLeader,
    /// It lacks commits that another node has applied.
    #[error("it is catching up")]
    Behind,
    /// It has only just started.
    #[error("it is checking its connections to the other nodes")]
    Starting,
    /// It has no connections in both directions with the running voter at this address.
    #[error("it and {0} do not reach each other")]
    NotLinked(String),
}

impl Cluster {
    /// Checks that this node has joined and caught up, and that it and the other running voters reach each other. Queries the disk.
    ///
    /// This also fails for a moment during an election, or when another node starts. After a success, [`Cluster::can_serve`] says
    /// whether the node still works.
    ///
    /// # Errors
    /// The first condition that is not met.
    pub fn check_ready(&self) -> Result<(), NotReady> {
        self.check_role()?;
        let own_status = self.node_status();
        if !self.can_serve() || own_status.leader.is_none() {
            return Err(NotReady::NoLeader);
        }
        if !own_status.health.knows_links {
            return Err(NotReady::Starting);
        }

        let mut others = self.member_statuses();
        others.retain(|(member, _)| member.is_voter && member.node != self.core.id);
        let reports: Vec<&NodeStatus> =
            others.iter().filter_map(|(_, status)| status.as_ref()).collect();
        if reports.iter().any(|other| other.revision > own_status.revision) {
            return Err(NotReady::Behind);
        }

        for (Member { node, address, .. }, status) in &others {
            let lacks_link = match status {
                Some(status) => !status.health.linked.contains(&self.core.id),
                None => {
                    own_status.leader == Some(*node)
                        || reports.iter().any(|other| other.health.linked.contains(node))
                }
            };
            if lacks_link {
                return Err(NotReady::NotLinked(address.clone()));
            }
        }
        Ok(())
    }

    /// Checks that this node is a voter or a spare, by the committed list of members.
    fn check_role(&self) -> Result<(), NotReady> {
        let members = self.core.machine.applied().members;
        let own_address = &self.core.options.address;
        if !members.addresses.contains(&(self.core.id, own_address.clone())) {
            return Err(NotReady::NoMember);
        }
        let [voters] = &members.voters[..] else { return Err(NotReady::VotersMissing) };

        // After the loss of its disk, the vote still belongs to the node that it was.
        let has_predecessor = members
            .addresses
            .iter()
            .any(|(node, address)| *node != self.core.id && address == own_address);
        let is_needed = has_predecessor || voters.len() < self.roster.voters_wanted();
        if is_needed && !voters.contains(&self.core.id) {
            return Err(NotReady::VotersMissing);
        }
        Ok(())
    }
}

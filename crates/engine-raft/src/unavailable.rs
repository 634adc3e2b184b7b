//! Why a node cannot serve a commit or a linearizable read.

use outrigger_kernel::markers::Marker;
use outrigger_keyspace::StoreFault;
use std::fmt;

/// Why a request is not tried again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unavailable {
    #[error("this node of the cluster has stopped")]
    Stopped,
    #[error("the leader of the cluster did not answer in time")]
    TimedOut,
    #[error(transparent)]
    NoMajority(#[from] NoMajority),
}

/// This node has no contact with a leader that has a majority.
#[derive(Debug, thiserror::Error)]
pub(crate) struct NoMajority {
    pub(crate) exclusion: Option<Exclusion>,
}

impl fmt::Display for NoMajority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause: &dyn fmt::Display = match &self.exclusion {
            Some(exclusion) => exclusion,
            None => &"`outrigger cluster status` shows which nodes do not answer",
        };
        write!(f, "{}: {cause} {}", StoreFault::NO_MAJORITY, Marker::NoMajority)
    }
}

/// Why nodes that answer do not work with this one.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Exclusion {
    /// The message names this node's address, because runtimes of other hosts show it too.
    #[error(
        "the node {address} was removed from it; stop that node, and delete its folder or let it join again with `outrigger cluster rejoin`"
    )]
    Removed { address: String },
    #[error(
        "it has this node at {address}; if this folder is a copy of the one there, or older than that, let it join as a new node with `outrigger cluster rejoin`, and remove {address} unless that runs"
    )]
    ListedElsewhere { address: String },
    #[error("{address} has another cluster secret than this node")]
    OtherSecret { address: String },
    #[error(
        "{address} belongs to another cluster; if that was recovered from this one, this node needs `outrigger cluster rejoin`"
    )]
    OtherCluster { address: String },
}

//! [`Options`]: the settings of a node, and what they mean for openraft.

use openraft::{Config, SnapshotPolicy};
use outrigger_kernel::World;
use std::{io, sync::Arc, time::Duration};

/// The options of a node.
#[derive(Clone)]
pub struct Options {
    /// Where the other nodes reach this one.
    pub address: String,
    /// Addresses of the nodes that a new node sends its join request to.
    pub seeds: Vec<String>,
    /// A follower starts an election after 1.5 to 2 times this without a message from the leader. At least 12 ms.
    pub election_timeout: Duration,
    /// Bytes of recent changes in memory at which a checkpoint begins.
    pub checkpoint_bytes: usize,
    /// Bytes of log entries kept in memory for lagging nodes. A node that is further behind gets a snapshot.
    pub log_bytes_kept: usize,
    /// The clock that stamps commits, in place of the time that the nodes agree on.
    pub clock: Option<Arc<dyn World>>,
}

impl Options {
    /// The defaults, for a node at `address`.
    #[must_use]
    pub fn at(address: String) -> Self {
        Self {
            address,
            seeds: Vec::new(),
            election_timeout: Duration::from_millis(400),
            checkpoint_bytes: 36 << 20,
            log_bytes_kept: 64 << 20,
            clock: None,
        }
    }

    pub(crate) fn raft(&self) -> io::Result<Config> {
        let timeout = u64::try_from(self.election_timeout.as_millis()).map_err(io::Error::other)?;
        let config = Config {
            election_timeout_min: timeout / 2,
            election_timeout_max: timeout,
            heartbeat_interval: timeout / 4,
            quorum_loss_probe_interval: Some(2 * timeout),
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            // A follower whose disk lost synced entries is caught up again, and does not stop the leader.
            allow_log_reversion: Some(true),
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            backoff: "10ms 20ms ...200ms".to_owned(),
            ..Config::default()
        };
        config.validate().map_err(io::Error::other)
    }
}

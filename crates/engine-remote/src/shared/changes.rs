//! Notifications of changes among the processes that share a data folder.

use super::Shared;
use crate::client::Engine;
use std::fmt;
use tokio::sync::watch::Receiver;

/// A subscription to changes among the processes of a folder. Repeated changes since the last call are reported once.
pub struct Changes {
    engine: Receiver<Engine>,
    departures: Receiver<u64>,
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The holder of the folder has changed. Between two holders there may be none.
    Holder,
    /// A process that this holder served has disconnected. The connection does not identify the process.
    Departure,
}

impl Shared {
    /// Subscribes to changes from now on.
    #[must_use]
    pub fn changes(&self) -> Changes {
        let departures = self.follower.departures.subscribe();
        Changes { engine: self.follower.engine(), departures }
    }
}

impl Changes {
    /// The next change. Cancel-safe.
    pub async fn next(&mut self) -> Change {
        // Once the senders are dropped with the `Shared`, there are no more changes.
        tokio::select! {
            biased;
            Ok(()) = self.engine.changed() => Change::Holder,
            Ok(()) = self.departures.changed() => Change::Departure,
            else => std::future::pending().await,
        }
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Changes")
    }
}

//! Notifications of changes among the processes that share a data folder.

use super::Shared;
use crate::client::Engine;
use std::fmt;
use tokio::sync::watch::Receiver;

/// News of the processes of a folder. What happened more than once since the last call is reported once.
pub struct Changes {
    engine: Receiver<Engine>,
    departures: Receiver<u64>,
}

/// What has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Which process holds the folder. Between two holders there may be none.
    Holder,
    /// A process has gone that this one, as the holder, had served. Which, its connection does not say.
    Departure,
}

impl Shared {
    /// What changes from now on.
    #[must_use]
    pub fn changes(&self) -> Changes {
        let departures = self.follower.departures.subscribe();
        Changes { engine: self.follower.engine(), departures }
    }
}

impl Changes {
    /// The next change. Nothing is lost when this is dropped and called again.
    pub async fn next(&mut self) -> Change {
        // Senders that are gone, with the `Shared`, change nothing any more.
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

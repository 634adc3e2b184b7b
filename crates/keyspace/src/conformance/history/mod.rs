//! Serializability checks of histories: what concurrent clients observed is recorded, and checked afterwards.
//!
//! ```text
//!   record   clients run transactions concurrently and record their reads, writes and outcomes, with times
//!   replay   the checker that knows revisions: replays the commits in their order on the reference model
//!   append   the black-box checker: infers the order from lists that only grow, and looks for cycles
//! ```
//!
//! The first checker is the stricter one; the second trusts no number that the engine returned. Both are shown to be
//! able to fail: on hand-written bad histories, on good histories with one entry changed, and on engines with a planted
//! bug ([`crate::planted`]).

mod anomaly;
pub mod append;
mod graph;
mod record;
pub mod replay;

#[cfg(test)]
mod tests;

use super::Suite;
use crate::{Committed, Entry, KeyRange, Value, Write};
use bytes::Bytes;
use record::Recorder;
use std::fmt;

/// The outcome that a client received for a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The transaction was committed.
    Committed(Committed),
    /// The transaction was not committed.
    Refused,
    /// The outcome is unknown.
    Unknown,
}

/// One transaction as its client saw it.
#[derive(Clone, Debug)]
pub struct Seen {
    /// When the client began, on a clock that counts events.
    pub invoked: u64,
    /// When the client received the outcome.
    pub answered: u64,
    /// The read revision.
    pub read_revision: u64,
    /// The keys read, with their values.
    pub reads: Vec<(Bytes, Option<Value>)>,
    /// The ranges read, each to its end, with their entries.
    pub scans: Vec<(KeyRange, Vec<Entry>)>,
    /// The requested writes.
    pub writes: Vec<Write>,
    /// The outcome.
    pub outcome: Outcome,
    /// The outcome of resending the commit with the same id, before or after the first outcome arrived.
    pub again: Option<Outcome>,
}

impl Suite {
    /// Runs `rounds` of concurrent histories of both kinds, each on an engine of its own, and checks them.
    ///
    /// # Panics
    /// With the checkers' findings, when the engine is not serializable, or not in real-time order.
    pub async fn histories(&self, rounds: u32) {
        for _ in 0..rounds {
            let fixture = self.fixture("history").await;
            let seen = Recorder::new(&fixture).mixed(8, 60).await;
            assert_no_faults("replay of mixed transactions", &replay::check(&seen));

            let fixture = self.fixture("history").await;
            let (seen, lists) = Recorder::new(&fixture).appending(8, 60).await;
            assert_no_faults("replay of appends", &replay::check(&seen));
            assert_no_faults("cycles among appends", &append::check(&lists));
        }
    }

    /// Runs one history of each kind and returns the number of faults that each checker found.
    #[cfg(test)]
    pub(super) async fn faults_per_checker(&self) -> (usize, usize) {
        let fixture = self.fixture("history").await;
        let mixed = Recorder::new(&fixture).mixed(8, 60).await;
        let fixture = self.fixture("history").await;
        let (seen, lists) = Recorder::new(&fixture).appending(8, 60).await;
        let by_replay = replay::check(&mixed).len() + replay::check(&seen).len();
        (by_replay, append::check(&lists).len())
    }
}

fn assert_no_faults(what: &str, faults: &[impl fmt::Debug]) {
    assert!(
        faults.is_empty(),
        "{what}: {} faults, the first ones: {:#?}",
        faults.len(),
        &faults[..faults.len().min(3)]
    );
}

//! What each worker has cached of the instances that it has run, so that it is sent only the rest of a history.
//!
//! The worker of an SDK caches the events that it was sent, and replays all of them in each turn. The worker of durable functions
//! keeps the suspended function, which has seen the new events of its turn too. That is of use only if the turn was stored.

use super::wire::TurnRequest;
use bytes::Bytes;
use foldhash::fast::RandomState;
use outrigger_proto::workflows as pb;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64;

/// For how many instances a worker's cache is tracked.
pub(super) const CACHED_MAX: usize = 10_000;

/// By instance, the run id and the number of events that the worker of an SDK has.
#[derive(Default)]
pub(super) struct CachedHistories(HashMap<String, (String, usize), RandomState>);

impl CachedHistories {
    /// Gives `request` the part of the history `past` that the worker lacks, and notes that it has all from now on.
    pub(super) fn complete(&mut self, request: &mut TurnRequest, past: &[Bytes]) {
        let run = request.execution_id.as_deref().unwrap_or_default();
        let cached = self.0.get(&request.instance_id).filter(|(cached, _)| cached == run);
        // A replay check has less than the worker has cached. It is sent whole, and replaces the cache.
        let cached = cached.map(|(_, events)| *events).filter(|events| *events <= past.len());
        let cached = cached.unwrap_or(0);
        request.past_events = past[cached..].to_vec();
        if cached > 0 {
            let event_count = i32::try_from(cached).unwrap_or(i32::MAX);
            request.cached_history = Some(pb::CachedHistory { event_count });
        }

        if self.0.len() >= CACHED_MAX {
            self.0.clear();
        }
        match self.0.get_mut(&request.instance_id) {
            Some((cached_run, events)) if cached_run == run => *events = past.len(),
            _ => drop(self.0.insert(request.instance_id.clone(), (run.to_owned(), past.len()))),
        }
    }

    pub(super) fn forget(&mut self, instance: &str) {
        self.0.remove(instance);
    }
}

/// A stored turn, after which a worker has kept its function.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CachedTurn {
    /// The token by which the worker knows it.
    pub(super) token: u64,
    /// The length of the history at its end.
    pub(super) events: usize,
    /// A hash of the last of those events, which has the time of the turn. It tells another run, or a restored history, from this one.
    last: u64,
    /// A retry edits the history, perhaps in another process.
    retries: u32,
}

impl CachedTurn {
    /// The turn with this `token` at the end of `history`, in an instance that has been retried so often.
    pub(crate) fn new(token: u64, history: &[Bytes], retries: u32) -> Option<Self> {
        Some(Self { token, events: history.len(), last: xxh3_64(history.last()?), retries })
    }

    fn is_in(&self, history: &[Bytes], retries: u32) -> bool {
        let last = history.get(self.events - 1);
        self.retries == retries && last.is_some_and(|last| xxh3_64(last) == self.last)
    }
}

/// By instance, the last turn that the worker of durable functions has run.
#[derive(Default)]
pub(super) struct CachedFunctions(HashMap<String, CachedTurn, RandomState>);

impl CachedFunctions {
    pub(super) fn insert(&mut self, instance: &str, turn: CachedTurn) {
        if self.0.len() >= CACHED_MAX {
            self.0.clear();
        }
        self.0.insert(instance.to_owned(), turn);
    }

    /// Where the next turn goes on. It changes the function, so the entry is gone until that turn is stored.
    pub(super) fn take(
        &mut self,
        instance: &str,
        history: &[Bytes],
        retries: u32,
    ) -> Option<CachedTurn> {
        self.0.remove(instance).filter(|turn| turn.is_in(history, retries))
    }

    /// The turn whose function can answer a query as it is.
    pub(super) fn current(
        &self,
        instance: &str,
        history: &[Bytes],
        retries: u32,
    ) -> Option<CachedTurn> {
        let turn = self.0.get(instance).filter(|turn| turn.events == history.len());
        turn.filter(|turn| turn.is_in(history, retries)).copied()
    }

    pub(super) fn forget(&mut self, instance: &str) {
        self.0.remove(instance);
    }
}

#[cfg(test)]
#[test]
fn a_function_goes_on_only_in_the_history_that_it_has_made() {
    let history = |words: &'static str| Vec::from_iter(words.split(' ').map(Bytes::from));
    let goes_on = |words, retries| {
        let mut cached = CachedFunctions::default();
        cached.insert("a", CachedTurn::new(7, &history("start step"), 0).unwrap());
        let turn = cached.take("a", &history(words), retries);
        assert!(cached.take("a", &history(words), retries).is_none());
        turn.is_some()
    };
    assert!(goes_on("start step", 0));
    assert!(goes_on("start step suspended resumed", 0));
    assert!(!goes_on("start step", 1));
    assert!(!goes_on("start other", 0));
    assert!(!goes_on("start", 0));
}

//! Version vectors (D. S. Parker et al., "Detection of Mutual Inconsistency in Distributed Systems", 1983): per replica,
//! how many of its events are known.

use std::{borrow::Borrow, collections::BTreeMap};

/// How two histories relate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Causality {
    /// Both have the same events.
    Equal,
    /// The other history has all events of this history, and more.
    Before,
    /// This history has all events of the other history, and more.
    After,
    /// Each history has an event that the other lacks.
    Concurrent,
}

/// One event: the `counter`-th of `replica`, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot<R> {
    /// The replica at which the event happened.
    pub replica: R,
    /// The event's sequence number at that replica.
    pub counter: u64,
}

/// For each replica, the number of known events: all events up to that number are known, and none after it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VersionVector<R> {
    /// Holds no zero, so that equal histories are equal values.
    known: BTreeMap<R, u64>,
}

impl<R: Ord> Default for VersionVector<R> {
    fn default() -> Self {
        Self { known: BTreeMap::new() }
    }
}

impl<R: Ord> VersionVector<R> {
    /// An empty vector.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// How many events of `replica` are known.
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, replica: &Q) -> u64
    where
        R: Borrow<Q>,
    {
        self.known.get(replica).copied().unwrap_or(0)
    }

    /// Whether an event is known.
    #[must_use]
    pub fn contains(&self, dot: &Dot<R>) -> bool {
        self.get(&dot.replica) >= dot.counter
    }

    /// Adds the next event of `replica`, and returns its dot.
    pub fn advance(&mut self, replica: R) -> Dot<R>
    where
        R: Clone,
    {
        let counter = self.known.entry(replica.clone()).or_insert(0);
        *counter = counter.saturating_add(1);
        Dot { counter: *counter, replica }
    }

    /// Adds all events of `replica` up to the `counter`-th.
    pub fn advance_to(&mut self, replica: R, counter: u64) {
        if counter > 0 {
            let known = self.known.entry(replica).or_insert(0);
            *known = counter.max(*known);
        }
    }

    /// Adds all events of `other`.
    pub fn merge(&mut self, other: &Self)
    where
        R: Clone,
    {
        for (replica, counter) in &other.known {
            self.advance_to(replica.clone(), *counter);
        }
    }

    /// How this history relates to `other`.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Causality {
        match (self.is_within(other), other.is_within(self)) {
            (true, true) => Causality::Equal,
            (true, false) => Causality::Before,
            (false, true) => Causality::After,
            (false, false) => Causality::Concurrent,
        }
    }

    /// Whether `other` contains all events of this vector.
    #[must_use]
    pub fn is_within(&self, other: &Self) -> bool {
        self.known.iter().all(|(replica, counter)| other.get(replica) >= *counter)
    }

    /// The replicas with known events and their counters, ordered by replica.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&R, u64)> {
        self.known.iter().map(|(replica, counter)| (replica, *counter))
    }

    /// Removes a replica that has left for good. Safe only once every other replica has received all its events.
    pub fn forget<Q: Ord + ?Sized>(&mut self, replica: &Q)
    where
        R: Borrow<Q>,
    {
        self.known.remove(replica);
    }
}

impl<R: Ord> FromIterator<(R, u64)> for VersionVector<R> {
    fn from_iter<I: IntoIterator<Item = (R, u64)>>(known: I) -> Self {
        let mut vector = Self::new();
        for (replica, counter) in known {
            vector.advance_to(replica, counter);
        }
        vector
    }
}

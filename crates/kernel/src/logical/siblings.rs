//! Dotted version vectors, as a set (N. Preguica, C. Baquero, P. S. Almeida et al., "Brief Announcement: Efficient
//! Causality Tracking in Distributed Storage Systems With Dotted Version Vectors", 2012): several values of one key, each
//! with the event that wrote it.
//!
//! With a plain version vector per value, either a writer that read nothing is treated as if it had read everything on
//! the server, or every writer needs an entry. Here the entries are the servers, which are few and long-lived; a writer
//! passes the context that it has read, and exactly those values are replaced.
//!
//! ```
//! use outrigger_kernel::logical::{Siblings, VersionVector};
//!
//! let mut cart = Siblings::new();
//! cart.write(&VersionVector::new(), "node-1", "bread");
//! let read = cart.context();
//! // One writer that has read nothing, and one that has read the bread:
//! cart.write(&VersionVector::new(), "node-1", "milk");
//! cart.write(&read, "node-1", "bread, butter");
//! assert_eq!(cart.values().copied().collect::<Vec<_>>(), ["bread, butter", "milk"]);
//! ```

use super::{Dot, VersionVector};
use std::collections::{BTreeMap, VecDeque};

/// The values of one key that no writer has overwritten knowingly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Siblings<R, V> {
    replicas: BTreeMap<R, Written<V>>,
}

/// The values written at one replica, newest first: the first has the dot `counter`, the next `counter - 1`, and so on.
/// All dots up to `counter` are known; dots without a value were overwritten.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Written<V> {
    counter: u64,
    values: VecDeque<V>,
}

impl<V> Written<V> {
    /// The oldest dot that still has a value, minus one.
    fn floor(&self) -> u64 {
        self.counter.saturating_sub(self.values.len() as u64)
    }

    /// Drops the values with dots up to `counter`.
    fn forget_up_to(&mut self, counter: u64) {
        let kept = usize::try_from(self.counter.saturating_sub(counter)).unwrap_or(usize::MAX);
        self.values.truncate(kept);
    }

    /// Merges two states. A value that only one side has for a dot that both know was overwritten, and is dropped.
    fn join(self, other: Self) -> Self {
        let (mut newer, older) =
            if self.counter >= other.counter { (self, other) } else { (other, self) };
        newer.forget_up_to(older.floor().max(newer.floor()));
        newer
    }
}

impl<R: Ord, V> Default for Siblings<R, V> {
    fn default() -> Self {
        Self { replicas: BTreeMap::new() }
    }
}

impl<R: Ord + Clone, V> Siblings<R, V> {
    /// An empty set with an empty context.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The causal context of the current values, for a reader to pass to its next [`write`](Self::write).
    #[must_use]
    pub fn context(&self) -> VersionVector<R> {
        self.replicas.iter().map(|(replica, written)| (replica.clone(), written.counter)).collect()
    }

    /// Writes `value` at `replica`, replacing the values covered by the context `read`. Other values stay as siblings.
    /// Returns the dot of this write.
    ///
    /// The context may be ahead of this set, if it was read at another replica.
    pub fn write(&mut self, read: &VersionVector<R>, replica: R, value: V) -> Dot<R> {
        self.overwrite(read);
        let written = self
            .replicas
            .entry(replica.clone())
            .or_insert_with(|| Written { counter: 0, values: VecDeque::new() });
        written.counter = written.counter.saturating_add(1);
        written.values.push_front(value);
        Dot { counter: written.counter, replica }
    }

    /// Removes the values covered by the context `read`, without writing a new value.
    pub fn overwrite(&mut self, read: &VersionVector<R>) {
        for (replica, counter) in read.iter() {
            let written = self
                .replicas
                .entry(replica.clone())
                .or_insert_with(|| Written { counter: 0, values: VecDeque::new() });
            written.forget_up_to(counter);
            written.counter = written.counter.max(counter);
        }
    }

    /// Merges `other` into this set: adds its new values, and removes the values that were overwritten in `other`.
    pub fn merge(&mut self, other: Self) {
        for (replica, theirs) in other.replicas {
            let joined = match self.replicas.remove(&replica) {
                Some(own) => own.join(theirs),
                None => theirs,
            };
            self.replicas.insert(replica, joined);
        }
    }

    /// The values, ordered by replica, and newest first within a replica.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.replicas.values().flat_map(|written| &written.values)
    }

    /// Each value with the event that wrote it.
    pub fn dotted(&self) -> impl Iterator<Item = (Dot<&R>, &V)> {
        self.replicas.iter().flat_map(|(replica, written)| {
            let dots = (0..).map(|age| written.counter.saturating_sub(age));
            dots.zip(&written.values).map(move |(counter, value)| (Dot { replica, counter }, value))
        })
    }

    /// How many values there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.replicas.values().map(|written| written.values.len()).sum()
    }

    /// Whether there is no value.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

//! Lamport's clock (L. Lamport, "Time, Clocks, and the Ordering of Events in a Distributed System", 1978): a counter that
//! advances with every local event and every received message.

/// When an event happened, by Lamport's clock. Ordered by counter, then by node, so that no two events are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LamportStamp {
    /// The length of the longest causal chain that ends in this event, the event included.
    pub counter: u64,
    /// The node on which the event happened.
    pub node: u64,
}

/// The clock of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lamport {
    node: u64,
    counter: u64,
}

impl Lamport {
    /// The clock of `node`, a number that no other node has.
    #[must_use]
    pub fn new(node: u64) -> Self {
        Self { node, counter: 0 }
    }

    /// Issues the stamp of a local event, such as sending a message.
    pub fn tick(&mut self) -> LamportStamp {
        // 2^64 events take centuries. For received stamps, see `observe`.
        self.counter = self.counter.saturating_add(1);
        LamportStamp { counter: self.counter, node: self.node }
    }

    /// Observes the received stamp `other`, and returns a stamp later than both `other` and the last stamp.
    ///
    /// A false counter spreads to all nodes, so the caller must limit the counters of untrusted nodes.
    pub fn observe(&mut self, other: LamportStamp) -> LamportStamp {
        self.counter = self.counter.max(other.counter);
        self.tick()
    }
}

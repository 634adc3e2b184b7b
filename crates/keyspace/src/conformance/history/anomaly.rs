//! The isolation anomalies that the list-append checker reports.

/// A violation of strict serializability. Transactions are identified by their index in the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Anomaly {
    /// A read saw an element that was not appended.
    Garbage {
        /// The transaction that read.
        reader: usize,
        /// The element.
        element: u64,
    },
    /// A read saw an element twice.
    DuplicateAppend {
        /// The transaction that read.
        reader: usize,
        /// The element.
        element: u64,
    },
    /// A read saw its own transaction's append.
    Internal {
        /// The transaction that read.
        reader: usize,
    },
    /// G1a: a read saw an append of a transaction that was refused.
    AbortedRead {
        /// The transaction that read.
        reader: usize,
        /// The transaction that appended.
        writer: usize,
    },
    /// G1b: a read saw half of a transaction's appends to one list.
    IntermediateRead {
        /// The transaction that read.
        reader: usize,
        /// The transaction that appended.
        writer: usize,
    },
    /// Two reads of a list, of which neither is a prefix of the other.
    IncompatibleOrder {
        /// The key of the list.
        key: u64,
        /// The transaction that made one of the reads.
        reader: usize,
    },
    /// A committed append is missing from a read that began after the commit returned.
    LostAppend {
        /// The transaction that appended.
        writer: usize,
        /// The element.
        element: u64,
    },
    /// G0: a cycle of writes alone.
    WriteCycle(Vec<usize>),
    /// G1c: a cycle of writes and reads of writes.
    CircularInformation(Vec<usize>),
    /// G-single: a cycle with exactly one read-write edge (lost update, read skew).
    SingleAntiDependency(Vec<usize>),
    /// G2: a cycle with several read-write edges (write skew).
    AntiDependencyCycle(Vec<usize>),
    /// A cycle that needs a real-time edge: serializable, but only in an order that contradicts real time.
    RealTimeCycle(Vec<usize>),
}

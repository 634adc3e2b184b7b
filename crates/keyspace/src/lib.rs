//! # The key space: one ordered, transactional, watchable map of bytes to bytes
//!
//! State, topics, subscriptions, timers, locks and idempotency records are *layouts* in this map. What two of them need
//! to change together changes in ONE commit, which is why an outbox is not a feature here but a consequence.
//!
//! ```text
//!   blocks -- Space::transact --+  retries conflicts within the caller's deadline
//!                               v
//!   KeySpace (9 methods) -- snapshot > get, get_many, scan      commit      watch, now, status, checkpoint
//!                               v
//!   engines: memory (here), local, remote, raft and postgres (crates engine-...)
//! ```
//!
//! Invariants every engine keeps, and the conformance tests (feature `conformance`) check:
//!
//! - a commit is accepted as a whole, durably, if and only if nothing it read has changed since it read it;
//! - revisions grow by commit order; a snapshot never changes; a reader that saw a revision never sees an older one;
//! - time enters a commit as data: a key is absent for everyone from the first commit stamped at or after its expiry;
//! - everything has a bound ([`limits`]), and going over it is an error that names the bound and changes nothing.
//!
//! | file | what |
//! |---|---|
//! | `contract.rs`, `space.rs` | the interface of an engine; the transactions that blocks use |
//! | `range.rs`, `read.rs`, `commit.rs` | the ranges, values, writes and errors that pass through that interface |
//! | `clock/sources.rs` | where the time comes from |
//! | `space/availability.rs` | how a block stops waiting for an unreachable store |
#![forbid(unsafe_code)]

pub mod accepted;
mod byte_set;
pub mod clock;
mod commit;
#[cfg(any(test, feature = "conformance"))]
pub mod conformance;
mod contract;
mod deprecated;
mod encoding;
mod fault;
mod hashing;
pub mod limits;
pub mod memory;
pub mod planted;
mod prefixed;
mod range;
mod read;
pub mod replica;
pub mod sequencer;
mod space;
mod table;
pub mod watch;
#[doc(hidden)]
pub mod wire;

pub use commit::{CommitError, CommitId, Committed, Durability, Stamp, Transaction, Write};
pub use contract::{Commits, KeySpace, Snapshot, Status, Watch, WatchSource};
#[cfg(feature = "exam")]
#[expect(deprecated, reason = "released programs use them")]
pub use deprecated::exam;
pub use encoding::{Corrupt, KeyPart, KeyReader, KeyTuple};
pub use fault::StoreFault;
pub use prefixed::Prefixed;
pub use range::KeyRange;
pub use read::{Direction, Entry, Level, Page, ReadError, Value};
pub use space::{Hold, Space, TransactError, Tx};
pub use table::{Record, Table};

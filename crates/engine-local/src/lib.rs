//! # The local engine: a durable key space in one folder
//!
//! ```text
//!  commit -> lanes (small | bulk) -> committer: decides, encodes -> writer: log, flush -> publisher: view, watches, answers
//!                                       |                                                    |
//!                                       +-> active layer (in memory)      snapshot <- the last published view
//!
//!  view = active layer > sealed layer (on its way into the index) > index        all immutable, cheap to hold
//!  checkpointer: sealed layer -> index, with its log position -> the log before that position is recycled
//! ```
//!
//! The write-ahead log makes a commit durable; the index, an LSM tree, keeps the log short. Between the two, recent changes
//! are in memory, and a crash finds them in the log.
//!
//! Invariants:
//!
//! - an acknowledged commit is on disk, unless it asked for less, and a change that is not on disk is not visible to
//!   any reader (except for expiry: a key that expires is absent at once and removed with the next batch; a crash in
//!   between changes nothing, since the key has expired afterwards too);
//! - a batch is one frame of the log: after a crash all of it is there or none of it, and never a later batch without
//!   an earlier batch;
//! - a failed write or flush stops the engine: all commits in that batch and later batches get an *unknown* outcome or
//!   are rejected, and only opening the folder again shows what is stored. A failed flush is never retried: the kernel
//!   may have dropped the pages it failed to write;
//! - one process at a time holds the folder; memory, queues and the log are bounded, and commits wait at the bound.
//!
//! | module | |
//! |---|---|
//! | `local` | the public handle |
//! | `engine` | the threads, which join the pipeline, its stages and the checkpointer |
//! | `pipeline`, `lanes` | the commit queues, and which worker runs which stage |
//! | `committer`, `writer`, `publisher` | the three stages of a `batch` |
//! | `layer`, `stack`, `view`, `hints` | the memtable, the read path over memory and disk, the published snapshot, what readers tell the committer |
//! | `log`, `index`, `record` | the files on disk, and their encoding |
//! | `checkpointer` | from memory into the index |
//! | `replica` | the same log and index as the storage of a cluster's node |
//! | `store`, `folder`, `disk` | making, opening and recovering a store, and its file system access |
//! | `time`, `expiry_lookup`, `headroom` | when keys expire, and which expire next; when the disk is too full |
//!
//! The engine is not fast on a disk that cannot sync, not readable by two processes at once, and not safe from a disk
//! that lies about syncing.
//!
//! The folder:
//!
//! | file | holds |
//! |---|---|
//! | `FORMAT` | the version of this layout and the store's id; newer ones are refused |
//! | `lock` | the lock, and the process id of its holder |
//! | `log-*` | the log: see the module `log` |
//! | `index`, `run-*`, `values-*` | the index: see the module `index` |
#![forbid(unsafe_code)]

mod backup;
mod batch;
mod checkpointer;
mod committer;
mod deprecated;
mod disk;
mod driver;
mod engine;
mod error;
mod expiry_lookup;
mod folder;
mod headroom;
mod hints;
mod index;
mod lanes;
mod layer;
mod local;
mod log;
mod options;
mod pipeline;
pub mod planted;
mod publisher;
mod record;
pub mod replica;
mod shared;
mod stack;
mod stats;
mod store;
mod time;
mod view;
mod writer;

#[cfg(test)]
mod tests;

pub use backup::{Backup, BackupError, BackupUpdate, Goal, Restored, Verified, restore, verify};
pub use driver::{Driver, InFlight};
pub use error::OpenError;
pub use folder::folder_content;
pub use local::Local;
pub use options::Options;
pub use stats::EngineStats;

#[expect(deprecated, reason = "released programs use them")]
pub use deprecated::{Figures, Hands};

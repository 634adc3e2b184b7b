//! # The cluster engine: the key space on three or five nodes
//!
//! ```text
//!   follower   commit --forward--+                        +--> log, sync --+           +--> apply: view, watches
//!                                v                        |                +- majority +
//!   leader     commit --> queue --> sequencer --> batch --+--> log, sync --+           +--> apply: view, watches, answers
//! ```
//!
//! Only the leader decides on commits. A log entry is one batch of its decisions, which the other nodes apply as they are.
//! Consensus is [`openraft`]; storage is reached through [`outrigger_keyspace::replica`].
//!
//! Invariants:
//!
//! - a commit is answered, and visible, only after a majority has synced it;
//! - one batch is in flight at a time, and it is decided on the state that all earlier entries lead to;
//! - every commit has an id, so it can be sent to the next leader without happening twice;
//! - a key expires by a log entry, never by a node's own clock: a revision means the same state on every node;
//! - no clock is trusted for safety.
//!
//! | module | |
//! |---|---|
//! | `cluster` | a node as its users see it, and its start |
//! | `commits`, `reads` | the way of a commit, and of a linearizable read |
//! | `leadership`, `members` | who leads; joining, promotion and removal |
//! | `health` | which nodes reach each other and have sound disks; a leader that cannot serve gives way |
//! | `readiness` | whether the cluster can count on a node that has started |
//! | `clock` | the cluster's time |
//! | `history` | which entries stay in memory, for slow nodes and for backups |
//! | `machine`, `log` | the applied state with the sequencer; the Raft log |
//! | `maintenance`, `snapshot` | checkpoints and expiry; the whole state for a node that is far behind |
//! | `founding` | a new cluster from one node's data |
//! | `records`, `messages` | what is stored, and what is sent |
//! | `network`, `server`, `tls` | asking other nodes, answering them, and the connections |
//! | `pieces` | large requests on slow links |
//! | `runtime` | openraft's clocks and tasks from a `World` |
#![forbid(unsafe_code)]

mod clock;
mod cluster;
mod commits;
mod founding;
mod health;
mod history;
mod leadership;
mod log;
mod machine;
mod maintenance;
mod members;
mod messages;
mod network;
mod pieces;
mod planted;
mod readiness;
mod reads;
mod records;
mod runtime;
mod server;
mod snapshot;
pub mod tls;

#[cfg(test)]
mod tests;

pub use clock::answer_with_clock;
pub use cluster::{Blocking, Cluster, Options};
pub use founding::{found, is_new, join, recover};
pub use messages::{Command, Health, Member, NodeStatus};
pub use network::{Transport, command, status};
pub use readiness::NotReady;
pub use server::answer_without_cluster;

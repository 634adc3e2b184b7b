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
//! Each part of a node has its own state, and uses only parts that come later in this table.
//!
//! | module | |
//! |---|---|
//! | `readiness` | whether the cluster can count on a node that has started |
//! | `cluster` | a node as its users see it; it joins the parts and starts their tasks |
//! | `server` | answering other nodes |
//! | `maintenance`, `history` | checkpoints and expiry; which entries stay in memory, for slow nodes and for backups |
//! | `reads`, `commits` | the way of a linearizable read, and of a commit |
//! | `members` | joining, promotion and removal |
//! | `health` | a leader that cannot serve gives way |
//! | `leadership` | who leads, and handing over |
//! | `fitness`, `membership` | which node would lead best; which change of the members is due |
//! | `observer` | which nodes reach each other and have sound disks |
//! | `clock` | the cluster's time |
//! | `core` | the Raft instance and the route to the leader, which all parts above share |
//! | `founding` | a new cluster from one node's data |
//! | `raft_network`, `snapshot` | openraft's requests; the whole state for a node that is far behind |
//! | `machine`, `log` | the applied state with the sequencer; the Raft log |
//! | `tls`, `network`, `pieces` | the connections; asking other nodes; large requests on slow links |
//! | `messages`, `records` | what is sent, and what is stored |
//! | `options`, `unavailable` | the settings of a node; why it cannot serve |
//! | `runtime`, `blocking` | openraft's clocks and tasks from a `World`; threads for disk work |
#![forbid(unsafe_code)]

mod blocking;
mod clock;
mod cluster;
mod commits;
mod core;
mod fitness;
mod founding;
mod health;
mod history;
mod leadership;
mod log;
mod machine;
mod maintenance;
mod members;
mod membership;
mod messages;
mod network;
mod observer;
mod options;
mod pieces;
mod planted;
mod raft_network;
mod readiness;
mod reads;
mod records;
mod runtime;
mod server;
mod snapshot;
pub mod tls;
mod unavailable;

#[cfg(test)]
mod tests;

pub use blocking::Blocking;
pub use clock::answer_with_clock;
pub use cluster::Cluster;
pub use founding::{found, is_new, join, recover};
pub use messages::{Command, Health, Member, NodeStatus};
pub use network::{Transport, command, status};
pub use options::Options;
pub use readiness::NotReady;
pub use server::answer_without_cluster;

//! What must hold in a cluster under all faults, each in a file of its own.
//!
//! | file | invariant |
//! |---|---|
//! | `fenced_writes.rs` | what a lock protects is written by its holder only; and a control without the fence |
//! | `tokens_grow.rs` | a later holder of a lock has the greater token |
//! | `fair_queue.rs` | the queue of a lock is served in the order of coming, and no request waits for ever |
//! | `freed_after_death.rs` | the lock of a dead holder is free when its lifetime ends |
//! | `sessions_end.rs` | what hangs on a session is taken over only when its owner knows that it is lost |
//! | `slot_owners.rs` | what belongs to a group's slot is written by its owner only, and every slot is served; and a control |
//! | `revoked_in_time.rs` | the owner of a slot is told to stop before another begins; and a control |
//! | `rebalanced_once.rs` | after the last change of members every slot is given once at most; and a control |
//! | `minimal_movement.rs` | a member that joins or leaves moves its own share of slots and no other; and a control |
//! | `served_after_death.rs` | the slots of a dead node are served again within three seconds; and a control |
//! | `nothing_lost.rs` | what is committed is there, once |
//! | `workflows_end.rs` | workflows come to their end, and each of their activities is applied once |
//!
//! | file | what they run on |
//! |---|---|
//! | `seeds.rs` | [`seeds::Invariant`], and its runs: faults, healing, progress, judgement |
//! | `cluster.rs` | the nodes, and what the work on them is given |
//! | `fleet.rs` | workers that share slots, and what becomes of these when one comes, leaves or dies |
//! | `holder.rs` | the key space on a disk or in memory, and the node that holds it |
//! | `remote.rs` | the key space as nodes have it that do not hold it |
//! | `swarm.rs`, `faults.rs` | which faults a seed has, and who makes them |
//!
//! **A new one** is a file with a struct that implements [`seeds::Invariant`] and a test that calls [`seeds::hold`]. Its `work`
//! runs on every node, with the code under test as the binary would use it; what it learns it keeps in the struct, which
//! all nodes share. Then see it fail: break the code, or plant a control.

mod cluster;
mod fair_queue;
mod faults;
mod fenced_writes;
mod fleet;
mod freed_after_death;
mod holder;
mod minimal_movement;
mod nothing_lost;
mod rebalanced_once;
mod remote;
mod revoked_in_time;
mod seeds;
mod served_after_death;
mod sessions_end;
mod slot_owners;
mod swarm;
mod tokens_grow;
mod workflows_end;

// The worker of the engine's own tests, which finds these here.
#[cfg(test)]
#[path = "../../../workflow/src/tests/played.rs"]
mod played;
use outrigger_workflow::{AT_ONCE, TurnRequest, Work, Workflows};

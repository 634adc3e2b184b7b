//! The invariants that must hold in a cluster under all faults, each in its own file.
//!
//! | file | invariant |
//! |---|---|
//! | `fenced_writes.rs` | only the current holder of a lock can write; and a control without the fence |
//! | `tokens_grow.rs` | a later holder of a lock has the greater token |
//! | `fair_queue.rs` | the queue of a lock is served in order of arrival, and no request waits forever |
//! | `freed_after_death.rs` | the lock of a dead holder is free when its lifetime ends |
//! | `sessions_end.rs` | a session's resources are taken over only after its owner knows that it is lost |
//! | `slot_owners.rs` | only the owner of a group's slot can write for it, and every slot is served; and a control |
//! | `revoked_in_time.rs` | the owner of a slot is told to stop before another begins; and a control |
//! | `rebalanced_once.rs` | after the last membership change every slot is assigned at most once; and a control |
//! | `minimal_movement.rs` | a member that joins or leaves moves its own share of slots and no other; and a control |
//! | `served_after_death.rs` | the slots of a dead node are served again within three seconds; and a control |
//! | `nothing_lost.rs` | every acknowledged commit is applied exactly once |
//! | `workflows_end.rs` | workflows complete, and each of their activities is applied once |
//! | `data/` | sharded keys are linearizable; sites converge in causal order; actors lose no update; workflows outlast moves between stores; they have their own harness |
//! | `work/` | work that calls an app starts once, in time, and never after its end; it has its own harness |
//!
//! | file | infrastructure |
//! |---|---|
//! | `seeds.rs` | [`seeds::Invariant`], and its runs: faults, healing, progress, final check |
//! | `cluster.rs` | the nodes, and the context of their workloads |
//! | `actor_hosts.rs` | how the hosts of actors reach each other |
//! | `fleet.rs` | workers that share slots, and how slots move when a worker joins, leaves or dies |
//! | `holder.rs` | the key space on a disk or in memory, and the node that holds it |
//! | `remote.rs` | the key space client of the other nodes |
//! | `swarm.rs`, `faults.rs` | which faults a seed has, and the tasks that inject them |
//!
//! **A new invariant** is a file with a struct that implements [`seeds::Invariant`] and a test that calls
//! [`seeds::hold`]. Its `work` runs on every node, and uses the code under test as the binary would; it records its
//! observations in the struct, which all nodes share. Then see it fail: break the code, or plant a control.

mod actor_hosts;
mod cluster;
mod data;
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
mod work;
mod workflows_end;

// The worker from the workflow engine's own tests, which expects these names at the crate root.
#[cfg(test)]
#[path = "../../../blocks/workflow/src/tests/fake_worker.rs"]
mod fake_worker;
use outrigger_workflow::{TurnRequest, WORKER_CONCURRENCY, Work, Workflows};

// A run spends much of its time in the allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

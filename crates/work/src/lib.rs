//! # Work: what every block does in the background
//!
//! Jobs, workflows, delayed events, the outbox and input bindings all wait for a time, have one process do the work, and
//! call an app. The parts that they share exist here once.
//!
//! | file | what |
//! |---|---|
//! | `slots.rs` | [`Slots`]: gives each slot of a group to one task of one process, with the fence for its commits |
//! | `claims.rs` | how running work outlasts the ownership of its slot, and when another process takes it over |
//! | `standby.rs` | when a process that a rollout holds back takes part in a group |
//! | `timers.rs` | [`Timers`]: waits for the rows of a table that is ordered by due time |
//! | `scan.rs` | [`Scan`]: reads a range of a table, within a limit of rows and bytes |
//! | `caller.rs` | [`Caller`]: calls the app under a policy, and tells an app that is unavailable from one that fails |
//! | `drain.rs` | [`Drain`]: gives tasks a grace period at a stop |
//! | `tracker.rs` | [`Tracker`]: lists what is under way in this process, so that it can be reported |
//! | `streak.rs` | [`Streak`]: remembers a failure that keeps recurring, so that it can be reported |
//! | `once.rs` | [`once`]: reserves an id, and keeps the result of its work for a while |
//! | `idempotency.rs` | [`idempotency`]: handles the first request with a key, and gives its response to the others |
//! | `planted.rs` | bugs that tests switch on, to show that they find them |
//!
//! **Waiting costs nothing.** What waits for a time or a retry is a row in the store. It holds no task, permit or memory.
#![forbid(unsafe_code)]

mod caller;
mod claims;
mod drain;
pub mod idempotency;
pub mod once;
pub mod pins;
pub mod planted;
mod rewrite;
mod scan;
mod slots;
mod standby;
mod streak;
#[cfg(test)]
mod tests;
mod timers;
mod tracker;

pub use caller::{Caller, NoAnswer, Unavailable, Unavailable as Away};
pub use drain::Drain;
pub use outrigger_resilience::{LoopBackoff, Pauses};
pub use rewrite::{AHEAD_MAX, rewrite, rewrite_range};
pub use scan::{Limit, Row, Scan};
pub use slots::{LEASE, Slot, Slots};
pub use streak::Streak;
pub use timers::{TimeUnit, Timers};
pub use tracker::{Tracked, Tracker};

use outrigger_kernel::World;
use std::{fmt::Display, time::Duration};

/// The pause before an operation is repeated after a store error.
pub const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Repeats `operation` until it succeeds. The first error is logged, with `what` as the name of the work.
pub async fn until_done<T, E: Display, F: Future<Output = Result<T, E>>>(
    world: &dyn World,
    what: &str,
    mut operation: impl FnMut() -> F,
) -> T {
    let mut is_logged = false;
    loop {
        match operation().await {
            Ok(done) => return done,
            Err(_) if is_logged => {}
            Err(error) => tracing::warn!(what, %error, "the store failed; retrying"),
        }
        is_logged = true;
        world.sleep(RETRY_DELAY).await;
    }
}

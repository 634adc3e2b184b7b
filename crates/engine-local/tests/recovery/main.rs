//! # Crash recovery tests: the real engine on a simulated disk
//!
//! ```text
//!   script   the clients' actions, random or fixed: commits of every kind, time, checkpoints, restarts
//!   run      plays a script on an engine without threads and records each result with its disk step
//!   history  the results: the states of the store, commit by commit, as the reference model has them
//!   checker  opens an image that a crash left and checks it against the history
//! ```
//!
//! | test | what happens to the disk |
//! |---|---|
//! | `crashes` | the power is cut, or the process killed, after every single step of a recorded script, in many ways
//! each |
//! | `seeds` | the same at some steps of many random scripts |
//! | `threads` | the same under an engine with its threads and many clients at once, whatever order they came to |
//! | `faults` | each write, sync, read and name operation fails in turn; syncs lie; the disk is full |
//! | `flips` | one bit of one byte is flipped, for every byte of a small store |
//! | `planted` | nothing; the engine has a bug on purpose, and the tests above must find it |
//!
//! An unoptimised build tries a part of it, so that it can run with every change; `cargo xtask test` runs all of it
//! optimised.
//!
//! The claim: the recovered store is in a state that it really had, with every acknowledged commit in it, or it refuses
//! to open and says why.
#![expect(clippy::unwrap_used, reason = "a test")]

mod checker;
mod crashes;
mod faults;
mod flips;
mod history;
#[cfg(feature = "planted")]
mod planted;
mod random;
mod run;
mod script;
mod seeds;
mod threads;

/// The step between two tested cases: 1, which skips none, in an optimised build.
const fn stride(unoptimised: usize) -> usize {
    if cfg!(debug_assertions) { unoptimised } else { 1 }
}

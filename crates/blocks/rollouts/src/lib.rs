//! # Rollouts: the work of an app moves to a new version in steps, and back if it does worse
//!
//! ```text
//!   waiting --> stepping --> baking <--> checking        any of these --> rolled back
//!                              '--> done
//! ```
//!
//! A rollout is one stored record. Every runtime follows it, and divides its calls by the *split* that it gives. Each instance of the
//! app stores a *report* of its own outcomes, and any of them advances the record by a conditional commit. There is no controller.
//!
//! The rule: each kind of work has its own sequential test. The new version is rolled back when one test shows that it does worse than
//! the old version at the same time. It wins when every kind that keeps coming has had enough outcomes and no test is inconclusive. An
//! inconclusive one from a time in which it had all the work leads to a check, in which both versions work again.
//!
//! | file | what |
//! |---|---|
//! | `counts.rs`, `seen.rs` | outcomes by kind; the reports of a round, and readiness |
//! | `comparison.rs`, `trial.rs` | the test; what it says about one kind |
//! | `progress.rs`, `phases.rs` | what a rollout does next; its record after that. All of these are pure |
//! | `store.rs`, `follow.rs`, `tally.rs` | the commits; what each runtime does in the background; what an instance counts |
//! | `workflow_check.rs` | the replay of the open workflows on the new version, before they move to it |
#![forbid(unsafe_code)]

pub mod api;
mod block;
mod command;
mod comparison;
mod counts;
mod follow;
mod phases;
mod progress;
mod seen;
mod store;
mod tables;
mod tally;
#[cfg(test)]
mod tests;
mod trial;
mod workflow_check;

pub use block::RolloutsBlock;

//! # Rollouts: the calls and events of an app move to a new version in steps, and back if it does worse
//!
//! ```text
//!   waiting --> stepping --> baking <--> checking        any of these --> rolled back
//!                              '--> done
//! ```
//!
//! A rollout is one stored record. Every runtime follows it, and divides its calls by the *split* that it gives. Each instance of the
//! app stores a *report* of its own outcomes, and any of them advances the record by a conditional commit. There is no controller.
//!
//! The invariant: a version is rolled back for its outcomes only if they are worse than those of the other version at the same time.
//!
//! | file | what |
//! |---|---|
//! | `progress.rs`, `counts.rs` | when a rollout goes on or back; what is compared. Both are pure |
//! | `store.rs`, `follow.rs`, `tally.rs` | the commits; what each runtime does in the background; what an instance counts |
#![forbid(unsafe_code)]

pub mod api;
mod block;
mod command;
mod counts;
mod follow;
mod progress;
mod store;
mod tables;
mod tally;
#[cfg(test)]
mod tests;

pub use block::RolloutsBlock;

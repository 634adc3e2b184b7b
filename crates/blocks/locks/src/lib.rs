//! # Locks: locks, sessions, barriers and groups for apps
//!
//! The API of the mechanisms in `outrigger_coordination`, which the runtime also uses for itself, and the text form of
//! fences, with which other blocks make a write depend on a lock.
#![forbid(unsafe_code)]

pub mod api;
mod block;
mod command;
mod metrics;

pub use block::LocksBlock;

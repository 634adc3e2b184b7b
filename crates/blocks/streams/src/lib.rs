//! # Event streams: the history of one thing, as the source of its state
//!
//! A stream is an index into a topic that is kept for ever. One commit checks that the stream is unchanged, publishes the new
//! events with the stream's name as their key, and indexes them by version. So a *projection* is an ordinary subscription.
//!
//! Invariants:
//!
//! - The versions of a stream count from 1, without gaps, in the order of its events in the topic.
//! - Of two appends at one version, at most one is committed. An id is in a stream at most once.
//! - A deleted stream ends with an event that says so, and is never used again.
//!
//! | file | what |
//! |---|---|
//! | `append.rs`, `delete.rs` | changing a stream |
//! | `read.rs`, `snapshot.rs` | reading it: all, from a snapshot on, or as it was |
//! | `api/`, `command.rs` | the routes and commands, also for projections |
#![forbid(unsafe_code)]

pub mod api;
mod append;
mod block;
mod command;
mod delete;
mod forget;
mod read;
mod snapshot;
mod stream;
mod tables;

pub use append::DELETED;
pub use append::{Append, Appended, NewEvent, Prepared};
pub use block::StreamsBlock;
pub use read::{History, Wanted};
pub use stream::{Stream, StreamError};
pub use tables::{Head, Snapshot};

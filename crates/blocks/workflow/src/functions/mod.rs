//! Durable functions: the workflows of Outrigger's own client libraries. Pure.
//!
//! Their workers speak JSON over HTTP, and have the same histories as those of the SDKs. They differ in three ways:
//!
//! - A worker keeps a function suspended between its turns, and gets only what it has not seen. See [`crate::workers`].
//! - A worker compares each stored step with what the code asks for, so the runtime needs no [replay check](crate::turn::ReplayCheck).
//! - Updates, their replies and cancellations are events with reserved names.
//!
//! | file | what |
//! |---|---|
//! | `messages.rs` | the messages of the protocol |
//! | `reserved.rs` | the events with reserved names |
//! | `turns.rs` | a history as a worker gets it |
//! | `actions.rs` | a worker's result as the actions of a turn |

mod actions;
pub mod messages;
pub(crate) mod reserved;
mod turns;

pub(crate) use turns::{history_of, turn_of};

//! # Actors: objects of an app that exist on demand, and take one call at a time
//!
//! ```text
//!   call --> the owner of the id's slot --> the actor's queue --> turn --> App
//!                 reminders, timers ------------^                  '-- writes, only while the actor is owned here
//! ```
//!
//! | file | what |
//! |---|---|
//! | `ports.rs` | [`App`] and [`Peers`], and the messages that they carry |
//! | `tables.rs` | the stored tables and records |
//! | `actors.rs`, `shared.rs`, `stay.rs` | [`Actors`], and what its types share |
//! | `routing.rs`, `placement.rs` | finding the owner of an actor, and trying again while it moves |
//! | `hosting.rs` | [`Actors::host`]: joining the groups of the app's types; deactivating idle actors |
//! | `tenure.rs`, `handover.rs` | owning a slot, and handing it over |
//! | `table.rs` | the actors of a type in this process |
//! | `turn.rs` | turns, activation and deactivation |
//! | `write.rs` | [`Actors::write`]: the condition of an actor's writes |
//! | `api/fence.rs` | why a replaced host cannot save an actor's state |
//! | `reminders.rs`, `timers.rs` | calls at set times: stored, and in memory |
//!
//! **A replaced instance cannot write.** Apps cache state, and their writes do not say which turn they belong to. So a fence
//! is not enough, and four rules hold besides:
//!
//! 1. A turn ends when the app answers, not when its caller leaves.
//! 2. An actor is deactivated before a turn under another ownership, and after a failed write.
//! 3. An actor that the app may have lost is called before it is deactivated, since some SDKs crash otherwise.
//! 4. Activations are stored, so that rule 2 holds for a runtime that restarts beside its app.

#![forbid(unsafe_code)]

mod actors;
pub mod api;
mod block;
mod command;
mod handover;
mod hosting;
mod metrics;
mod ownership;
mod placement;
mod ports;
mod reminders;
mod routing;
mod shared;
mod stay;
mod table;
mod tables;
mod tenure;
#[cfg(test)]
mod tests;
mod timers;
mod turn;
mod write;

pub use actors::Actors;
pub use block::ActorsBlock;
pub use ports::{
    ActorError, App, Call, Cause, Header, Message, Peers, Reply, Request, Response, Timer,
};
pub use reminders::{Reminder, ReminderPage, Setting};
pub use stay::TypeSettings;
pub use tenure::Ownership;

//! The relay: publishes the events that a commit has stored for later.
//!
//! | what | where it waits | who brings it here |
//! |---|---|---|
//! | the outbox of an embedded state store | a topic of its own | `outbox/` |
//! | a delayed event or a paced redrive, for another system's broker | a table, by key | `outgoing.rs` |
//! | the outbox of an external state store | that store | `state`, its `outbox_publisher` |
//! | the announcement of a workflow | a table | `sagas`, its `announcer` |
//!
//! Each of those reads its own records, and deletes the ones that the relay is done with. All the rest is decided here (`round.rs`): events keep the
//! order of their key (`batches.rs`), wait while the broker is down, and become dead letters if it keeps refusing them (`refusals.rs`).
//! An event that keeps failing while the broker takes others counts as refused, whatever the error (`stalls.rs`).
//! After a start, events may first have to wait for their subscribers (`gate.rs`).
//! An event whose topic is in the store where it waits needs no relay: one commit moves it there.
//! The outbox table of a PostgreSQL binding is the user's own: it is an input binding, whose refused rows stay there to be edited.

mod batches;
mod copies;
mod gate;
mod outgoing;
mod refusals;
mod round;
mod stalls;

pub use batches::forward;
pub(crate) use copies::{Copies, publish_fitting};
pub(crate) use gate::Gate;
pub(crate) use outgoing::Outgoing;
pub(crate) use refusals::{REFUSED, REFUSED_TOPIC};
pub(crate) use round::{Results, publish_round};
pub(crate) use stalls::Stalls;

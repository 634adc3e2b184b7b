//! Groups with consumers in several processes: one process dispatches, the others subscribe there.
//!
//! ```text
//!   process A: claim -> dispatcher -> A's consumer
//!                          \--> host.rs --- connection --- join.rs -> B's consumer
//!   process B: no claim, subscribes at A
//! ```
//!
//! The process that holds the group's claim distributes the messages, so each goes to one consumer and the store sees
//! no more writes than with one process. A connection is one subscription: when it breaks, the other process reads the
//! claim again, and unless it soon returns, the dispatcher requeues its messages without counting the attempt. If the holder is
//! gone, that process writes its own claim and dispatches. A process that stays silent counts as gone, at both ends;
//! but it keeps its claim as long as it answers through the store (`challenge.rs`).
//!
//! A subscription moves from one dispatcher to the next (`membership.rs`). Its deliveries go on meanwhile (`unsettled.rs`), and
//! the next dispatcher adopts them (`dispatch/adoption.rs`).
//!
//! Which process is gone is for [`Peers`](crate::Peers) to find out. A mistake there costs a second delivery and no more: two
//! dispatchers cannot both commit (`groups/claim.rs`).

mod challenge;
mod holder;
mod host;
mod join;
mod membership;
#[cfg(test)]
mod tests;
mod unsettled;
mod wire;

pub(crate) use host::serve;
pub(crate) use membership::subscribe;

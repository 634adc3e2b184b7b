//! Logical clocks: the order of events across machines whose wall clocks differ.
//!
//! | clock | provides | size |
//! |---|---|---|
//! | [`Lamport`] | an order that never contradicts cause and effect | one number |
//! | [`VersionVector`] | whether one event happened before another, or they are concurrent | one number per replica |
//! | [`Siblings`] | which of several written values are not yet overwritten | one number per replica, and the values |
//! | [`HybridClock`] | an order as above that also reads as the time of day | one number |
//! | [`SharedClock`] | a hybrid clock for all threads of a process; stamps records, events and calls | one number |
//!
//! ```
//! use outrigger_kernel::{Wall, logical::{Causality, HybridClock, VersionVector}};
//! use std::time::Duration;
//!
//! let mut paris = HybridClock::new();
//! let mut tokyo = HybridClock::new();
//! let sent = paris.tick(Wall(5_000));
//! // Tokyo's clock is 40 ms slow, but its next stamp is still later than the received stamp.
//! let received = tokyo.observe(sent, Wall(4_960), Duration::from_millis(500)).unwrap();
//! assert!(received > sent);
//!
//! let mut left = VersionVector::new();
//! let mut right = VersionVector::new();
//! left.advance("a");
//! right.advance("b");
//! assert_eq!(left.compare(&right), Causality::Concurrent);
//! right.merge(&left);
//! assert_eq!(left.compare(&right), Causality::Before);
//! ```
//!
//! The invariant of all of them: if one event can have influenced another, its stamp is the smaller one. The converse
//! holds for vectors alone; two hybrid or Lamport stamps are ordered even where nothing connects their events.
//!
//! Vectors have one entry per replica. Replicas are few and their names are never reused: a replica that has lost its
//! state must return under a new name, or its new events would be mistaken for old ones.

mod hybrid;
mod lamport;
mod shared;
mod siblings;
#[cfg(test)]
mod tests;
mod vector;

pub use crate::stamping::{observe, stamp};
pub use hybrid::{HybridClock, HybridStamp, TooFarAhead};
pub use lamport::{Lamport, LamportStamp};
pub use shared::{SKEW_ALLOWED, SharedClock};
pub use siblings::Siblings;
pub use vector::{Causality, Dot, VersionVector};

#[expect(deprecated, reason = "released programs use them")]
pub use crate::deprecated::hear;

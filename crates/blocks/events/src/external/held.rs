//! What the subscriptions to an external broker have read and not settled. Only their process knows that, so it is listed for the
//! report of problems.

use crate::{connector::Reader, delivery::Subscriber};
use outrigger_kernel::Wall;
use outrigger_work::Streak;
use std::{
    fmt,
    sync::{Arc, Weak},
};

/// A message that a subscription holds.
pub(crate) struct Held {
    pub(crate) subscriber: Arc<Subscriber>,
    pub(crate) id: Arc<str>,
    /// Since when it has been due, or when it first failed.
    pub(crate) since: Wall,
    pub(crate) state: HeldState,
}

pub(crate) enum HeldState {
    /// It stands for a delivery in flight, and has not failed.
    InFlight,
    /// It has failed this often, the last time for this reason.
    Failed(u32, String),
    /// Its dead letter could not be published, for this reason.
    DeadLetterFailed(String),
    /// It stands for the messages that cannot be read.
    Unread(Streak),
    /// It stands for the messages that this reader may be waiting for.
    Reading(Weak<dyn Reader>),
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Held({})", self.id)
    }
}

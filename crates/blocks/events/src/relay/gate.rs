//! The gate that holds back stored events after a broker is loaded, until their subscribers exist.
//!
//! RabbitMQ and most other brokers keep nothing for a group that has not subscribed yet. An app chooses when it publishes, but a
//! starting runtime would publish all overdue events at once. `api/subscriber_wait.rs` opens the gate.
//!
//! It is closed only if the component asks for a delay, or if the app's groups are temporary, so that a restart ends them. An app says
//! what it subscribes to only once it listens, and a job that only publishes may never do so. So the store records whether the app
//! has ever had a temporary group, and only such an app is waited for. The record outlasts a version without subscriptions, since a
//! rollback would lose events without it. That version waits only until it listens.

use std::{
    sync::{Once, atomic::AtomicBool},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// The gate of one external broker. Each token is cancelled when its stage is reached, so a gate never closes again.
pub(crate) struct Gate {
    /// The fixed time that the component gives to subscribers which this runtime cannot see.
    pub(crate) delay: Duration,
    /// Starts the task that opens the gate.
    pub(crate) start: Once,
    /// Starts the task that records a subscription of the app.
    pub(crate) record: Once,
    pub(crate) delay_over: CancellationToken,
    /// The subscriptions that deliver to the app's port are open, or refused for good.
    pub(crate) app_subscribed: CancellationToken,
    pub(crate) is_subscribed_elsewhere: AtomicBool,
    pub(crate) opened: CancellationToken,
}

impl Gate {
    pub(crate) fn closed(delay: Duration) -> Self {
        Self {
            delay,
            start: Once::new(),
            record: Once::new(),
            delay_over: CancellationToken::new(),
            app_subscribed: CancellationToken::new(),
            is_subscribed_elsewhere: AtomicBool::new(false),
            opened: CancellationToken::new(),
        }
    }

    pub(crate) fn open() -> Self {
        let gate = Self::closed(Duration::ZERO);
        gate.opened.cancel();
        gate
    }
}

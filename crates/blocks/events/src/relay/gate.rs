//! The gate that holds back stored events after a broker is loaded, until their subscribers exist.
//!
//! RabbitMQ and most other brokers keep nothing for a group that has not subscribed yet. An app chooses when it publishes, but a
//! starting runtime would publish all overdue events at once. `api/subscriber_wait.rs` opens the gate.

use crate::AnyBroker;
use std::{sync::Once, time::Duration};
use tokio_util::sync::CancellationToken;

/// The gate of one external broker. Each token is cancelled when its stage is reached, so a gate never closes again.
pub(crate) struct Gate {
    /// The fixed time that the component gives to subscribers which this runtime cannot see.
    pub(crate) delay: Duration,
    /// Starts the task that opens the gate.
    pub(crate) start: Once,
    pub(crate) delay_over: CancellationToken,
    /// The app has begun to store an outbox event.
    pub(crate) outbox_used: CancellationToken,
    /// The subscriptions that deliver to the app's port are open, or refused for good.
    pub(crate) app_subscribed: CancellationToken,
    pub(crate) opened: CancellationToken,
}

impl Gate {
    pub(crate) fn closed(delay: Duration) -> Self {
        Self {
            delay,
            start: Once::new(),
            delay_over: CancellationToken::new(),
            outbox_used: CancellationToken::new(),
            app_subscribed: CancellationToken::new(),
            opened: CancellationToken::new(),
        }
    }

    pub(crate) fn open() -> Self {
        let gate = Self::closed(Duration::ZERO);
        gate.opened.cancel();
        gate
    }
}

impl AnyBroker {
    pub(crate) fn gate(&self) -> Option<&Gate> {
        let Self::External(external) = self else { return None };
        Some(&external.gate)
    }

    /// Whether stored events must still wait, because the broker would not keep them for subscribers that are starting.
    #[must_use]
    pub fn awaits_subscribers(&self) -> bool {
        self.gate().is_some_and(|gate| !gate.opened.is_cancelled())
    }

    /// Whether the time that the component sets with `waitForSubscribers` is still running.
    #[must_use]
    pub fn is_in_subscriber_delay(&self) -> bool {
        self.gate().is_some_and(|gate| !gate.delay.is_zero() && !gate.delay_over.is_cancelled())
    }

    /// See [`crate::ExternalBroker::has_temporary_groups`].
    #[must_use]
    pub fn has_temporary_groups(&self) -> bool {
        matches!(self, Self::External(external) if external.broker.has_temporary_groups())
    }

    /// Waits until it no longer [awaits subscribers](Self::awaits_subscribers).
    pub async fn until_subscribed(&self) {
        if let Some(gate) = self.gate() {
            gate.opened.cancelled().await;
        }
    }
}

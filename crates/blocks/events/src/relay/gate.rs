//! The gate that holds back stored events after a broker is loaded, until their subscribers exist.
//!
//! RabbitMQ and most other brokers keep nothing for a group that has not subscribed yet. An app chooses when it publishes, but a
//! starting runtime would publish all overdue events at once. `api/subscriber_wait.rs` opens the gate.
//!
//! It is closed only if the component asks for a delay, or if the app's groups are temporary, so that a restart ends them. An app says
//! what it subscribes to only once it listens, and a job that only publishes may never do so. So the store records whether the app
//! has ever had a temporary group, and only such an app is waited for. The record outlasts a version without subscriptions, since a
//! rollback would lose events without it. That version waits only until it listens.

use crate::{AnyBroker, tables::SUBSCRIBED};
use bytes::Bytes;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Direction, Level, Space, StoreFault, Write};
use outrigger_work::until_done;
use std::{
    sync::{
        Once,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

const WHAT: &str = "record of subscriptions";

/// The gate of one external broker. Each token is cancelled when its stage is reached, so a gate never closes again.
pub(crate) struct Gate {
    /// The fixed time that the component gives to subscribers which this runtime cannot see.
    pub(crate) delay: Duration,
    /// Starts the task that opens the gate.
    pub(crate) start: Once,
    /// Starts the task that records a subscription of the app.
    record: Once,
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

    /// Whether another instance of the app is known to keep the temporary groups that this one awaits.
    #[must_use]
    pub fn is_subscribed_elsewhere(&self) -> bool {
        self.gate().is_some_and(|gate| gate.is_subscribed_elsewhere.load(Ordering::Relaxed))
    }

    pub(crate) fn has_temporary_groups(&self) -> bool {
        matches!(self, Self::External(external) if external.broker.has_temporary_groups())
    }

    /// Waits until it no longer [awaits subscribers](Self::awaits_subscribers).
    pub async fn until_subscribed(&self) {
        if let Some(gate) = self.gate() {
            gate.opened.cancelled().await;
        }
    }

    /// Records in the background that the app has a temporary group for `topic`. One topic is enough.
    pub(crate) fn record_subscription(&self, topic: &str) {
        if !self.has_temporary_groups() {
            return;
        }
        let Some((gate, outgoing)) = self.gate().zip(self.outgoing()) else { return };
        gate.record.call_once(|| {
            let is_recorded = self.has_recorded_subscription();
            let space = outgoing.delayed.space.clone();
            let key = SUBSCRIBED.key(&(outgoing.delayed.name.clone(), topic.to_owned()));
            let put = Write::Put { key, value: Bytes::new(), expires_at: None };
            let recording = async move {
                if !is_recorded.await {
                    until_done(&**space.world(), WHAT, || space.write(vec![put.clone()])).await;
                }
            };
            drop(outgoing.delayed.space.world().spawn(WHAT, Box::pin(recording)));
        });
    }

    /// Whether the app has subscribed here before. The future waits for the store, and does not keep the broker alive.
    pub(crate) fn has_recorded_subscription(&self) -> BoxFuture<'static, bool> {
        let place = self.outgoing().map(|it| (it.delayed.space.clone(), it.delayed.name.clone()));
        Box::pin(async move {
            let Some((space, broker)) = place else { return false };
            until_done(&**space.world(), WHAT, || has_record(&space, &broker)).await
        })
    }
}

async fn has_record(space: &Space, broker: &str) -> Result<bool, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let page =
        snapshot.scan(&SUBSCRIBED.range(&(broker.to_owned(),)), 1, Direction::Forward).await?;
    Ok(!page.entries.is_empty())
}

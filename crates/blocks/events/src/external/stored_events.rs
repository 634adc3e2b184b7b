//! Hands stored events to the [relay](crate::relay) of a broker, and says whether they still wait for subscribers.

use super::any::AnyBroker;
use crate::{
    message::NewMessage,
    relay::{Gate, Outgoing, Results, publish_round},
    tables::SUBSCRIBED,
};
use bytes::Bytes;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Direction, Level, Space, StoreFault, Write};
use outrigger_work::until_done;
use std::sync::atomic::Ordering;

const WHAT: &str = "record of subscriptions";

/// Where events wait for the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredIn {
    /// In the runtime's store, which also has the dead letters.
    Runtime,
    /// In another system. A refused event leaves that only for a durable store.
    OtherSystem,
}

impl AnyBroker {
    /// Publishes stored `messages`, and returns the result of each. A message without an error is published or a dead letter, and its
    /// record is to be deleted. The others are to be given again, before any later ones of their keys.
    pub fn relay<'a>(
        &'a self,
        topic: &'a str,
        messages: &'a [NewMessage],
        stored_in: StoredIn,
    ) -> BoxFuture<'a, Results> {
        let (world, stalls) = match self {
            Self::Embedded(broker) => (broker.space().world(), None),
            Self::External(external) => (&external.world, Some(&*external.stalls)),
        };
        let refusals = self.outgoing().map(|outgoing| &outgoing.refusals);
        let refusals =
            refusals.filter(|refusals| stored_in == StoredIn::Runtime || refusals.is_durable());
        let send = move |batch, due| self.publish_stored(topic, batch, due);
        Box::pin(publish_round(&**world, topic, messages, send, stalls, refusals))
    }

    pub(crate) fn outgoing(&self) -> Option<&Outgoing> {
        let Self::External(external) = self else { return None };
        Some(&external.stored.as_ref()?.outgoing)
    }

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
        let place = self
            .outgoing()
            .map(|outgoing| (outgoing.delayed.space.clone(), outgoing.delayed.name.clone()));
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

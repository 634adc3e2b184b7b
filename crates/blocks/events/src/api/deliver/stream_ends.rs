//! The two directions of a streaming subscription, as the gRPC method holds them.
//!
//! Only the direction of the verdicts ends the stream. An app may close it right after its last verdicts, and the sending side may
//! notice that before they have been read. Their events would then be delivered again.

use super::{
    delivery::Context, interruptions::Interruptions, listeners::Listeners,
    stream_channel::StreamChannel, subscription::Subscription,
};
use bytes::Bytes;
use futures_util::{FutureExt, Stream};
use std::{
    pin::{Pin, pin},
    sync::Arc,
    task::{self, Poll},
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// A stream's place among the listeners. Dropping it ends the stream.
#[derive(Debug)]
pub(super) struct Membership {
    listeners: Arc<Listeners>,
    number: u64,
    channel: Arc<StreamChannel>,
}

impl Membership {
    /// See [`Listeners::join`].
    pub(super) fn join(
        listeners: &Arc<Listeners>,
        subscription: Arc<Subscription>,
        context: Context,
        interruptions: Arc<Interruptions>,
        has_dead_letters: bool,
    ) -> Self {
        let (number, channel) =
            listeners.join(subscription, context, interruptions, has_dead_letters);
        Self { listeners: Arc::clone(listeners), number, channel }
    }

    /// The two directions of the stream.
    pub(super) fn into_stream(self) -> (Events, Verdicts) {
        let sender_gone = CancellationToken::new();
        let channel = Arc::clone(&self.channel);
        let events = Events { channel, _gone: sender_gone.clone().drop_guard() };
        (events, Verdicts { membership: self, sender_gone })
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        // First, so that the events which are released here do not come back to it.
        self.listeners.leave(self.number);
        self.channel.hang_up();
    }
}

/// The encoded `TopicEventRequest`s to send to the app. They end when the subscription does.
#[derive(Debug)]
pub(crate) struct Events {
    channel: Arc<StreamChannel>,
    _gone: DropGuard,
}

impl Stream for Events {
    type Item = Bytes;

    fn poll_next(self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Option<Bytes>> {
        self.channel.poll_next(context)
    }
}

/// Takes the app's verdicts. Dropping it ends the stream.
#[derive(Debug)]
pub(crate) struct Verdicts {
    membership: Membership,
    /// Cancelled when the [`Events`] are dropped.
    sender_gone: CancellationToken,
}

impl Verdicts {
    /// Settles the event `id` with a gRPC status. Returns false if no such event is pending, as after its timeout.
    pub(crate) fn settle(&self, id: &str, status: i32) -> bool {
        self.membership.channel.settle(id, status)
    }

    /// Runs `reading`, which settles events. Once the [`Events`] are dropped, it runs only as far as it can without waiting.
    pub(crate) async fn while_sending(&self, reading: impl Future<Output = ()>) {
        let mut reading = pin!(reading);
        if self.sender_gone.run_until_cancelled(&mut reading).await.is_none() {
            reading.now_or_never();
        }
    }
}

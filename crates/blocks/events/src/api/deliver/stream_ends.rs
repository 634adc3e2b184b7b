//! The two directions of a streaming subscription, as the gRPC method holds them.

use super::{
    delivery::Context, interruptions::Interruptions, listeners::Listeners,
    stream_channel::StreamChannel, subscription::Subscription,
};
use bytes::Bytes;
use futures_util::Stream;
use std::{
    pin::Pin,
    sync::Arc,
    task::{self, Poll},
};

/// A stream's place among the listeners. Each direction has a clone, and dropping either ends the stream.
#[derive(Clone, Debug)]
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
        (Events(self.clone()), Verdicts(self))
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
pub(crate) struct Events(Membership);

impl Stream for Events {
    type Item = Bytes;

    fn poll_next(self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Option<Bytes>> {
        self.0.channel.poll_next(context)
    }
}

/// Takes the app's verdicts.
#[derive(Debug)]
pub(crate) struct Verdicts(Membership);

impl Verdicts {
    /// Settles the event `id` with a gRPC status. Returns false if no such event is pending, as after its timeout.
    pub(crate) fn settle(&self, id: &str, status: i32) -> bool {
        self.0.channel.settle(id, status)
    }
}

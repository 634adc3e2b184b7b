//! [`Source`]: what the delivery machine needs from a broker.

use super::{
    consumers::ReadyMessages,
    fate::{History, Retry},
    subscriber::Subscriber,
};
use crate::{consumer::Delivery, dead_letter::Cause};
use outrigger_kernel::{Deadline, Wall};
use std::hash::Hash;

/// A message as its source keeps it.
pub(crate) trait SourceMessage {
    /// Tells it from the other messages of its source, at every attempt.
    type Id: Eq + Hash;

    fn id(&self) -> Self::Id;

    fn history(&self) -> History<'_>;

    /// The size with which it counts while it is in flight.
    fn bytes(&self) -> usize;
}

/// Where the messages of one consumer group come from. Each message that is taken comes back through `settle`, `put_back` or
/// `give_up`.
pub(crate) trait Source {
    type Message: SourceMessage;

    fn ready(&self) -> ReadyMessages;

    /// Takes the next message for the group. `previous` is the last one of the same batch, whose successors may join it.
    fn take(&mut self, previous: Option<&Self::Message>) -> Option<Self::Message>;

    /// Decodes `message` for a consumer.
    fn open(
        &mut self,
        message: &Self::Message,
        deadline: Deadline,
    ) -> Result<Delivery, Undeliverable>;

    /// Whether this time has certainly come.
    fn is_past(&self, time: Wall) -> bool;

    /// Records that `message` was handled.
    fn settle(&mut self, message: Self::Message);

    /// Requeues messages of one delivery, in their order. For those without a [`Retry`], the attempt does not count.
    fn put_back(&mut self, messages: Vec<(Self::Message, Option<Retry>)>);

    /// Makes `message` a dead letter of `subscriber`, or drops it if that has no dead-letter topic.
    fn give_up(
        &mut self,
        subscriber: &Subscriber,
        message: Self::Message,
        cause: Cause,
        reason: &str,
    );

    /// The number of the last verdict. A consumer has left once its last verdict is stored.
    fn verdict_count(&self) -> u64;

    /// Whether its topic holds event streams.
    fn holds_streams(&self) -> bool {
        false
    }
}

/// Why no consumer can be given a message.
pub(crate) struct Undeliverable {
    pub(crate) cause: Cause,
    pub(crate) reason: String,
}

//! What subscriptions and deliveries tell the task of their source.

use super::{Outcome, subscriber::Subscriber};
use crate::{error::SubscribeError, subscription::Left};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// A command to a dispatcher.
pub(crate) enum Command {
    /// Adds a consumer. Answered once the group is durably registered.
    Join { subscriber: Arc<Subscriber>, reply: oneshot::Sender<Result<(), SubscribeError>> },
    /// Pauses or resumes deliveries to a consumer.
    Pause { subscriber: Arc<Subscriber>, paused: bool },
    /// The in-flight limit of a consumer has changed.
    SetInFlightLimit { messages: u32 },
    /// Stops new deliveries to a consumer. Answered once it has none in flight and its verdicts are committed.
    Leave { subscriber: Arc<Subscriber>, reply: Option<oneshot::Sender<Left>> },
    /// Cancels a consumer's deliveries in flight.
    TakeBack { subscriber: Arc<Subscriber> },
    /// All consumers leave, or move on to the next dispatcher. `done` is dropped when the dispatcher has ended.
    Close { done: oneshot::Sender<()> },
    /// After `Close`: cancels the deliveries that the next dispatcher cannot adopt.
    TakeBackAll,
    /// This delivery has ended.
    Ended { delivery: u64, outcome: Outcome },
}

/// The sender of a dispatcher's commands. Senders never wait: the queue has no fixed capacity, but holds only one
/// command per delivery, which the consumers' credits limit, and a few per subscription.
pub(crate) type CommandSender = mpsc::UnboundedSender<Command>;

#[expect(clippy::disallowed_methods, reason = "bounded by what is sent, see `CommandSender`")]
pub(crate) fn commands() -> (CommandSender, mpsc::UnboundedReceiver<Command>) {
    mpsc::unbounded_channel()
}

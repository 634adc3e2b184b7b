//! The signals to the runners of instances, and the mailbox of each runner.

use super::activities::Report;
use crate::{
    error::WorkflowError,
    workers::{Class, Ticket},
};
use outrigger_proto::workflows::HistoryEvent;
use outrigger_work::idempotency::Receipt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

/// A signal to the runner of an instance.
pub(crate) enum Signal {
    /// The store has changes for the instance, or its owner has changed.
    Wake,
    /// The same from the task of a slot.
    Woken {
        /// Held until the runner has looked at the instance.
        pace: Option<OwnedSemaphorePermit>,
        /// Whether the workers have changed, so that a stalled instance is tried again.
        retries: bool,
    },
    /// The process that has claimed activities under this session is lost.
    SessionEnded { session: String, pace: Option<OwnedSemaphorePermit> },
    /// An activity has ended on its worker.
    Activity(Report),
    /// The instance's turn in a queue has come.
    Ticket(Ticket),
    /// The queue of this class stands still, so its activities are to be offered to the other processes.
    Offer(Class),
    /// Start the instance.
    Start(StartRequest),
}

/// Whether a start replaces an instance that has its id and has ended. A workflow with `reuseIds: false` is never replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reuse {
    /// It does, unless that is a durable function. A signal-with-start replaces those too.
    #[default]
    Unspecified,
    /// It does.
    Yes,
    /// The start is refused.
    No,
}

/// A client's request to start an instance.
pub(crate) struct StartRequest {
    pub(crate) event: HistoryEvent,
    /// The event of a signal-with-start.
    pub(crate) raised: Option<Box<HistoryEvent>>,
    pub(crate) reuse: Reuse,
    /// The request's idempotency key, which the first commit stores.
    pub(crate) receipt: Option<Receipt>,
    pub(crate) response: oneshot::Sender<Result<(), WorkflowError>>,
}

impl StartRequest {
    pub(crate) fn answer(self, response: Result<(), WorkflowError>) {
        // The client may have disconnected.
        drop(self.response.send(response));
    }
}

/// The end from which a runner takes its signals.
pub(crate) type Mailbox = mpsc::UnboundedReceiver<Box<Signal>>;

/// The mailboxes of the runners that exist, by instance id.
#[derive(Default)]
pub(crate) struct Mailboxes(Mutex<BTreeMap<String, mpsc::UnboundedSender<Box<Signal>>>>);

impl Mailboxes {
    /// Sends a signal to the instance's runner. If there is none, returns the mailbox for the one that must be started.
    pub(super) fn send(&self, instance: &str, signal: Signal) -> Option<Mailbox> {
        let mut runners = self.0.lock();
        let mut signal = Box::new(signal);
        if let Some(runner) = runners.get(instance) {
            match runner.send(signal) {
                Ok(()) => return None,
                // A runner that panicked is replaced.
                Err(refused) => signal = refused.0,
            }
        }

        let (sender, mailbox) = channel();
        // Cannot fail: the receiver is still in scope.
        drop(sender.send(signal));
        runners.insert(instance.to_owned(), sender);
        Some(mailbox)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Unregisters the instance's runner unless signals are queued for it. Returns whether the runner must exit.
    pub(crate) fn retire(&self, instance: &str, signals: &Mailbox) -> bool {
        let mut runners = self.0.lock();
        signals.is_empty() && runners.remove(instance).is_some()
    }

    /// Wakes the runners of the instances for whose ids `is_in` holds.
    pub(crate) fn wake(&self, is_in: impl Fn(&str) -> bool) {
        for (_, runner) in self.0.lock().iter().filter(|(id, _)| is_in(id)) {
            // Fails only if the runner has exited.
            drop(runner.send(Box::new(Signal::Wake)));
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "it holds one signal for each activity, ticket and request in flight"
)]
fn channel() -> (mpsc::UnboundedSender<Box<Signal>>, Mailbox) {
    mpsc::unbounded_channel()
}

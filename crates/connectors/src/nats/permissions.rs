//! Permission violations, matched to the requests that caused them.
//!
//! NATS does not reply to a request that the user may not make. It reports the subject on the connection, so a request
//! watches these reports while it waits, instead of running into its timeout.

use async_nats::{Event, ServerError};
use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::broadcast::{self, error::RecvError};

/// Violations that a waiting request may fall behind by.
const BACKLOG: usize = 64;

/// An operation that the server has denied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error(
        "NATS does not let this user publish to {0}: allow that subject in the user's permissions"
    )]
    Publish(String),
    #[error(
        "NATS does not let this user subscribe to _INBOX.>, where replies arrive: allow that subject in the user's permissions"
    )]
    Inbox,
}

impl Violation {
    fn parse(error: &str) -> Option<Self> {
        let (_, rest) = error.split_once("Permissions Violation for ")?;
        let (action, rest) = rest.split_once(" to \"")?;
        let (subject, _) = rest.split_once('"')?;
        match action {
            "Publish" => Some(Self::Publish(subject.to_owned())),
            // The wildcard subscription that the replies to all requests share.
            "Subscription" if subject.starts_with("_INBOX.") && subject.ends_with(".*") => {
                Some(Self::Inbox)
            }
            _ => None,
        }
    }
}

/// The violations of one connection. Clones share them.
#[derive(Clone)]
pub(super) struct Permissions {
    violations: broadcast::Sender<Violation>,
    /// The server reports this once for each connection.
    inbox_denied: Arc<AtomicBool>,
}

impl Permissions {
    pub(super) fn new() -> Self {
        Self { violations: broadcast::Sender::new(BACKLOG), inbox_denied: Arc::default() }
    }

    /// Records a connection event.
    pub(super) fn observe(&self, event: &Event) {
        match event {
            Event::Disconnected => self.inbox_denied.store(false, Ordering::SeqCst),
            Event::ServerError(ServerError::Other(error)) => {
                if let Some(violation) = Violation::parse(error) {
                    self.inbox_denied.fetch_or(violation == Violation::Inbox, Ordering::SeqCst);
                    // Fails if no request is waiting.
                    drop(self.violations.send(violation));
                }
            }
            _ => {}
        }
    }

    /// Whether no reply can arrive on this connection.
    pub(super) fn is_inbox_denied(&self) -> bool {
        self.inbox_denied.load(Ordering::SeqCst)
    }

    /// Runs `request` until it ends, or the server denies its reply or a subject that it `publishes_to`.
    pub(super) async fn guard<T>(
        &self,
        publishes_to: impl Fn(&str) -> bool,
        request: impl Future<Output = T>,
    ) -> Result<T, Violation> {
        let mut violations = self.violations.subscribe();
        if self.is_inbox_denied() {
            return Err(Violation::Inbox);
        }

        let denied = async {
            loop {
                match violations.recv().await {
                    Ok(Violation::Publish(subject)) if !publishes_to(&subject) => {}
                    Ok(violation) => return violation,
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return pending().await,
                }
            }
        };
        tokio::select! {
            biased;
            outcome = request => Ok(outcome),
            violation = denied => Err(violation),
        }
    }
}

/// Whether `subject` is one of JetStream's API or acknowledgements for the consumer `name`.
pub(super) fn concerns_consumer(subject: &str, name: &str) -> bool {
    let is_api = subject.starts_with("$JS.") || subject.contains(".CONSUMER.");
    is_api && subject.split('.').any(|token| token == name)
}

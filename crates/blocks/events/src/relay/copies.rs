//! Publishes a dead letter to an external broker, and keeps a copy of it in an embedded topic.
//!
//! Such systems cannot search a topic or delete from it. The copies are what an operator lists, redrives and discards.

use crate::{
    broker::Broker,
    connector::ExternalBroker,
    dead_letter::{CAUSE, NAMESPACE, Notes},
    envelope::{self, Envelope},
    error::PublishError,
    log_scope,
    message::NewMessage,
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Space, accepted::continuing};
use outrigger_work::RETRY_DELAY;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::{Semaphore, oneshot};

/// The most bytes of copies that wait for the store, and what each counts for beside its payload.
const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;
const OVERHEAD_BYTES: usize = 2 * 1024;
/// How long a dead letter holds its message back until its copy is stored.
const HOLD_BACK_MAX: Duration = Duration::from_secs(1);
const STORED_WITHIN: Duration = Duration::from_secs(60);

/// The copies of the dead letters of one external broker.
#[derive(Clone)]
pub(crate) struct Copies {
    pub(crate) broker: Arc<Broker>,
    /// A permit for each byte that may wait.
    room: Arc<Semaphore>,
}

impl Copies {
    pub(crate) fn new(broker: Arc<Broker>) -> Self {
        Self { broker, room: Arc::new(Semaphore::new(WAITING_BYTES_MAX)) }
    }

    pub(crate) fn space(&self) -> &Space {
        self.broker.space()
    }

    /// Stores `letter`, and waits until it is durable.
    pub(crate) async fn store(
        &self,
        topic: &str,
        mut letter: NewMessage,
    ) -> Result<(), PublishError> {
        // Most systems do not carry the content type.
        if Envelope::parse(&letter.data).is_ok_and(|event| event.raw("specversion").is_some()) {
            letter.content_type = envelope::CONTENT_TYPE.to_owned();
        }
        let namespace = self.broker.settings().copies_of.clone();
        letter.metadata.extend(namespace.map(|namespace| (NAMESPACE.to_owned(), namespace)));
        let due = Deadline::after(&**self.space().world(), STORED_WITHIN);
        continuing(self.broker.publish(topic, vec![letter], due)).await.map(drop)
    }

    /// Keeps a copy of `letter`. While the store is unreachable, the copy waits in memory and the caller goes on. The other
    /// system has the original, so a failure loses nothing.
    pub(crate) async fn keep(&self, topic: &str, letter: NewMessage) {
        const NOT_KEPT: &str = "a dead letter was published, but cannot be listed or redriven";
        let bytes = u32::try_from(letter.data.len() + OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(bytes) else {
            tracing::warn!(target: log_scope::EXTERNAL_DEAD_LETTERS, topic, error = "too many wait for the store", "{NOT_KEPT}");
            return;
        };

        let copies = self.clone();
        let topic = topic.to_owned();
        let (done, ended) = oneshot::channel::<()>();
        let storing = async move {
            let space = copies.space();
            // The publish is not repeated: after an unknown outcome, that could list the letter twice.
            while space.is_unavailable() || space.ping().await.is_err() {
                space.world().sleep(RETRY_DELAY).await;
            }
            if let Err(error) = copies.store(&topic, letter).await {
                tracing::warn!(target: log_scope::EXTERNAL_DEAD_LETTERS, topic, %error, "{NOT_KEPT}");
            }
            drop((room, done));
        };

        let space = self.broker.space();
        drop(space.world().spawn("copy of a dead letter", Box::pin(storing)));
        drop(space.unless_unavailable(HOLD_BACK_MAX, ended).await);
    }
}

/// Publishes a dead letter. The notes may make it larger than the broker allows, so after a refusal it is sent with the
/// cause as its only note, and then without any metadata.
pub(crate) async fn publish_fitting(
    broker: &dyn ExternalBroker,
    topic: &str,
    letter: &NewMessage,
    due: Deadline,
) -> Result<(), PublishError> {
    let refusal = match broker.publish(topic, vec![letter.clone()], due).await {
        Err(error) if error.is_refusal() => error,
        result => return result,
    };
    let mut short = letter.metadata.clone();
    let cause = Notes::take(&mut short).map(|notes| (CAUSE.to_owned(), notes.cause));
    short.extend(cause);
    for (metadata, left_out) in [(short, "its notes"), (BTreeMap::new(), "its metadata")] {
        match broker.publish(topic, vec![NewMessage { metadata, ..letter.clone() }], due).await {
            Ok(()) => {
                tracing::warn!(target: log_scope::EXTERNAL_DEAD_LETTERS, topic, %refusal, "a dead letter was published without {left_out}");
                return Ok(());
            }
            Err(error) if error.is_refusal() => {}
            Err(error) => return Err(error),
        }
    }
    Err(refusal)
}

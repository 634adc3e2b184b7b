//! The relay: publishes the events that a commit has stored for later.
//!
//! | what | where it waits | who brings it here |
//! |---|---|---|
//! | the outbox of an embedded state store | a topic of its own | `outbox.rs` |
//! | a delayed event or a paced redrive, for another system's broker | a table, by key | `outgoing.rs` |
//! | the outbox of an external state store | that store | `state`, its `outbox_publisher` |
//! | the announcement of a workflow | a table | `sagas`, its `announcer` |
//!
//! Each of those reads its own records, and deletes the ones that the relay is done with. All the rest is decided here: events keep the
//! order of their key (`batches.rs`), wait while the broker is down, and become dead letters if it keeps refusing them (`refusals.rs`).
//! After a start, events may first have to wait for their subscribers (`gate.rs`).
//! An event whose topic is in the store where it waits needs no relay: one commit moves it there.
//! The outbox table of a PostgreSQL binding is the user's own: it is an input binding, whose refused rows stay there to be edited.

mod app_queues;
mod batches;
mod cipher;
mod encrypted;
mod gate;
mod outbox;
mod outgoing;
mod refusals;

pub use app_queues::OutboxQueues;
pub use batches::forward;
pub use cipher::{Cipher, CipherError};
pub(crate) use gate::Gate;
pub(crate) use outbox::OUTBOX;
pub use outbox::Relay;
pub(crate) use outgoing::Outgoing;
pub(crate) use refusals::{REFUSED, REFUSED_TOPIC};

use crate::{AnyBroker, NewMessage, PublishError};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use refusals::Refusals;
use std::time::Duration;

/// The timeout of one batch.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(30);

/// For each event: whether the relay is done with it.
type Results = Vec<Result<(), PublishError>>;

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
    #[must_use]
    pub fn relay<'a>(
        &'a self,
        topic: &'a str,
        messages: &'a [NewMessage],
        stored_in: StoredIn,
    ) -> BoxFuture<'a, Results> {
        let world = match self {
            Self::Embedded(broker) => broker.space().world(),
            Self::External(external) => &external.world,
        };
        let refusals = self.outgoing().map(|outgoing| &outgoing.refusals);
        let refusals = refusals.filter(|it| stored_in == StoredIn::Runtime || it.is_durable());
        let send = move |batch, due| self.publish_stored(topic, batch, due);
        Box::pin(publish(&**world, topic, messages, send, refusals))
    }

    pub(crate) fn outgoing(&self) -> Option<&Outgoing> {
        let Self::External(external) = self else { return None };
        Some(&external.stored.as_ref()?.outgoing)
    }
}

/// Publishes `messages` with `send`. Without `refusals`, none becomes a dead letter.
async fn publish<'a>(
    world: &dyn World,
    topic: &str,
    messages: &[NewMessage],
    send: impl Fn(Vec<NewMessage>, Deadline) -> BoxFuture<'a, Result<(), PublishError>>,
    refusals: Option<&Refusals>,
) -> Results {
    let send_in_time = |batch| {
        let due = Deadline::after(world, PUBLISHED_WITHIN);
        let sending = within(world, due, send(batch, due));
        async {
            sending.await.unwrap_or_else(|elapsed| Err(PublishError::Unknown(elapsed.to_string())))
        }
    };
    let mut results = forward(messages, &send_in_time).await;
    if let Some(refusals) = refusals
        && refusals.give_up_lasting(topic, messages, &mut results).await
    {
        // The messages that those have held back need not wait for the caller's next round.
        let left = Vec::from_iter((0..messages.len()).filter(|index| results[*index].is_err()));
        let again = Vec::from_iter(left.iter().map(|index| messages[*index].clone()));
        for (index, result) in left.into_iter().zip(forward(&again, &send_in_time).await) {
            results[index] = result;
        }
    }
    results
}

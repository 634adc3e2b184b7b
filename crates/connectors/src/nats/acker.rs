//! [`Acker`]: acknowledges one delivery, and waits for the server's confirmation.
//!
//! The `Acker` of the client library takes any response for a confirmation, also the 503 of a consumer that has no leader.

use super::{fault::NatsError, server::REQUEST_TIMEOUT};
use async_nats::{Client, Request, RequestErrorKind, Subject, jetstream::AckKind};
use outrigger_kernel::{Deadline, World};
use std::time::Duration;

/// The pause between attempts while the consumer has no leader.
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Acker {
    client: Client,
    /// The reply subject of the delivery.
    subject: Subject,
}

impl Acker {
    pub(super) fn new(client: Client, subject: Subject) -> Self {
        Self { client, subject }
    }

    /// Only [`AckKind::Ack`] fails without a leader, since the handler would run again. The other kinds just affect when a message is redelivered.
    pub(super) async fn send(&self, kind: AckKind, world: &dyn World) -> Result<(), NatsError> {
        let deadline = Deadline::after(world, REQUEST_TIMEOUT);
        loop {
            // An inbox of its own, since the shared one keeps an entry for each request that is never answered.
            let request = Request::new().inbox(self.client.new_inbox()).payload(kind.into());
            let Err(error) = self.client.send_request(self.subject.clone(), request).await else {
                return Ok(());
            };
            let has_no_leader = error.kind() == RequestErrorKind::NoResponders;
            if has_no_leader && !matches!(kind, AckKind::Ack) {
                return Ok(());
            }
            if !has_no_leader || deadline.expired(world.mono()) {
                return Err(NatsError::client(&error));
            }
            world.sleep(RETRY_DELAY).await;
        }
    }
}

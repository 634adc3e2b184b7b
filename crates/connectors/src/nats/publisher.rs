//! Publishing to JetStream, which takes or refuses each message by itself.

use super::{
    fault::{error_text, no_stream},
    message::outbound,
    permissions::Violation,
    server::{NatsServer, REQUEST_TIMEOUT},
};
use async_nats::jetstream::{
    self, ErrorCode,
    context::{GetStreamByNameErrorKind, PublishErrorKind},
};
use outrigger_events::{NewMessage, PublishError};
use outrigger_kernel::{Deadline, within};
use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// Maximum number of unacknowledged publishes in a bulk publish.
const BATCH_MAX: usize = 500;
/// How often, and after which pause, a publish that no stream answers is repeated, as in the Go client.
const ELECTION_RETRIES: u32 = 2;
const ELECTION_PAUSE: Duration = Duration::from_millis(250);
/// The bytes a second that a slow link carries. A publish gets that much more time.
const SLOW_LINK: usize = 40 << 10;
/// How many messages are sent one by one after a stream was full. It may have room again in the middle of a batch, and
/// then takes a later message before an earlier one.
const SINGLY_AFTER_FULL: usize = 100;
/// The statuses with which the server says that it cannot take a message for the moment.
const BUSY: [usize; 2] = [429, 503];

/// The publishing side of a component.
pub(super) struct Publisher {
    server: Arc<NatsServer>,
    /// How many more messages are sent one by one.
    singly: AtomicUsize,
}

impl Publisher {
    pub(super) fn new(server: Arc<NatsServer>) -> Self {
        Self { server, singly: AtomicUsize::new(0) }
    }

    /// See [`outrigger_events::ExternalBroker::publish`].
    pub(super) async fn publish(
        &self,
        topic: &str,
        messages: &[NewMessage],
    ) -> Result<(), PublishError> {
        let connection = self
            .server
            .connection()
            .await
            .map_err(|error| PublishError::Unavailable(error.to_string()))?;
        let mut jetstream = connection.jetstream.clone();
        let bytes: usize = messages.iter().map(|message| message.data.len()).sum();
        jetstream.set_timeout(REQUEST_TIMEOUT + Duration::from_secs((bytes / SLOW_LINK) as u64));

        let publishing = self.publish_batches(&jetstream, topic, messages);
        let published = connection.permissions.guard(|subject| subject == topic, publishing).await;
        published.unwrap_or_else(|violation| {
            let message = self.server.with_origin(&violation.to_string());
            Err(match violation {
                Violation::Publish(_) => PublishError::External(message),
                Violation::Inbox => PublishError::Unknown(message),
            })
        })
    }

    /// No batch follows one that has failed, unless its messages themselves were refused.
    async fn publish_batches(
        &self,
        jetstream: &jetstream::Context,
        topic: &str,
        messages: &[NewMessage],
    ) -> Result<(), PublishError> {
        let mut results = Vec::with_capacity(messages.len());
        while results.len() < messages.len() {
            let less = |left: usize| left.checked_sub(1);
            let is_alone =
                self.singly.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok();
            let left = &messages[results.len()..];
            let batch = &left[..left.len().min(if is_alone { 1 } else { BATCH_MAX })];
            let Some(answers) = self.publish_batch(jetstream, topic, batch).await else {
                results.resize(messages.len(), Err(self.why_unanswered(jetstream, topic).await));
                break;
            };
            let mut errors = answers.iter().filter_map(|answer| answer.as_ref().err());
            let outage = errors.find(|error| !error.is_refusal()).cloned();
            results.extend(answers);
            if let Some(outage) = outage {
                if matches!(outage, PublishError::Full(_)) {
                    self.singly.store(SINGLY_AFTER_FULL, Ordering::Relaxed);
                }
                results.resize(messages.len(), Err(outage));
            }
        }
        PublishError::of_each(results)
    }

    /// Publishes messages without waiting between them, and returns the result of each; `None` if no stream answers any.
    async fn publish_batch(
        &self,
        jetstream: &jetstream::Context,
        topic: &str,
        batch: &[NewMessage],
    ) -> Option<Vec<Result<(), PublishError>>> {
        for attempt in 0..=ELECTION_RETRIES {
            if attempt > 0 {
                self.server.world.sleep(ELECTION_PAUSE).await;
            }

            let mut acks = Vec::with_capacity(batch.len());
            for message in batch {
                let sent = jetstream.send_publish(topic.to_owned(), outbound(topic, message)).await;
                let is_stuck =
                    sent.as_ref().is_err_and(|error| !self.publish_error(error).is_refusal());
                acks.push(sent);
                if is_stuck {
                    break;
                }
            }

            let mut results = Vec::with_capacity(batch.len());
            let mut unanswered = 0;
            for ack in acks {
                let answer = async { ack?.await }.await;
                let kind = answer.as_ref().err().map(jetstream::context::PublishError::kind);
                unanswered += usize::from(kind == Some(PublishErrorKind::StreamNotFound));
                results.push(answer.map(drop).map_err(|error| self.publish_error(&error)));
                // Each further one would have a timeout of its own.
                if kind == Some(PublishErrorKind::TimedOut) {
                    break;
                }
            }

            if unanswered < batch.len() {
                let last = results.last()?.clone();
                results.resize(batch.len(), last);
                return Some(results);
            }
        }
        None
    }

    /// While a stream elects its leader, nothing answers, just as for a subject without a stream.
    async fn why_unanswered(&self, jetstream: &jetstream::Context, topic: &str) -> PublishError {
        let world = &*self.server.world;
        let due = Deadline::after(world, ELECTION_PAUSE * 4);
        let error = match within(world, due, jetstream.stream_by_subject(topic)).await {
            Ok(Err(error)) if error.kind() == GetStreamByNameErrorKind::NotFound => {
                return PublishError::External(self.server.with_origin(&no_stream(topic)));
            }
            Ok(Ok(stream)) => format!("the stream {stream} has no leader"),
            _ => format!("the stream has no leader, or {}", no_stream(topic)),
        };
        PublishError::Unavailable(self.server.with_origin(&error))
    }

    /// Why a publish failed, with the remedy.
    fn publish_error(&self, error: &jetstream::context::PublishError) -> PublishError {
        let text = error_text(error);
        let with = |remedy: &str| self.server.with_origin(&format!("{text}; {remedy}"));
        let cause = error.source().and_then(|cause| cause.downcast_ref::<jetstream::Error>());
        match (error.kind(), cause.map(jetstream::Error::error_code)) {
            // An earlier attempt is still being replicated, as after a timeout in a cluster.
            (_, Some(ErrorCode::STREAM_DUPLICATE_MESSAGE_CONFLICT)) => {
                PublishError::Unknown(self.server.with_origin(&text))
            }
            (PublishErrorKind::TimedOut, _) => PublishError::Unknown(with(
                "the server or the network is slow, the stream has lost its quorum, or the server's disk is full: check the server's log",
            )),
            (PublishErrorKind::BrokenPipe, _) => {
                PublishError::Unknown(self.server.with_origin(&text))
            }
            (
                _,
                Some(ErrorCode::INSUFFICIENT_RESOURCES | ErrorCode::ACCOUNT_RESOURCES_EXCEEDED),
            ) => PublishError::Full(with(
                "JetStream has reached its storage limit: purge streams, or raise max_file_store or the account's limit",
            )),
            (_, Some(ErrorCode::STREAM_STORE_FAILED)) if text.contains("maximum") => {
                PublishError::Full(with(
                    "purge the stream, or raise its limits with `nats stream edit`",
                ))
            }
            (PublishErrorKind::StreamNotFound | PublishErrorKind::MaxAckPending, _) => {
                PublishError::Unavailable(self.server.with_origin(&text))
            }
            _ if cause.is_some_and(|cause| BUSY.contains(&cause.code())) => {
                PublishError::Unavailable(self.server.with_origin(&text))
            }
            _ => PublishError::External(self.server.with_origin(&text)),
        }
    }
}

//! A member of a group: reads from a JetStream consumer and acknowledges messages.

use super::{
    acker::Acker,
    attempts::{attempts_max, deliveries_max},
    consumer::KnownConsumer,
    fault::NatsError,
    message::{EXPIRES, is_marker, repeated},
    permissions::{Permissions, concerns_consumer},
    pull_size::PullSize,
    server::NatsServer,
    unsettled::Unsettled,
};
use crate::sharing::Membership;
use async_nats::jetstream::{
    self, AckKind,
    consumer::{self, Consumer, pull, push},
};
use futures_util::{FutureExt, StreamExt, future::join_all};
use outrigger_events::{
    ConnectorError, Reader, Receipt, Received, Redelivery, dead_letter::ORIGINAL,
};
use outrigger_kernel::{BoxFuture, Deadline, Mono, Wall, within};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    num::NonZeroU64,
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// How long one request waits for messages.
const PULL_EXPIRY: Duration = Duration::from_secs(5);
/// The server hears this often of a message that is being handled, since an operator may lower `ack_wait` meanwhile.
const LEASE_MAX: Duration = Duration::from_secs(2);
/// The least time between two looks at the group's progress, and the timeout of each.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long the answer to an acknowledgement is waited for if an earlier reader has read the message.
const LATE_ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of acknowledgements in flight.
const BATCH_MAX: usize = 500;
/// The most messages, and bytes, of a push consumer that are kept from redelivery while they wait for their turn.
const AHEAD_MESSAGES_MAX: usize = 5_000;
const AHEAD_BYTES_MAX: usize = 64 << 20;

/// The consumer that messages are read from.
pub(super) enum Source {
    Pull {
        consumer: Box<Consumer<pull::Config>>,
        /// The pending pull request.
        batch: Option<Box<pull::Batch>>,
    },
    Push(Box<push::Messages>),
    /// The reader has left.
    Closed,
}

impl Source {
    /// The next message; `None` if the pull request ended without one.
    async fn next(&mut self, max: usize) -> Option<Result<jetstream::Message, NatsError>> {
        match self {
            Self::Closed => Some(Err(NatsError::Left)),
            Self::Push(messages) => {
                let next = messages.next().await;
                let next = next.unwrap_or_else(|| {
                    Err(push::MessagesError::new(push::MessagesErrorKind::Other))
                });
                Some(next.map_err(|error| NatsError::client(&error)))
            }
            Self::Pull { consumer, batch } => {
                let pending = match batch {
                    Some(pending) => pending,
                    None => match consumer
                        .batch()
                        .max_messages(max.min(batch_max(&consumer.cached_info().config)))
                        .expires(expiry(&consumer.cached_info().config))
                        .messages()
                        .await
                    {
                        Ok(requested) => batch.insert(Box::new(requested)),
                        Err(error) => return Some(Err(NatsError::client(&error))),
                    },
                };

                let next = pending.next().await;
                if next.is_none() {
                    *batch = None;
                }
                next.map(|next| next.map_err(|error| NatsError::client(&*error)))
            }
        }
    }

    /// A buffered message, without waiting.
    fn try_next_buffered(&mut self) -> Option<jetstream::Message> {
        match self {
            Self::Closed => None,
            Self::Push(messages) => messages.next().now_or_never()??.ok(),
            Self::Pull { batch, .. } => batch.as_mut()?.next().now_or_never()??.ok(),
        }
    }
}

/// The most messages that the consumer allows a request to ask for.
fn batch_max(config: &consumer::Config) -> usize {
    usize::try_from(config.max_batch).ok().filter(|max| *max > 0).unwrap_or(usize::MAX)
}

/// How long a request waits, within what the consumer allows.
fn expiry(config: &consumer::Config) -> Duration {
    if config.max_expires.is_zero() { PULL_EXPIRY } else { config.max_expires.min(PULL_EXPIRY) }
}

/// What a consumer's settings mean for its readers.
pub(super) struct Terms {
    /// How often the server must hear that a message is still being handled.
    lease: Duration,
    attempts_max: Option<u32>,
    /// The server's own limit, where it could not be lifted.
    deliveries_max: Option<u32>,
    /// The least pauses between the attempts at a message.
    backoff: Arc<[Duration]>,
    /// The bits a second to read at most.
    rate: Option<NonZeroU64>,
}

impl Terms {
    /// `config` is the consumer's, and `wanted` has what the component names.
    pub(super) fn of(
        config: &consumer::Config,
        wanted: &consumer::Config,
        rate: Option<NonZeroU64>,
    ) -> Self {
        let wait = config.backoff.iter().min().copied().unwrap_or(config.ack_wait);
        let attempts_max = attempts_max(config, wanted.max_deliver);
        let backoff = match &config.backoff[..] {
            // Counted attempts must not be used up sooner than the server would.
            [] if !wanted.ack_wait.is_zero() && attempts_max.is_some() => [config.ack_wait].into(),
            backoff => backoff.into(),
        };
        Self {
            lease: if wait.is_zero() { LEASE_MAX } else { LEASE_MAX.min(wait / 3) },
            attempts_max,
            deliveries_max: deliveries_max(config),
            backoff,
            rate,
        }
    }

    /// The limits on attempts at a message that the server has delivered `delivered` times, this time included.
    fn redelivery(&self, delivered: i64) -> Option<Redelivery> {
        let earlier = u32::try_from(delivered.saturating_sub(1)).unwrap_or_default();
        let left = self.deliveries_max.map(|max| max.saturating_sub(earlier));
        let attempts_max = self.attempts_max.into_iter().chain(left).min();
        let is_last = left.is_some_and(|left| left <= 1);
        let is_limited = attempts_max.is_some() || !self.backoff.is_empty();
        is_limited.then(|| Redelivery { attempts_max, is_last, pauses: Arc::clone(&self.backoff) })
    }
}

/// What only one read at a time may use.
struct ReadState {
    source: Source,
    disconnects: watch::Receiver<u64>,
    /// The rate limit allows no request before this time.
    allowed_at: Mono,
}

/// A reader of a consumer.
pub(super) struct JetStreamReader {
    reading: tokio::sync::Mutex<ReadState>,
    unsettled: Unsettled,
    opened_at: Mono,
    /// Messages that arrived when the subscription had no room for them.
    ahead: Mutex<VecDeque<Received>>,
    pull_size: Mutex<PullSize>,
    terms: Terms,
    /// The consumer's name.
    name: String,
    permissions: Permissions,
    server: Arc<NatsServer>,
    /// The consumer, if its stream was found by the subject.
    followed: Option<KnownConsumer>,
    /// The consumer, if its progress is noted, and when that is due.
    noted: Option<(KnownConsumer, tokio::sync::Mutex<Mono>)>,
    _membership: Arc<Membership>,
}

impl JetStreamReader {
    /// Reads from `source` until the next disconnect.
    pub(super) fn new(
        source: Source,
        disconnects: watch::Receiver<u64>,
        terms: Terms,
        consumer: &KnownConsumer,
        permissions: Permissions,
        server: Arc<NatsServer>,
        _membership: Arc<Membership>,
    ) -> Self {
        let reading = ReadState { source, disconnects, allowed_at: Mono(0) };
        Self {
            reading: tokio::sync::Mutex::new(reading),
            unsettled: consumer.unsettled.clone(),
            opened_at: server.world.mono(),
            ahead: Mutex::default(),
            pull_size: Mutex::default(),
            terms,
            name: consumer.name.clone(),
            permissions,
            server,
            followed: None,
            noted: None,
            _membership,
        }
    }

    /// Keeps the progress of `consumer` up to date.
    pub(super) fn noting(self, consumer: Option<KnownConsumer>) -> Self {
        Self {
            noted: consumer.map(|followed| (followed, tokio::sync::Mutex::new(Mono(0)))),
            ..self
        }
    }

    async fn note_progress(&self) {
        let Some((consumer, due)) = &self.noted else { return };
        let world = &*self.server.world;
        let mut due = due.lock().await;
        if *due <= world.mono() {
            let deadline = Deadline::after(world, PROGRESS_INTERVAL);
            let _late = within(world, deadline, Box::pin(consumer.note_progress())).await;
            *due = world.mono().plus(PROGRESS_INTERVAL);
        }
    }

    /// Fails, so that a new reader is opened, when the subject of `consumer` has gone to another stream.
    pub(super) fn following(self, consumer: Option<KnownConsumer>) -> Self {
        Self { followed: consumer, ..self }
    }

    /// Runs a request to the consumer, unless the server denies it.
    async fn permitted<T>(&self, request: impl Future<Output = T>) -> Result<T, NatsError> {
        let guarded =
            self.permissions.guard(|subject| concerns_consumer(subject, &self.name), request);
        guarded.await.map_err(|violation| self.server.locate(violation.into()))
    }

    /// Takes in what the server has sent since the last read, and returns the receipts of all messages read ahead.
    /// The server counts them as delivered, and would deliver them again if it heard nothing of them.
    fn read_ahead(&self) -> Vec<Receipt> {
        if let Ok(mut reading) = self.reading.try_lock() {
            let mut bytes: usize = self.ahead.lock().iter().map(|message| message.data.len()).sum();
            // A push consumer may have no limit of its own.
            let is_limited = matches!(reading.source, Source::Pull { .. });
            while (is_limited
                || self.ahead.lock().len() < AHEAD_MESSAGES_MAX && bytes < AHEAD_BYTES_MAX)
                && let Some(message) = reading.source.try_next_buffered()
            {
                bytes += message.payload.len();
                let received = self.track(message);
                self.ahead.lock().extend(received.into_iter().flatten());
            }
        }
        self.ahead.lock().iter().map(|message| message.receipt).collect()
    }

    /// Takes in a message. `None` for a marker that the server has left in place of removed messages.
    fn track(&self, message: jetstream::Message) -> Result<Option<Received>, NatsError> {
        if is_marker(&message) {
            let acknowledging = async move { drop(message.ack().await) };
            drop(self.server.world.spawn("NATS marker", Box::pin(acknowledging)));
            return Ok(None);
        }

        let info = message.info().map_err(|error| NatsError::client(&*error))?;
        self.pull_size.lock().record_message(self.server.world.mono());
        let published = info.published.unix_timestamp_nanos();
        let redelivery = self.terms.redelivery(info.delivered);
        let group = u64::try_from(published).unwrap_or_default();
        let receipt = Receipt { group, number: info.stream_sequence };
        let jetstream::Message { mut message, context } = message;
        let subject = message.reply.take().ok_or(NatsError::NoReplySubject)?;
        let acker = Acker::new(context.client(), subject);
        let is_last = redelivery.as_ref().is_some_and(|redelivery| redelivery.is_last);
        self.unsettled.add(receipt, acker, is_last, self.server.world.mono());

        let mut metadata = BTreeMap::from([("Topic".to_owned(), message.subject.to_string())]);
        let headers = message.headers.unwrap_or_default();
        for (name, values) in headers.iter() {
            metadata.extend(values.first().map(|value| (name.to_string(), value.to_string())));
        }
        metadata.remove(ORIGINAL);

        let expires = metadata.remove(EXPIRES).and_then(|at| at.parse().ok());
        Ok(Some(Received {
            receipt,
            // A stream that is created again repeats its sequence numbers.
            id: format!("{}-{published}", receipt.number),
            redelivery,
            data: message.payload,
            metadata,
            original: repeated(&headers),
            published_at: u64::try_from(published / 1_000_000).ok().map(Wall),
            expires_at: expires.map(Wall),
            ..Received::default()
        }))
    }

    /// Receives up to `max` messages, first those that were read ahead.
    async fn receive(&self, max: usize) -> Result<Vec<Received>, NatsError> {
        let ReadState { source, disconnects, allowed_at } = &mut *self.reading.lock().await;
        let ahead: Vec<_> =
            std::iter::from_fn(|| self.ahead.lock().pop_front()).take(max).collect();
        if !ahead.is_empty() {
            return Ok(ahead);
        }

        // The server's limit applies to a push consumer.
        let rate = if matches!(source, Source::Pull { .. }) { self.terms.rate } else { None };
        let world = &self.server.world;
        let max = if rate.is_some() { 1 } else { max };
        if rate.is_some() {
            world.sleep(allowed_at.since(world.mono())).await;
        }
        self.note_progress().await;

        let is_pushed = matches!(source, Source::Push(_));
        let batch_size = match source {
            Source::Pull { batch: None, .. } => max.min(self.pull_size.lock().next()),
            _ => max,
        };
        let first = tokio::select! {
            biased;
            // The server drops pull requests with the connection.
            _ = disconnects.changed() => return Err(NatsError::ConnectionLost),
            next = self.permitted(source.next(batch_size)) => next?,
            () = world.sleep(PULL_EXPIRY), if is_pushed => None,
        };

        if first.is_none()
            && let Some(followed) = &self.followed
            && let Some(stream) = followed.moved_to().await
        {
            return Err(NatsError::Moved(stream));
        }

        let mut received = Vec::new();
        let mut next = first;
        while let Some(message) = next {
            received.extend(self.track(message?)?);
            next =
                if received.len() < max { source.next(max).now_or_never().flatten() } else { None };
        }
        if let Some(rate) = rate {
            let bits: u64 = received.iter().map(|message| message.data.len() as u64 * 8).sum();
            *allowed_at = world.mono().plus(Duration::from_micros(bits * 1_000_000 / rate));
        }
        Ok(received)
    }

    /// Sends an acknowledgement of `kind` for each message. All kinds but `Progress` end its delivery.
    async fn acknowledge(&self, receipts: &[Receipt], kind: AckKind) -> Result<(), NatsError> {
        for chunk in receipts.chunks(BATCH_MAX) {
            let handles = self.unsettled.ackers(chunk, self.server.world.mono());
            let acks = handles.iter().map(|(acker, read_at)| async move {
                let world = &*self.server.world;
                let ack = acker.send(kind, world);
                if *read_at >= self.opened_at {
                    return ack.await;
                }
                // A server that has forgotten a delivery does not answer, and delivers the message again.
                drop(within(world, Deadline::after(world, LATE_ACK_TIMEOUT), ack).await);
                Ok(())
            });
            for ack in self.permitted(join_all(acks)).await? {
                ack?;
            }

            if !matches!(kind, AckKind::Progress) {
                self.unsettled.remove(chunk);
            }
        }
        Ok(())
    }
}

impl Reader for JetStreamReader {
    fn next(&self, max: usize) -> BoxFuture<'_, Result<Vec<Received>, ConnectorError>> {
        Box::pin(async move { self.receive(max).await.map_err(ConnectorError::new) })
    }

    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        Box::pin(async move {
            self.acknowledge(&receipts, AckKind::Ack).await.map_err(ConnectorError::new)
        })
    }

    fn keep(&self, mut receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        receipts.extend(self.read_ahead());
        Box::pin(async move {
            self.acknowledge(&receipts, AckKind::Progress).await.map_err(ConnectorError::new)
        })
    }

    fn takes_earlier_receipts(&self) -> bool {
        true
    }

    fn lease(&self) -> Option<Duration> {
        Some(self.terms.lease)
    }

    fn give_back(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut receipts = receipts;
            let source = &mut self.reading.lock().await.source;
            receipts.extend(self.ahead.lock().drain(..).map(|message| message.receipt));
            while let Some(message) = source.try_next_buffered() {
                receipts.extend(self.track(message).ok().flatten().map(|message| message.receipt));
            }
            receipts.sort_unstable_by_key(|receipt| receipt.number);

            let is_last = |receipt: &&Receipt| self.unsettled.is_last(**receipt);
            let lost: Vec<u64> =
                receipts.iter().filter(is_last).map(|receipt| receipt.number).collect();
            if !lost.is_empty() {
                tracing::warn!(
                    consumer = self.name,
                    sequences = ?lost,
                    "events were not handled, and the consumer's max_deliver allows no further delivery"
                );
            }

            // Otherwise the server sends the messages here again. The client unsubscribes in the background, which has
            // happened after one round trip.
            *source = Source::Closed;
            drop(self.acknowledge(&receipts, AckKind::Progress).await);
            if let Err(error) = self.acknowledge(&receipts, AckKind::Nak(None)).await {
                tracing::debug!(%error, "buffered messages could not be returned to the server");
            }
        })
    }
}

//! The wire protocol of a subscription between two processes: length-prefixed frames.

use crate::{
    consumer::{Delivery, Offer, Survivor, Verdict},
    limits::MESSAGE_BYTES_MAX,
    subscription::{AppVersion, Batch, SubscribeOptions},
    tables::{Message, StoredStamp},
};
use bytes::{Bytes, BytesMut};
use outrigger_kernel::{Deadline, Wall, World, whole_nanos};
use outrigger_resilience::{Backoff, Matching, Retry};
use prost::Message as _;
use std::{io, sync::Arc, time::Duration};
use tokio_util::codec::{Decoder, Encoder, Framed, LengthDelimitedCodec};

/// Largest frame: a batch is limited by the group's in-flight bytes plus one message, which is less.
const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024 + MESSAGE_BYTES_MAX;

/// One frame.
#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(oneof = "Frame", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11")]
    frame: Option<Frame>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Frame {
    /// The consumer's first frame: its subscription options.
    #[prost(message, tag = "1")]
    Join(Join),
    /// The response: empty, or the reason for a refusal.
    #[prost(string, tag = "2")]
    Joined(String),
    /// Messages for the consumer.
    #[prost(message, tag = "3")]
    Deliver(Deliver),
    /// The consumer's verdicts.
    #[prost(message, tag = "4")]
    Verdicts(Verdicts),
    /// Pauses or resumes the consumer.
    #[prost(bool, tag = "5")]
    Pause(bool),
    /// The consumer is leaving.
    #[prost(bool, tag = "6")]
    Leave(bool),
    /// The consumer has cancelled its deliveries in flight.
    #[prost(bool, tag = "7")]
    TakeBack(bool),
    /// The last frame: the consumer has left, and this many messages were requeued.
    #[prost(uint64, tag = "8")]
    Left(u64),
    /// The consumer's new in-flight limit.
    #[prost(uint32, tag = "9")]
    SetInFlightLimit(u32),
    /// The answer to the offer of a consumer that [survives](Join::survivor).
    #[prost(message, tag = "10")]
    Adopt(Adopt),
    /// The messages whose deliveries such a consumer need not keep.
    #[prost(message, tag = "11")]
    Forget(Forget),
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Adopt {
    #[prost(uint64, tag = "1")]
    pub(super) reads_since_ms: u64,
    #[prost(message, repeated, tag = "2")]
    pub(super) stamps: Vec<StoredStamp>,
    /// For each of them, the number under which its verdict is expected.
    #[prost(uint64, repeated, tag = "3")]
    pub(super) numbers: Vec<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Forget {
    #[prost(message, repeated, tag = "1")]
    pub(super) stamps: Vec<StoredStamp>,
}

/// An [`Offer`].
#[derive(Clone, PartialEq, prost::Message)]
struct Offered {
    #[prost(uint64, tag = "1")]
    reads_since_ms: u64,
    #[prost(message, repeated, tag = "2")]
    stamps: Vec<StoredStamp>,
    #[prost(uint32, repeated, tag = "3")]
    attempts: Vec<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Join {
    #[prost(string, tag = "1")]
    pub(super) broker: String,
    #[prost(string, tag = "2")]
    topic: String,
    #[prost(string, tag = "3")]
    group: String,
    #[prost(uint32, tag = "4")]
    max_in_flight: u32,
    /// 0 for no batches.
    #[prost(uint32, tag = "5")]
    batch_messages: u32,
    #[prost(uint64, tag = "6")]
    batch_wait_ns: u64,
    #[prost(uint32, optional, tag = "7")]
    max_retries: Option<u32>,
    /// Which kind of backoff, and its numbers.
    #[prost(uint32, tag = "8")]
    backoff: u32,
    #[prost(double, repeated, tag = "9")]
    backoff_numbers: Vec<f64>,
    #[prost(string, optional, tag = "10")]
    dead_letter_topic: Option<String>,
    #[prost(uint64, tag = "11")]
    delivery_timeout_ns: u64,
    /// The name of the consumer's process.
    #[prost(string, tag = "12")]
    pub(super) process: String,
    /// The consumer's id, if its deliveries outlive the connection. Releases before 0.3 send none.
    #[prost(fixed64, optional, tag = "13")]
    pub(super) survivor: Option<u64>,
    #[prost(message, optional, boxed, tag = "14")]
    offer: Option<Box<Offered>>,
    /// The app as `id.namespace`, and its version.
    #[prost(string, tag = "15")]
    address: String,
    #[prost(string, tag = "16")]
    version: String,
    /// Whether it is not [skipping](SubscribeOptions::skipping). The members of releases before 0.4 all are.
    #[prost(bool, tag = "17")]
    is_projection: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Deliver {
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(uint64, tag = "2")]
    timeout_ns: u64,
    #[prost(message, repeated, tag = "3")]
    messages: Vec<Attempt>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Attempt {
    #[prost(message, required, tag = "1")]
    stamp: StoredStamp,
    #[prost(uint32, tag = "2")]
    attempt: u32,
    #[prost(message, required, tag = "3")]
    message: Message,
    #[prost(uint64, tag = "4")]
    due_at_ms: u64,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Verdicts {
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(message, repeated, tag = "2")]
    verdicts: Vec<Judgement>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Judgement {
    /// 0 ack, 1 retry, 2 drop, 3 release, 4 crash.
    #[prost(uint32, tag = "1")]
    verdict: u32,
    #[prost(string, tag = "2")]
    reason: String,
}

impl Join {
    pub(super) fn new(
        (process, broker): (&str, &str),
        options: &SubscribeOptions,
        timeout: Duration,
        survivor: &dyn Survivor,
    ) -> Self {
        let offer = survivor.offer().map(|Offer { reads_since, attempts }| {
            let stored = attempts.into_iter().map(|(at, number)| (StoredStamp::from(at), number));
            let (stamps, attempts) = stored.unzip();
            Box::new(Offered { reads_since_ms: reads_since.0, stamps, attempts })
        });
        let secs = |delay: &Duration| delay.as_secs_f64();
        let (backoff, backoff_numbers) = match &options.retry.backoff {
            Backoff::Constant { delay } => (0, vec![secs(delay)]),
            Backoff::Exponential { initial, max, factor, randomization } => {
                (1, vec![secs(initial), secs(max), *factor, *randomization])
            }
            Backoff::FullJitter { base, max } => (2, vec![secs(base), secs(max)]),
            Backoff::EqualJitter { base, max } => (3, vec![secs(base), secs(max)]),
            Backoff::Decorrelated { base, max } => (4, vec![secs(base), secs(max)]),
        };

        Self {
            broker: broker.to_owned(),
            process: process.to_owned(),
            topic: options.topic.clone(),
            group: options.group.clone(),
            max_in_flight: options.max_in_flight,
            batch_messages: options.batch.map_or(0, |batch| batch.max_messages.max(1)),
            batch_wait_ns: options.batch.map_or(0, |batch| whole_nanos(batch.max_wait)),
            max_retries: options.retry.max_retries,
            backoff,
            backoff_numbers,
            dead_letter_topic: options.dead_letter_topic.clone(),
            delivery_timeout_ns: whole_nanos(timeout),
            survivor: Some(survivor.id()),
            address: options.instance_of.address.clone(),
            version: options.instance_of.version.clone(),
            is_projection: !options.may_skip(),
            offer,
        }
    }

    pub(super) fn take_offer(&mut self) -> Option<Offer> {
        let Offered { reads_since_ms, stamps, attempts } = *self.offer.take()?;
        let attempts = stamps.into_iter().map(Into::into).zip(attempts).collect();
        Some(Offer { reads_since: Wall(reads_since_ms), attempts })
    }

    pub(super) fn options(self) -> SubscribeOptions {
        let batch = Batch {
            max_messages: self.batch_messages,
            max_wait: Duration::from_nanos(self.batch_wait_ns),
        };
        let number = |index: usize| self.backoff_numbers.get(index).copied().unwrap_or_default();
        let delay = |index| Duration::try_from_secs_f64(number(index)).unwrap_or(Duration::MAX);
        let base = delay(0);
        let max = delay(1);
        let backoff = match self.backoff {
            0 => Backoff::Constant { delay: base },
            2 => Backoff::FullJitter { base, max },
            3 => Backoff::EqualJitter { base, max },
            4 => Backoff::Decorrelated { base, max },
            _ => Backoff::Exponential {
                initial: base,
                max,
                factor: number(2),
                randomization: number(3),
            },
        };

        // The consumer decides in its own process which responses are failures.
        let matching = Matching::default();
        let options = SubscribeOptions {
            max_in_flight: self.max_in_flight,
            batch: (self.batch_messages > 0).then_some(batch),
            retry: Retry { backoff, max_retries: self.max_retries, matching },
            dead_letter_topic: self.dead_letter_topic,
            delivery_timeout: Some(Duration::from_nanos(self.delivery_timeout_ns)),
            instance_of: AppVersion { address: self.address, version: self.version },
            ..SubscribeOptions::new(self.topic, self.group)
        };
        if self.is_projection { options } else { options.skipping() }
    }
}

impl Deliver {
    pub(super) fn new(number: u64, batch: Vec<Delivery>, world: &dyn World) -> Self {
        let left = batch.first().map(|delivery| delivery.deadline.remaining(world.mono()));
        let attempt = |delivery: Delivery| Attempt {
            stamp: delivery.stamp.into(),
            attempt: delivery.attempt,
            due_at_ms: delivery.due_at.0,
            message: Message {
                data: delivery.data,
                content_type: delivery.content_type,
                metadata: delivery.metadata,
                published_at_ms: delivery.published_at.0,
                expires_at_ms: delivery.expires_at.map(|at| at.0),
                ..Message::default()
            },
        };
        let messages = batch.into_iter().map(attempt).collect();
        Self { number, timeout_ns: whole_nanos(left.unwrap_or_default()), messages }
    }

    pub(super) fn open(self, topic: &Arc<str>, world: &dyn World) -> Vec<Delivery> {
        let deadline = Deadline::after(world, Duration::from_nanos(self.timeout_ns));
        let delivery = |attempt: Attempt| {
            let stamp = attempt.stamp.into();
            let due_at = Wall(attempt.due_at_ms);
            Delivery::of(attempt.message, topic, stamp, attempt.attempt, due_at, deadline)
        };
        self.messages.into_iter().map(delivery).collect()
    }
}

impl Verdicts {
    pub(super) fn new(number: u64, verdicts: Vec<Verdict>) -> Self {
        let judgement = |verdict| match verdict {
            Verdict::Ack => Judgement { verdict: 0, reason: String::new() },
            Verdict::Retry { reason } => Judgement { verdict: 1, reason },
            Verdict::Release => Judgement { verdict: 3, reason: String::new() },
            Verdict::Crash { reason } => Judgement { verdict: 4, reason },
            Verdict::Drop { reason } => Judgement { verdict: 2, reason },
        };
        Self { number, verdicts: verdicts.into_iter().map(judgement).collect() }
    }

    pub(super) fn verdicts(self) -> Vec<Verdict> {
        let verdict = |judgement: Judgement| match judgement.verdict {
            0 => Verdict::Ack,
            2 => Verdict::drop(judgement.reason),
            3 => Verdict::Release,
            4 => Verdict::Crash { reason: judgement.reason },
            _ => Verdict::retry(judgement.reason),
        };
        self.verdicts.into_iter().map(verdict).collect()
    }
}

/// The codec of the frames.
pub(super) struct Frames(LengthDelimitedCodec);

pub(super) fn framed<C>(connection: C) -> Framed<C, Frames>
where
    C: tokio::io::AsyncRead + tokio::io::AsyncWrite,
{
    let codec = LengthDelimitedCodec::builder().max_frame_length(FRAME_BYTES_MAX).new_codec();
    Framed::new(connection, Frames(codec))
}

impl Encoder<Frame> for Frames {
    type Error = io::Error;

    fn encode(&mut self, frame: Frame, to: &mut BytesMut) -> io::Result<()> {
        self.0.encode(Bytes::from(Record { frame: Some(frame) }.encode_to_vec()), to)
    }
}

impl Decoder for Frames {
    type Item = Frame;
    type Error = io::Error;

    fn decode(&mut self, from: &mut BytesMut) -> io::Result<Option<Frame>> {
        let Some(bytes) = self.0.decode(from)? else { return Ok(None) };
        let record = Record::decode(bytes.freeze()).map_err(io::Error::other)?;
        // An unknown frame ends the connection.
        record.frame.map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

//! Topics as subjects of JetStream streams: `pubsub.jetstream`.
//!
//! A topic is a subject. Its stream must exist: as in Dapr, none is created. A group of
//! subscribers is a durable consumer of the stream, by default `TOPIC@GROUP`, from which each member pulls. A push consumer of
//! that name, as Dapr creates them, is read as it is.

use super::{
    attempts::{deliveries_max, lifted},
    consumer::{KnownConsumer, existing, lift, skips_backlog, update},
    fault::{ConsumerName, Mismatch, NatsError},
    message::{header_bytes, headers},
    permissions::concerns_consumer,
    publisher::Publisher,
    reader::{JetStreamReader, Source, Terms},
    server::{NatsConnection, NatsServer},
    subjects,
};
use crate::{
    ConnectorContext,
    sharing::{self, Membership},
};
use async_nats::{
    datetime::{DateTime, from_nanos},
    jetstream::{
        ErrorCode,
        consumer::{self, AckPolicy, Consumer, DeliverPolicy, pull, push},
        context::GetStreamByNameErrorKind,
        stream::{ConsumerCreateStrictErrorKind, Stream},
    },
};
use outrigger_events::{
    ConnectorError, ExternalBroker, ListTopicsError, NewMessage, PublishError, Reader,
    SubscribeError,
};
use outrigger_kernel::{BoxFuture, Deadline, Wall, within};
use outrigger_resources::{Issue, Settings, spellings};
use parking_lot::Mutex;
use std::{collections::BTreeMap, num::NonZeroU64, sync::Arc, time::Duration};

/// The size up to which a message is taken to fit every server.
const SMALL_BYTES: usize = 512;
/// How long a question about a stream's settings waits.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(3);

/// A broker whose topics are JetStream subjects.
pub(crate) struct JetStream {
    server: Arc<NatsServer>,
    context: ConnectorContext,
    publisher: Publisher,
    /// The stream that the component names. Otherwise the server is asked for that of each topic.
    stream: Option<String>,
    durable: Option<NamedConsumer>,
    /// The settings that the component wants for its consumers.
    consumer_config: consumer::Config,
    /// The consumers that have been read, by name.
    consumers: Mutex<BTreeMap<String, KnownConsumer>>,
    /// By name: since when a consumer that is to skip the backlog could not be created. What follows is no backlog.
    wanted_since: Mutex<BTreeMap<String, DateTime>>,
    /// `None` if the component does not say.
    concurrency: Option<Concurrency>,
    /// The bits a second that a reader takes at most. The server limits only push consumers.
    rate: Option<NonZeroU64>,
}

/// The consumer that a component names in `durableName`.
struct NamedConsumer {
    name: String,
    /// The one group that reads it. Other groups get consumers of their own.
    group: String,
}

/// The values of the setting `concurrency`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Concurrency {
    Single,
    Parallel,
}

impl JetStream {
    pub(crate) fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let server = Arc::new(NatsServer::read(settings, context)?);
        context.offer_ping(&server, |server| async move { server.connection().await.map(drop) });

        let word = |name| settings.text(name).map(str::to_ascii_lowercase).unwrap_or_default();
        let number = |name, least| settings.integer(name, least..=i64::MAX);
        if !matches!(&*word("ackPolicy"), "" | "explicit" | "all" | "none") {
            return Err(settings.malformed("ackPolicy", "explicit, all or none"));
        }

        let concurrency = match &*word("concurrency") {
            "" => None,
            "single" => Some(Concurrency::Single),
            "parallel" => Some(Concurrency::Parallel),
            _ => return Err(settings.malformed("concurrency", "single or parallel")),
        };

        let time = |name, text: &str| {
            let read = spellings::duration_or(text.trim(), Duration::from_nanos(1));
            read.map_err(|_| settings.malformed(name, "a time, such as 30s"))
        };
        let backoff = settings.text("backOff").unwrap_or_default().split(',');
        let backoff: Result<_, _> = backoff
            .filter(|text| !text.trim().is_empty())
            .map(|text| time("backOff", text))
            .collect();

        let mut consumer_config = consumer::Config {
            deliver_policy: deliver_policy(settings)?,
            ack_policy: AckPolicy::Explicit,
            ack_wait: match settings.text("ackWait") {
                Some(text) => time("ackWait", text)?,
                None => Duration::ZERO,
            },
            max_deliver: number("maxDeliver", -1)?.unwrap_or_default(),
            max_ack_pending: number("maxAckPending", -1)?.unwrap_or_default(),
            num_replicas: settings
                .integer("replicas", 0..=5)?
                .and_then(|count| usize::try_from(count).ok())
                .unwrap_or_default(),
            memory_storage: settings.switch("memoryStorage")?.unwrap_or_default(),
            backoff: backoff?,
            ..consumer::Config::default()
        };

        // The server refuses more delays than there are redeliveries.
        if let Ok(deliveries @ 1..) = usize::try_from(consumer_config.max_deliver) {
            consumer_config.backoff.truncate(deliveries - 1);
        }

        let rate = number("rateLimit", 0)?.and_then(|rate| NonZeroU64::new(rate.unsigned_abs()));
        let group = settings.text("consumerID").unwrap_or(&context.app_id);
        Ok(Self {
            context: context.clone(),
            publisher: Publisher::new(Arc::clone(&server)),
            server,
            stream: settings.text("streamName").map(str::to_owned),
            durable: settings
                .text("durableName")
                .map(|name| NamedConsumer { name: name.to_owned(), group: group.to_owned() }),
            consumer_config,
            consumers: Mutex::default(),
            wanted_since: Mutex::default(),
            concurrency,
            rate,
        })
    }

    /// The name of a group's consumer.
    fn consumer_name(&self, topic: &str, group: &str) -> String {
        match &self.durable {
            Some(durable) if durable.group == group => durable.name.clone(),
            _ => format!("{}@{}", escaped(topic), escaped(group)),
        }
    }

    /// The name of the stream that keeps `topic`.
    async fn stream_name(
        &self,
        connection: &NatsConnection,
        topic: &str,
    ) -> Result<String, NatsError> {
        if let Some(name) = &self.stream {
            return Ok(name.clone());
        }
        let answer = connection.jetstream.stream_by_subject(topic).await;
        answer.map_err(|error| match error.kind() {
            GetStreamByNameErrorKind::NotFound => NatsError::NoStream { topic: topic.to_owned() },
            _ => NatsError::client(&error),
        })
    }

    /// Notes that an attempt to read `topic`, which began at `began`, has failed.
    fn note_failure(
        &self,
        topic: &str,
        group: &str,
        began: Wall,
        error: &NatsError,
    ) -> SubscribeError {
        let policy = self.consumer_config.deliver_policy;
        // `last` asks for an earlier event too, unless there is no stream that could have one.
        let is_start_noted =
            policy == DeliverPolicy::New || skips_backlog(policy) && error.lacks_stream();
        if is_start_noted && let Ok(began) = from_nanos(i128::from(began.0) * 1_000_000) {
            self.wanted_since.lock().entry(self.consumer_name(topic, group)).or_insert(began);
        }
        SubscribeError::External(error.to_string())
    }

    /// Binds to the consumer, and creates it if it is missing.
    async fn bind(
        &self,
        connection: &NatsConnection,
        topic: &str,
        group: &str,
    ) -> Result<(Source, consumer::Info), NatsError> {
        let stream = self.stream_name(connection, topic).await?;
        let name = self.consumer_name(topic, group);
        let handle = connection.jetstream.get_stream_no_info(&stream).await;
        let handle = handle.map_err(|error| NatsError::client(&error))?;
        let full_name = ConsumerName { name: name.clone(), stream };

        let find = async || {
            existing(&handle, &name).await.map_err(|error| NatsError::OfConsumer {
                consumer: full_name.clone(),
                error: Box::new(error),
            })
        };
        let unsuitable = |mismatch| NatsError::Unsuitable { consumer: full_name.clone(), mismatch };

        let mut current = find().await?;
        if current.is_none()
            && let Err(why) = self.create(&handle, &full_name, topic).await
        {
            // Another subscription may have been faster.
            current = Some(find().await?.ok_or(why)?);
        }

        match current {
            // It has just been created, with the component's settings.
            None => {}
            Some(current) if current.config.filter_subject.is_empty() => {
                return Err(unsuitable(Mismatch::NoFilter(topic.to_owned())));
            }
            Some(current) if current.config.filter_subject != topic => {
                return Err(unsuitable(Mismatch::OtherSubject(current.config.filter_subject)));
            }
            // A push consumer, as Dapr creates them, is read as it is.
            Some(current) if current.config.deliver_subject.is_some() => {
                if current.config.ack_policy != AckPolicy::Explicit || current.config.headers_only {
                    tracing::warn!(
                        "{full_name} loses data: it does not acknowledge each event by itself, or delivers only headers; delete it, or choose another durableName"
                    );
                }
                let pushed: Consumer<push::Config> =
                    handle.get_consumer(&name).await.map_err(|error| NatsError::client(&*error))?;
                let messages =
                    pushed.messages().await.map_err(|error| NatsError::client(&error))?;
                return Ok((Source::Push(Box::new(messages)), current));
            }
            Some(current) if current.config.ack_policy != AckPolicy::Explicit => {
                return Err(unsuitable(Mismatch::AckPolicy));
            }
            Some(current) if current.config.headers_only => {
                return Err(unsuitable(Mismatch::HeadersOnly));
            }
            Some(current) if !current.config.priority_groups.is_empty() => {
                return Err(unsuitable(Mismatch::PriorityGroups));
            }
            Some(current) => {
                update(&handle, &current, &self.consumer_config, &self.server.origin).await?
            }
        }

        let consumer: Consumer<pull::Config> =
            handle.get_consumer(&name).await.map_err(|error| NatsError::client(&*error))?;
        let info = consumer.cached_info().clone();
        Ok((Source::Pull { consumer: Box::new(consumer), batch: None }, info))
    }

    async fn delete_consumer(&self, topic: &str, group: &str) -> Result<(), NatsError> {
        let connection = self.server.connection().await?;
        let stream = self.stream_name(connection, topic).await?;
        let handle = connection.jetstream.get_stream_no_info(stream).await;
        let handle = handle.map_err(|error| NatsError::client(&error))?;
        let name = self.consumer_name(topic, group);
        self.consumers.lock().remove(&name);
        handle.delete_consumer(&name).await.map(drop).map_err(|error| NatsError::client(&error))
    }

    /// The terms of the consumer `info`, after its limit on deliveries was lifted if that is possible.
    async fn terms(&self, connection: &NatsConnection, info: &consumer::Info) -> Terms {
        let lifted = lift(connection, info, self.consumer_config.max_deliver).await;
        if let (Err(why), Some(max)) = (&lifted, deliveries_max(&info.config)) {
            let consumer::Info { name, stream_name: stream, .. } = info;
            tracing::warn!(%why,
                "the consumer {name} keeps its max_deliver, so NATS drops an event after {max} deliveries, even interrupted ones, without a dead letter: run `nats consumer edit {stream} {name} --max-deliver=-1`, and set maxDeliver in the component {}",
                self.server.origin
            );
        }
        Terms::of(lifted.as_ref().unwrap_or(&info.config), &self.consumer_config, self.rate)
    }

    async fn create(
        &self,
        handle: &Stream<()>,
        full_name: &ConsumerName,
        topic: &str,
    ) -> Result<(), NatsError> {
        let ConsumerName { name, stream } = full_name;
        let mut config = consumer::Config {
            durable_name: Some(name.clone()),
            filter_subject: topic.to_owned(),
            ..self.consumer_config.clone()
        };

        let earlier = self.consumers.lock().get(name).cloned();
        if let Some(earlier) = earlier {
            config.deliver_policy = earlier.resumption(handle, config.deliver_policy).await?;
            tracing::warn!(
                from = ?config.deliver_policy,
                "the consumer {name} is missing in the stream {stream}, and is created again; events may be repeated {}",
                self.server.origin
            );
        } else if let Some(&start_time) = self.wanted_since.lock().get(name) {
            config.deliver_policy = DeliverPolicy::ByStartTime { start_time };
        }

        let config = lifted(config, self.consumer_config.max_deliver);
        // Any other request would change a consumer that another subscription has just created, even its subject.
        handle.create_consumer_strict(config).await.map(drop).map_err(|error| match error.kind() {
            ConsumerCreateStrictErrorKind::JetStream(cause)
                if cause.error_code() == ErrorCode::STREAM_NOT_FOUND =>
            {
                NatsError::NoNamedStream { stream: stream.clone(), topic: topic.to_owned() }
            }
            _ => NatsError::OfConsumer {
                consumer: full_name.clone(),
                error: Box::new(NatsError::client(&error)),
            },
        })
    }
}

impl ExternalBroker for JetStream {
    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move { self.publisher.publish(topic, &messages).await })
    }

    fn check<'a>(
        &'a self,
        topic: &'a str,
        message: &'a NewMessage,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            // A smaller message is not worth a wait for the first connection.
            if message.data.len() <= SMALL_BYTES {
                return Ok(());
            }
            let bytes = message.data.len() + header_bytes(&headers(topic, message));
            match self.server.message_bytes_max().await {
                Some(max) if bytes > max => Err(PublishError::Invalid(format!(
                    "a message of {bytes} bytes is larger than the max_payload of NATS ({max})"
                ))),
                _ => Ok(()),
            }
        })
    }

    fn is_compacted<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, bool> {
        let stream_config = async {
            let connection = self.server.connection().await.ok()?;
            let name = self.stream_name(connection, topic).await.ok()?;
            let stream = connection.jetstream.get_stream_no_info(name).await.ok()?;
            Some(stream.get_info().await.ok()?.config)
        };
        Box::pin(async {
            let world = &*self.context.world;
            let due = Deadline::after(world, SETTINGS_TIMEOUT);
            let config = within(world, due, Box::pin(stream_config)).await.ok().flatten();
            config.is_some_and(|config| {
                config.max_messages_per_subject == 1 && !config.discard_new_per_subject
            })
        })
    }

    fn read<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        Box::pin(async move {
            let began = self.context.world.wall();
            let failed = |error: NatsError| self.note_failure(topic, group, began, &error);
            let connection = self.server.connection().await.map_err(failed)?;
            let mut disconnects = connection.disconnects.clone();
            disconnects.mark_unchanged();

            let name = self.consumer_name(topic, group);
            let permissions = connection.permissions.clone();
            let publishes_to = |subject: &str| {
                concerns_consumer(subject, &name)
                    || subject.ends_with(".STREAM.NAMES")
                    || subject.contains(".STREAM.INFO.")
            };

            let source = permissions.guard(publishes_to, self.bind(connection, topic, group)).await;
            let source = source.unwrap_or_else(|violation| Err(violation.into()));
            let (source, info) = source.map_err(|error| failed(self.server.locate(error)))?;
            self.wanted_since.lock().remove(&name);

            let terms = self.terms(connection, &info).await;
            let server = Arc::clone(&self.server);
            let consumer = KnownConsumer::of(&info, connection, self.consumers.lock().get(&name));
            consumer.unsettled.trim(self.context.world.mono());
            self.consumers.lock().insert(name.clone(), consumer.clone());

            let addresses =
                server.addresses.iter().map(|at| format!("{}:{} ", at.host(), at.port()));
            let system = addresses.chain([info.stream_name.clone()]).collect();
            let shared = sharing::Source { system, topic: topic.to_owned(), group: name };
            let membership = Membership::join(&self.context, shared, group);

            // Only a stream that was found by its subject can lose the topic to another.
            let follows_subject = self.stream.is_none();
            let member = JetStreamReader::new(
                source,
                disconnects,
                terms,
                &consumer,
                permissions,
                server,
                membership,
            )
            .noting(skips_backlog(self.consumer_config.deliver_policy).then(|| consumer.clone()))
            .following(follows_subject.then_some(consumer));
            Ok(Arc::new(member) as Arc<dyn Reader>)
        })
    }

    fn list_topics<'a>(
        &'a self,
        prefix: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>, ListTopicsError>> {
        Box::pin(async move {
            if self.consumer_config.deliver_policy != DeliverPolicy::All {
                let remedy = "set deliverPolicy: all in the component, or the first events of a new subject would be skipped";
                return Err(ListTopicsError::Unsupported(remedy.to_owned()));
            }

            let connection = self.server.connection().await;
            let connection =
                connection.map_err(|error| ListTopicsError::Failed(error.to_string()))?;
            let mut topics =
                subjects::stored(&connection.jetstream, self.stream.as_deref(), prefix).await?;
            // A stream forgets a subject with its last message. The subject stays a topic, so that its next message is read at once.
            topics.extend(self.consumers.lock().values().map(|known| known.subject.clone()));
            Ok(topics)
        })
    }

    fn in_flight(&self, general: Option<u32>) -> Option<u32> {
        match self.concurrency {
            Some(Concurrency::Parallel) => general,
            Some(Concurrency::Single) => Some(1),
            None => general.or(Some(1)),
        }
    }

    fn is_ordered(&self) -> bool {
        self.concurrency == Some(Concurrency::Single)
    }

    fn forget<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
    ) -> BoxFuture<'a, Result<(), ConnectorError>> {
        Box::pin(
            async move { self.delete_consumer(topic, group).await.map_err(ConnectorError::new) },
        )
    }
}

/// Where in the stream a new group starts to read.
fn deliver_policy(settings: &Settings<'_>) -> Result<DeliverPolicy, Issue> {
    let malformed = |wanted: &str| Err(settings.malformed("deliverPolicy", wanted));
    let number = |name, least| settings.integer(name, least..=i64::MAX);
    let word = settings.text("deliverPolicy").map(str::to_ascii_lowercase);
    Ok(match word.as_deref() {
        None | Some("all") => DeliverPolicy::All,
        Some("last") => DeliverPolicy::Last,
        Some("new") => DeliverPolicy::New,
        Some("sequence") => {
            match number("startSequence", 1)?.and_then(|number| u64::try_from(number).ok()) {
                Some(start_sequence) => DeliverPolicy::ByStartSequence { start_sequence },
                None => return malformed("startSequence beside it"),
            }
        }
        Some("time") => {
            let start = number("startTime", 0)?;
            match start.map(|seconds| from_nanos(i128::from(seconds) * 1_000_000_000)) {
                Some(Ok(start_time)) => DeliverPolicy::ByStartTime { start_time },
                _ => return malformed("startTime beside it, in seconds since 1970"),
            }
        }
        Some(_) => return malformed("all, last, new, sequence or time"),
    })
}

/// Escapes `name` for use in a consumer name: illegal bytes are written in hexadecimal.
fn escaped(name: &str) -> String {
    let plain =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_') || !byte.is_ascii();
    let mut text = Vec::with_capacity(name.len());
    for byte in name.bytes() {
        if plain(byte) {
            text.push(byte);
        } else {
            text.extend(format!("={byte:02X}").into_bytes());
        }
    }
    String::from_utf8_lossy(&text).into_owned()
}

#[cfg(test)]
mod tests {
    use super::escaped;

    #[test]
    fn different_topics_get_different_consumer_names() {
        assert_eq!(escaped("orders.new"), "orders=2Enew");
        assert_eq!(escaped("a=2Eb"), "a=3D2Eb");
        assert_eq!(escaped("gr\u{fc}n_1-x"), "gr\u{fc}n_1-x");
    }
}

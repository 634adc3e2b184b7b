//! The Kafka binding: writes to a topic (`create`), and delivers the messages of other topics to the app.

use super::{
    cluster::Cluster,
    options::time,
    reader, record,
    registry::{Registry, SCHEMA_TYPE, Versions},
};
use crate::{ConnectorContext, absence::until_gone};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use outrigger_bindings::{Binding, BindingError, Event, Handler, Input, Output, Request, Response};
use outrigger_events::{
    ConnectorError, NewMessage, PublishError, Reader, Received, dead_letter::REDRIVE_GROUP,
};
use outrigger_kernel::{BoxFuture, Deadline, within};
use outrigger_resources::{Issue, Settings};
use outrigger_work::LoopBackoff;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// Default delay before a message is redelivered.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Upper bound of that delay.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// Delay before a failed reader is replaced.
const REOPEN_DELAY: Duration = Duration::from_secs(1);
/// How often the reader is asked whether it is stalled.
const STALL_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of messages read at once. The app handles one message of each partition at a time.
const READ_MAX: usize = 100;
/// No more is read while the unhandled messages take this much memory. The reader keeps those of its partitions below that.
const HELD_BYTES_MAX: usize = 32 * 1024 * 1024;
/// What a message is taken to need at least.
const MESSAGE_BYTES_MIN: usize = 1024;

/// The binding that a component describes.
pub(crate) fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Binding, Issue> {
    let cluster = Cluster::open(settings, context)?;
    let registry = cluster.registry(settings.text(SCHEMA_TYPE));
    let registry = registry.map_err(|why| settings.unusable(SCHEMA_TYPE, &why.to_string()))?;

    let group = cluster.options.group.as_deref().or(settings.text("consumerID"));
    let group = group.unwrap_or(&context.app_id).to_owned();
    let has_retries = settings.switch("consumeRetryEnabled")?.unwrap_or(true);
    let retry_delay = time(settings, "consumeRetryInterval", Duration::from_millis(1))?;
    let names = settings.text("topics").unwrap_or_default().split(',').map(str::trim);
    let topics: Vec<String> = names.filter(|name| !name.is_empty()).map(str::to_owned).collect();

    let output = settings.text("publishTopic").map(|topic| {
        let writer = Writer { cluster: Arc::clone(&cluster), topic: topic.trim().to_owned() };
        Arc::new(writer) as Arc<dyn Output>
    });

    let input = (!topics.is_empty()).then(|| {
        let retry_delay = has_retries.then_some(retry_delay.unwrap_or(RETRY_DELAY));
        Arc::new(Topics {
            cluster,
            registry,
            topics,
            group,
            retry_delay,
            topics_tried: AtomicUsize::new(0),
        }) as Arc<dyn Input>
    });
    Ok(Binding { output, input })
}

/// Writes to a topic.
struct Writer {
    cluster: Arc<Cluster>,
    topic: String,
}

impl Output for Writer {
    fn operations(&self) -> Vec<&'static str> {
        vec!["create"]
    }

    fn invoke(
        &self,
        request: Request,
        due: Deadline,
    ) -> BoxFuture<'_, Result<Response, BindingError>> {
        Box::pin(async move {
            let Request { data, metadata, .. } = request;
            let message = NewMessage { data, metadata, ..NewMessage::default() };
            let sending = async {
                let record =
                    record::outgoing(&self.cluster, &self.topic, message, Versions::Latest).await?;
                self.cluster.send(&self.topic, &[record]).await
            };
            match within(&*self.cluster.context.world, due, sending).await {
                Ok(Ok(())) => Ok(Response::default()),
                Ok(Err(error)) => Err(match error {
                    PublishError::Invalid(why) => BindingError::Invalid(why),
                    PublishError::Unavailable(why) => BindingError::Unavailable(why),
                    other => BindingError::Failed(other.to_string()),
                }),
                Err(elapsed) => Err(BindingError::Failed(elapsed.to_string())),
            }
        })
    }
}

/// A message whose handling has ended.
struct Handled {
    lane: Option<u64>,
    /// What it counted towards [`HELD_BYTES_MAX`].
    bytes: usize,
    outcome: Result<(), ConnectorError>,
}

/// Reads topics.
struct Topics {
    cluster: Arc<Cluster>,
    registry: Option<Arc<Registry>>,
    topics: Vec<String>,
    group: String,
    /// Delay before a redelivery; `None` if retries are off.
    retry_delay: Option<Duration>,
    /// For how many topics the first attempt to read has ended.
    topics_tried: AtomicUsize,
}

impl Input for Topics {
    fn is_starting(&self) -> bool {
        let is_untried = self.topics_tried.load(Ordering::Acquire) < self.topics.len();
        // A group that starts at the oldest message misses none, whenever it first reads.
        !self.cluster.options.from_oldest
            && (is_untried || self.cluster.is_storing_first_position())
    }

    fn run(&self, handler: Arc<dyn Handler>) -> BoxFuture<'_, String> {
        Box::pin(async move {
            join_all(self.topics.iter().map(|topic| self.read(topic, &*handler))).await;
            "there is no topic to read".to_owned()
        })
    }
}

impl Topics {
    /// Reads forever, and replaces the reader whenever it fails.
    async fn read(&self, topic: &str, handler: &dyn Handler) {
        let mut is_first = true;
        loop {
            let opened =
                reader::open(&self.cluster, topic, &self.group, self.registry.clone()).await;
            if std::mem::take(&mut is_first) {
                self.topics_tried.fetch_add(1, Ordering::Release);
            }

            let why = match opened {
                Ok(reader) => self.deliver(&reader, handler).await.map(|error| error.to_string()),
                Err(fault) => Some(fault.to_string()),
            };
            let component = &*self.cluster.context.component;
            let Some(why) = why else {
                tracing::warn!(
                    component,
                    topic,
                    "the app is away, or the binding is ending; others may read"
                );
                handler.until_ready().await;
                continue;
            };

            tracing::warn!(component, topic, why, "not reading; trying again until it works");
            handler.report_stall(&why);
            self.cluster.context.world.sleep(REOPEN_DELAY).await;
        }
    }

    /// Delivers messages, partitions concurrently and each in order. Returns why the reader has failed, or `None` if the app
    /// is gone.
    async fn deliver(&self, reader: &dyn Reader, handler: &dyn Handler) -> Option<ConnectorError> {
        let ending = &CancellationToken::new();
        let mut gone = Box::pin(until_gone(&*self.cluster.context.world, handler));

        // The messages that wait, for each partition that has one in `handling`.
        let mut lanes: BTreeMap<Option<u64>, VecDeque<Received>> = BTreeMap::new();
        let mut handling = FuturesUnordered::new();
        let mut held_bytes = 0;
        let weight = |message: &Received| message.data.len().max(MESSAGE_BYTES_MIN);
        let handle = |message: Received| async move {
            let lane = message.lane;
            let bytes = weight(&message);
            let outcome = self.handle(message, reader, handler, ending).await;
            Handled { lane, bytes, outcome }
        };

        let world = &*self.cluster.context.world;
        let mut reading = reader.next(READ_MAX);
        let mut stall_check = world.sleep(STALL_INTERVAL);
        let why = loop {
            tokio::select! {
                biased;
                Some(Handled { lane, bytes, outcome }) = handling.next() => {
                    if let Err(why) = outcome {
                        break Some(why);
                    }
                    held_bytes -= bytes;
                    match lanes.get_mut(&lane).and_then(VecDeque::pop_front) {
                        Some(message) => handling.push(handle(message)),
                        None => drop(lanes.remove(&lane)),
                    }
                }
                () = &mut gone => break None,
                () = &mut stall_check => {
                    stall_check = world.sleep(STALL_INTERVAL);
                    if let Some((_, why)) = reader.stall().lasting(world.wall()) {
                        handler.report_stall(why);
                    }
                }
                read = &mut reading, if held_bytes < HELD_BYTES_MAX => {
                    let messages = match read {
                        Ok(messages) => messages,
                        Err(why) => break Some(why),
                    };
                    for message in messages {
                        held_bytes += weight(&message);
                        if let Some(waiting) = lanes.get_mut(&message.lane) {
                            waiting.push_back(message);
                        } else {
                            lanes.insert(message.lane, VecDeque::new());
                            handling.push(handle(message));
                        }
                    }
                    reading = reader.next(READ_MAX);
                }
            }
        };

        // Calls of the app that have begun run to their end, so that their messages can be settled. No others begin.
        ending.cancel();
        while handling.next().await.is_some() {}
        why
    }

    /// Delivers a message and settles it, unless its partition is revoked or the reader is `ending` first.
    async fn handle(
        &self,
        mut message: Received,
        reader: &dyn Reader,
        handler: &dyn Handler,
        ending: &CancellationToken,
    ) -> Result<(), ConnectorError> {
        let world = &*self.cluster.context.world;
        let receipt = message.receipt;

        // A redriven dead letter is for the group that gave up on it. The others have had it, and only settle it.
        let is_for_others =
            message.metadata.remove(REDRIVE_GROUP).is_some_and(|group| group != self.group);

        let first_pause = self.retry_delay.unwrap_or(RETRY_DELAY);
        let mut backoff = LoopBackoff::new(first_pause, RETRY_DELAY_MAX.max(first_pause));
        loop {
            let ready = ending.run_until_cancelled(handler.until_ready()).await;
            if ready.is_none() || !reader.begin(receipt) {
                return Ok(());
            }

            let is_first = backoff.failures() == 0;
            if is_for_others || self.attempt(&message, handler, is_first).await {
                return reader.settle(vec![receipt]).await;
            }

            reader.put_off(receipt);
            ending.run_until_cancelled(world.sleep(backoff.fail())).await;
            self.decode_again(&mut message).await;
        }
    }

    /// Gives `message` to the app, if it could be decoded. Returns whether the binding is done with it.
    async fn attempt(&self, message: &Received, handler: &dyn Handler, is_first: bool) -> bool {
        let component = &*self.cluster.context.component;
        let may_skip = self.retry_delay.is_none();
        let Some(why) = &message.damage else {
            let event = Event { data: message.data.clone(), metadata: message.metadata.clone() };
            // Only a message that the app has received may be skipped.
            return handler.offer(event).await.is_some_and(|handled| handled.is_ok() || may_skip);
        };
        if may_skip {
            tracing::warn!(component, id = message.id, why, "a message is skipped");
            return true;
        }

        let stall = format!(
            "the record {} holds up its partition: {why}; register its schema, or move the group past it",
            message.id
        );
        if is_first {
            tracing::error!(component, "{stall}");
        }
        handler.report_stall(&stall);
        false
    }

    /// Tries again to decode a damaged message: the registry may have learnt of its schema since.
    async fn decode_again(&self, message: &mut Received) {
        if let Some(registry) = &self.registry
            && message.damage.take().is_some()
            && let Err(why) = Box::pin(registry.decode(message)).await
        {
            message.damage = Some(why.to_string());
        }
    }
}

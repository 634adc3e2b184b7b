//! Reads a topic for the runtime itself: its events start instances, or are replies to the events of sagas.

use super::{
    app_wait::AppWait,
    duties::{Duties, Duty, Stages},
    starts::start,
    stream_events::StreamEvent,
};
use crate::engine::short_hash;
use base64::{Engine, engine::general_purpose::STANDARD};
use futures_util::future::join_all;
use outrigger_events::{
    AnyBroker, Consumer, Delivery, EventIdentity, REPLY_GROUP, StoreError, SubscribeError,
    SubscribeOptions, SubscriptionHandle, Verdict,
    api::{GroupConflict, HandledBy, PubsubComponent, ReservedTopics, in_process, retry_policy},
};
use outrigger_kernel::{BoxFuture, Wall, non_default_namespace};
use outrigger_resources::{
    json::{Json, without_bom},
    saga::{TopicName, Trigger},
};
use outrigger_server::{
    Host, names,
    problems::{ListedProblem, Reported, Severity, report},
    trace::Trace,
};
use outrigger_workflow::WorkflowError;
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// How many events of a topic are handled at once.
const IN_FLIGHT: u32 = 64;
/// The type of the event that tells of the deletion of a stream.
const STREAM_DELETED: &str = "outrigger.stream.deleted";
/// The longest id of an event that an instance passes on.
const ID_BYTES_MAX: usize = 1_024;
/// The pause before another attempt to subscribe, and how long the events in flight have at a stop.
const PAUSE: Duration = Duration::from_secs(1);

/// The name of a consumer group, without the component's `consumerID` that may stand before it.
pub(super) fn stable_group(app_id: &str, purpose: &str) -> String {
    format!("{app_id}--{purpose}")
}

/// The purpose of the group that reads replies. Without the namespace, the app of the same id in another would take a share of them.
pub(super) fn reply_group_in(namespace: &str) -> String {
    match non_default_namespace(namespace) {
        None => REPLY_GROUP.to_owned(),
        Some(namespace) => format!("{namespace}--{REPLY_GROUP}"),
    }
}

/// Whether `group` is `stable_name`, with any `consumerID` or none.
pub(super) fn is_group_of(group: &str, stable_name: &str) -> bool {
    group.strip_suffix(stable_name).is_some_and(|id| id.is_empty() || id.ends_with("--"))
}

/// Subscribes until the duty stops: again when the broker changes, or the subscription ends.
pub(super) async fn run(host: &Arc<Host>, duty: &Duty, stages: &Stages) {
    let (topic, purpose, dead_letter_topic) = match duty {
        Duty::Replies(topic) => (topic, reply_group_in(&host.namespace), None),
        Duty::Trigger { name, suffix, trigger, .. } => {
            let Trigger::Topic { topic, dead_letter_topic, .. } = &**trigger else { return };
            (topic, Duties::first_name(host, name) + suffix, dead_letter_topic.clone())
        }
    };
    let Some(mut reloads) = Duties::of(host).map(|duties| duties.versions.subscribe()) else {
        return;
    };

    let find = || host.components.load().of::<PubsubComponent>().get(&topic.pubsub).cloned();
    let reader =
        Arc::new(Reader { host: Arc::clone(host), duty: duty.clone(), stop: stages.stop.clone() });
    let mut problem: Option<(String, Reported)> = None;
    let mut wait = AppWait::new(stages.since);
    while !stages.stop.is_cancelled() {
        let subscribing =
            subscribe(&reader, find(), topic, (&purpose, dead_letter_topic.clone()), &mut wait);
        let Some(subscribed) = stages.stop.run_until_cancelled(subscribing).await else { return };
        let (component, handle) = match subscribed {
            Ok(subscribed) => subscribed,
            Err(error) => {
                let why = error.to_string();
                let is_current = |document: &outrigger_resources::saga::WorkflowResource| {
                    document.saga.as_ref().is_some_and(|saga| saga.reply_topics().contains(topic))
                };

                // The broker of an earlier version of a saga may have been removed for good.
                let is_needed = !matches!(duty, Duty::Replies(_))
                    || host.components.load().workflows.iter().any(is_current);
                if is_needed && problem.as_ref().is_none_or(|(cause, _)| *cause != why) {
                    let what =
                        format!("{}/{} is not read for {purpose}", topic.pubsub, topic.topic);
                    tracing::warn!(app_id = &*host.app_id, "{what}: {why}");
                    let listed = ListedProblem::new(
                        Severity::Error,
                        "trigger-not-served",
                        &host.storage_name(),
                        what,
                    );
                    let listed = listed.since(host.world.wall()).cause(why.clone());

                    // The earlier entry goes first, since both are about the same trigger.
                    drop(problem.take());
                    problem = Some((why, report(host, listed.next("outrigger saga check"))));
                }
                stages.stop.run_until_cancelled(host.world.sleep(PAUSE)).await;
                continue;
            }
        };
        problem = None;
        stages.ready.cancel();

        let is_same = |new: Arc<PubsubComponent>| {
            new.broker.is(&component.broker)
                && new.inbound.retry == component.inbound.retry
                && (&new.consumer_group, &new.scopes)
                    == (&component.consumer_group, &component.scopes)
        };

        let changed =
            async { while find().is_some_and(is_same) && reloads.changed().await.is_ok() {} };
        tokio::select! {
            biased;
            () = stages.stop.cancelled() => {}
            () = handle.ended() => {}
            () = component.until_forbidden(&host.app_id, &topic.topic) => {}
            () = until_app_subscribes(host, topic), if component.broker.is_external() => {}
            () = changed => {}
        }
        handle.stop(PAUSE).await;
    }
}

/// Returns when a new version of the app wants a topic that is [reserved](ReservedTopics).
async fn until_app_subscribes(host: &Host, TopicName { pubsub, topic }: &TopicName) {
    while !matches!(
        ReservedTopics::against_runtime(host, pubsub, topic),
        Some(GroupConflict::With(_))
    ) {
        host.world.sleep(PAUSE).await;
    }
}

/// Why a topic is not read.
#[derive(Debug, thiserror::Error)]
enum NotRead {
    #[error("the app has no pub/sub component {0}")]
    NoComponent(String),
    #[error("the scopes of the component do not allow the app to subscribe to it")]
    OutOfScope,
    #[error(transparent)]
    Reserved(#[from] GroupConflict),
    /// The dead-letter topic cannot be used, for this reason.
    #[error("{0}")]
    DeadLetterTopic(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Broker(#[from] SubscribeError),
}

async fn subscribe(
    reader: &Arc<Reader>,
    component: Option<Arc<PubsubComponent>>,
    TopicName { pubsub, topic }: &TopicName,
    (purpose, dead_letter_topic): (&str, Option<String>),
    wait: &mut AppWait,
) -> Result<(Arc<PubsubComponent>, SubscriptionHandle), NotRead> {
    let app_id = &*reader.host.app_id;
    let component = component.ok_or_else(|| NotRead::NoComponent(pubsub.clone()))?;
    if !component.can_subscribe(app_id, topic) {
        return Err(NotRead::OutOfScope);
    }
    wait.until_readable(&reader.host, pubsub, topic).await?;
    let embedded = match &component.broker {
        AnyBroker::Embedded(broker) => Some(broker),
        AnyBroker::External(_) => None,
    };

    // Several apps may have the same `consumerID`. One that ends with the runtime would lose the events of each restart.
    let consumer_id = &component.consumer_group;
    let stable_name = stable_group(app_id, purpose);
    let mut group = if consumer_id == app_id
        || embedded.is_some_and(|broker| broker.is_temporary(consumer_id))
    {
        stable_name.clone()
    } else {
        format!("{consumer_id}--{stable_name}")
    };

    if let (Some(broker), Duty::Trigger { reads_history, .. }) = (embedded, &reader.duty) {
        // A trigger is not new because its `consumerID` is, as `{podName}` is at each deploy. It keeps its group, with the failed events.
        let is_same_trigger = |other: &str| is_group_of(other, &stable_name);
        let earlier = broker.earlier_group(topic, &component.app, &group, &is_same_trigger).await;
        group = earlier?.unwrap_or(group);
        if !*reads_history {
            broker.register_at_end(topic, &group, wait.since).await?;
        }
    }

    component
        .check_dead_letter_topic(dead_letter_topic.as_deref())
        .map_err(|why| NotRead::DeadLetterTopic(why.to_string()))?;
    let mut options = SubscribeOptions::new(topic, group).skipping();
    options.max_in_flight = IN_FLIGHT;
    options.app.clone_from(&component.app);

    // Without a dead-letter topic, the policy's limit on retries would lose events whenever the store is down.
    if dead_letter_topic.is_some() {
        options.retry = retry_policy(&component, true);
    }
    options.dead_letter_topic = dead_letter_topic;
    let consumer =
        in_process(&reader.host, &component, topic, Arc::clone(reader) as _, HandledBy::Runtime);
    let handle = component.broker.subscribe(options, consumer).await;
    Ok((component, handle?))
}

struct Reader {
    host: Arc<Host>,
    duty: Duty,
    stop: CancellationToken,
}

impl Consumer for Reader {
    fn is_trigger(&self) -> bool {
        matches!(self.duty, Duty::Trigger { .. })
    }

    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(join_all(batch.into_iter().map(async |delivery| {
            let event = event_of(&delivery);
            match &self.duty {
                _ if self.stop.is_cancelled() => Verdict::Release,
                Duty::Replies(_) => self.reply(&event).await,
                Duty::Trigger { name, suffix, trigger, .. } => {
                    self.start((name, suffix), trigger, event, delivery.published_at).await
                }
            }
        })))
    }
}

/// The message as a CloudEvent. One that is none is the data of an event, whose attributes may be in the metadata. Binary
/// data becomes a text in Base64.
fn event_of(delivery: &Delivery) -> Json {
    let content = match str::from_utf8(&delivery.data) {
        Ok(_) => Json::or_text(without_bom(&delivery.data)),
        Err(_) => Value::from(STANDARD.encode(&delivery.data)).into(),
    };
    let event = Json::from(json!({ "id": delivery.id, "topic": &*delivery.topic }));
    match content {
        Json::Object(members) if members.contains_key("specversion") => {
            let binary = members.get("data_base64").map(|data| ("data".to_owned(), data.clone()));
            binary
                .into_iter()
                .chain(members)
                .fold(event, |event, (name, value)| event.with(&name, value))
        }
        data => delivery.metadata.iter().fold(event.with("data", data), |event, (name, value)| {
            match name.strip_prefix("ce_").or(name.strip_prefix(names::CLOUD_EVENT_METADATA)) {
                Some(name) => event.with(name, Value::from(&**value)),
                None => event,
            }
        }),
    }
}

impl Reader {
    async fn reply(&self, event: &Json) -> Verdict {
        let cause = event[names::CAUSATION_ID].clone().into_text();
        let Some(((key, id), duties)) = cause.split_once('@').zip(Duties::of(&self.host)) else {
            return Verdict::Ack;
        };
        match duties.sagas.reply(id, key, event).await {
            Err(error @ WorkflowError::Store(_)) => Verdict::retry(error.to_string()),
            _ => Verdict::Ack,
        }
    }

    async fn start(
        &self,
        (name, suffix): (&str, &str),
        trigger: &Trigger,
        event: Json,
        published_at: Wall,
    ) -> Verdict {
        let Trigger::Topic { when, id, input, dead_letter_topic, .. } = trigger else {
            return Verdict::Ack;
        };

        // Without a dead-letter topic the event stays, and is a listed problem.
        let unusable = |why: String| {
            if dead_letter_topic.is_some() { Verdict::drop(why) } else { Verdict::retry(why) }
        };
        let text = |name: &str| event[name].clone().into_text();
        let host = &self.host;
        let scope = Json::from(json!({})).with("event", event.clone());

        // The deletion of a stream starts an instance only if `when` asks for it.
        match when
            .as_ref()
            .map_or_else(|| Ok(text("type") != STREAM_DELETED), |when| when.holds(&scope))
        {
            Ok(true) => {}
            Ok(false) => return Verdict::Ack,
            Err(why) => return unusable(why.to_string()),
        }

        // With an `id` of its own, the trigger decides which events are the same.
        let identity = EventIdentity::of(&event);
        let of_stream = if id.is_none() {
            identity.stream.map(|stream| StreamEvent { stream, published_at })
        } else {
            None
        };
        let parts = [identity.topic, identity.source, identity.id, suffix.to_owned()];
        let first_name = Duties::first_name(host, name);
        let default_id =
            || Ok(format!("{first_name}-{}", short_hash(parts.each_ref().map(String::as_bytes))));
        let id = id.as_ref().map_or_else(default_id, |id| id.text(&scope));
        let input =
            input.as_ref().map_or_else(|| Ok(event["data"].clone()), |input| input.value(&scope));
        let (id, input) = match id.and_then(|id| Ok((id, input?))) {
            Ok((id, _)) if id.is_empty() => {
                return unusable("the id of the instance is empty".to_owned());
            }
            Ok(both) => both,
            Err(why) => return unusable(why.to_string()),
        };

        let trace = Trace::from_event(
            &*host.world,
            Some(&text(names::TRACEPARENT)),
            None,
            host.settings.sampling_rate.get(),
        );

        let tags = tags_of(&event);
        let started = match of_stream {
            Some(event) => Box::pin(event.start(host, &trace, (name, id), &input, tags)).await,
            None => start(host, &trace, (name, id), &input, tags).await.map(drop),
        };
        match started {
            Ok(()) => Verdict::Ack,
            Err(fault) if fault.is_refusal() => unusable(fault.message().to_owned()),
            // Like an app that is down, a store that is down must not use up the retries of the event.
            Err(_) if dead_letter_topic.is_some() => {
                self.stop.run_until_cancelled(host.world.sleep(PAUSE)).await;
                Verdict::Release
            }
            Err(fault) => Verdict::retry(fault.message()),
        }
    }
}

/// The tags by which an instance names the event that has started it.
fn tags_of(event: &Json) -> BTreeMap<String, String> {
    let mut tags = BTreeMap::new();
    for (tag, attribute) in
        [(names::CORRELATION_ID, names::CORRELATION_ID), (names::CAUSATION_ID, "id")]
    {
        if event[attribute].is_null() {
            continue;
        }
        let id = event[attribute].clone().into_text();
        if id.len() <= ID_BYTES_MAX {
            tags.insert(tag.to_owned(), id);
        }
    }
    tags
}

//! HTTP routes for topic administration: list topics, show the statistics of consumer groups, and replay, pause, resume or
//! delete a group.

use super::{
    codes,
    component::PubsubComponent,
    messages::topics::{
        ConsumerGroupPause, ConsumerGroupPosition, DeleteGroupQuery, PauseBody, ReplayBody,
        TopicDetails, TopicList, TopicSummary,
    },
    operation::find,
    readers::Readers,
};
use crate::{
    AnyBroker, Broker, DeleteGroupError, GroupError, Place, StoreError, TAIL_GROUP, survey,
    tables::Attempts,
};
use outrigger_kernel::World;
use outrigger_keyspace::{Level, StoreFault};
use outrigger_resources::saga::Trigger;
use outrigger_server::{
    Host,
    clock::past,
    errors::{Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json},
        json::parse_object,
    },
    routes,
};
use std::{borrow::Cow, sync::Arc};

routes! {
    /// Lists the topics of an embedded broker.
    ListTopics: Read GET ALPHA1 "topics/{pubsub}" {
        console: Metrics,
        answer: Json<TopicList>,
        handler: list,
    }
    /// Returns the state of a topic and its consumer groups.
    GetTopic: Read GET ALPHA1 "topics/{pubsub}/{topic}" {
        console: Metrics,
        answer: Json<TopicDetails>,
        handler: get,
    }
    /// Moves a consumer group to another position, while its consumers run.
    ReplayTopic: Admin POST ALPHA1 "topics/{pubsub}/{topic}/replay" {
        console: Write,
        json: ReplayBody,
        answer: Json<ConsumerGroupPosition>,
        handler: replay,
    }
    /// Pauses the deliveries to a consumer group until it is resumed.
    PauseGroup: Admin POST ALPHA1 "topics/{pubsub}/{topic}/pause" {
        console: Write,
        json: PauseBody,
        answer: Json<ConsumerGroupPause>,
        handler: pause,
    }
    /// Resumes a paused consumer group.
    ResumeGroup: Admin POST ALPHA1 "topics/{pubsub}/{topic}/resume" {
        console: Write,
        json: PauseBody,
        answer: Json<ConsumerGroupPause>,
        handler: resume,
    }
    /// Has a consumer group go on without an event at which it keeps failing.
    SkipEvent: Admin DELETE ALPHA1 "topics/{pubsub}/{topic}/groups/{group}/failed/{event}" {
        answer: Empty,
        handler: skip,
    }
    /// Deletes a consumer group that has no consumer, so that no events are kept for it.
    DeleteConsumerGroup: Admin DELETE ALPHA1 "topics/{pubsub}/{topic}/groups/{group}" {
        query: DeleteGroupQuery,
        answer: Empty,
        handler: delete_group,
    }
}

/// A component with its embedded broker.
#[derive(Debug)]
pub struct EmbeddedBroker {
    /// The component.
    pub component: Arc<PubsubComponent>,
    /// Its broker.
    pub broker: Arc<Broker>,
}

impl EmbeddedBroker {
    /// The broker called `name`; fails for an external broker, whose topics cannot be inspected.
    pub fn find(host: &Host, name: &str) -> Result<Self, Fault> {
        let component = find(host, name)?;
        let AnyBroker::Embedded(broker) = &component.broker else {
            let message = format!("another system keeps the topics of {name}");
            let fault = Fault::new(&codes::TOPIC_NOT_SUPPORTED, message);
            return Err(fault.about("pubsub", name, true));
        };
        Ok(Self { broker: Arc::clone(broker), component })
    }

    /// Like [`Self::find`], and checks that the app may subscribe to `topic`.
    pub fn of_topic(host: &Host, name: &str, topic: &str) -> Result<Self, Fault> {
        let embedded = Self::find(host, name)?;
        subscribable(host, name, topic)?;
        Ok(embedded)
    }

    /// Like [`Self::of_topic`] for a dead-letter topic; for an external broker, the store of its copies.
    pub(super) fn of_dead_letters(host: &Host, name: &str, topic: &str) -> Result<Self, Fault> {
        let component = find(host, name)?;
        // The refused events are the app's own, and no scopes name their topic.
        if !(component.broker.is_external() && topic == crate::relay::REFUSED_TOPIC) {
            subscribable(host, name, topic)?;
        }
        match component.broker.dead_letter_store() {
            Some(broker) => Ok(Self { broker: Arc::clone(broker), component }),
            None => Self::find(host, name),
        }
    }

    /// Checks that the app may publish to `topic`.
    pub fn may_publish(&self, host: &Host, topic: &str) -> Result<(), Fault> {
        let may = self.component.can_publish(&host.app_id, topic);
        if may { Ok(()) } else { Err(forbidden(host, &self.component.name, topic)) }
    }
}

/// The broker called `name`, for an app that may subscribe to the topic.
pub(super) fn subscribable(
    host: &Host,
    name: &str,
    topic: &str,
) -> Result<Arc<PubsubComponent>, Fault> {
    let component = find(host, name)?;
    let may = component.can_subscribe(&host.app_id, topic);
    if may { Ok(component) } else { Err(forbidden(host, name, topic)) }
}

fn forbidden(host: &Host, pubsub: &str, topic: &str) -> Fault {
    let message = format!("topic {topic} is not allowed for app id {}", host.app_id);
    Fault::new(&codes::PUBSUB_FORBIDDEN, message).about("pubsub", pubsub, true)
}

pub(crate) fn unreadable(error: &StoreError) -> Fault {
    of_store(format!("the topic could not be read or written: {error}"), error)
}

/// A failure of a topic's route, with the status that `error` has in every block.
pub(super) fn of_store(message: String, error: &StoreError) -> Fault {
    let fault = Fault::new(&codes::TOPIC, message);
    match error.clone() {
        StoreError::Read(error) => fault.of_store(&error.into()),
        StoreError::Commit(error) => fault.of_store(&error.into()),
        StoreError::Scan(error) => fault.of_store(&error),
        StoreError::Elapsed => fault.of_store(&StoreFault::Elapsed),
        StoreError::Corrupt(_) | StoreError::Held(_) => fault,
    }
}

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListTopics>,
) -> Result<Json<TopicList>, Fault> {
    let [pubsub] = request.path()?;
    let EmbeddedBroker { component, broker } = EmbeddedBroker::find(x.host, &pubsub)?;
    let stats = broker.stats().await.map_err(|error| unreadable(&error))?;
    let seen = stats.iter().filter(|topic| component.can_subscribe(&x.host.app_id, &topic.topic));
    let topics =
        seen.map(|topic| TopicSummary { counts: topic.into(), groups: topic.groups.len() });
    Ok(Json(TopicList { topics: topics.collect() }))
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetTopic>,
) -> Result<Json<TopicDetails>, Fault> {
    let [pubsub, topic] = request.path()?;
    let embedded = EmbeddedBroker::of_topic(x.host, &pubsub, &topic)?;
    let stats = embedded.broker.topic_stats(&topic).await.map_err(|error| unreadable(&error))?;
    let stats = stats.ok_or_else(|| {
        Fault::new(&codes::TOPIC_NOT_FOUND, format!("{pubsub} has no topic {topic:?}"))
    })?;
    let counts = (&stats).into();
    Ok(Json(TopicDetails { counts, groups: stats.groups.into_iter().map(Into::into).collect() }))
}

impl ReplayBody {
    fn place(self, world: &dyn World) -> Result<Place, Fault> {
        const USAGE: &str =
            "say where the group resumes, with one of: place (start or end), offset, time, event";
        let place = self.place.map(|word| match &*word {
            "start" => Ok(Place::Start),
            "end" => Ok(Place::End),
            _ => Err(malformed(USAGE)),
        });
        let time = self.time.map(|text| past(world, &text).map(Place::Time));
        let offset = self.offset.map(Place::Offset);
        let event = self.event.map(Place::Event);
        let places = [place.transpose()?, offset, time.transpose()?, event];
        let mut places = places.into_iter().flatten();
        match (places.next(), places.next()) {
            (Some(place), None) => Ok(place),
            _ => Err(malformed(USAGE)),
        }
    }
}

async fn replay(
    x: &Exchange<'_>,
    request: Request<'_, ReplayTopic>,
) -> Result<Json<ConsumerGroupPosition>, Fault> {
    let [pubsub, topic] = request.path()?;
    let embedded = EmbeddedBroker::of_topic(x.host, &pubsub, &topic)?;
    let wanted = request.json_with(|body| parse_object(body, "a valid replay request")).await?;
    let group = wanted.group.clone();
    let place = wanted.place(&*x.host.world)?;
    if embedded
        .broker
        .has_spilled_before(&topic, &group, &place)
        .await
        .map_err(|error| fault(&error))?
    {
        return Err(malformed(
            "the long backlog of a failing key may begin before that position, and can only be skipped as a whole: skip the failing event, or replay to the start or the end",
        ));
    }

    let replayed = embedded.broker.replay(&topic, &group, &place).await;
    let replayed = replayed.map_err(|error| fault(&error))?;
    tracing::info!(%pubsub, %topic, group, ?place, "an operator moved a group's cursor");
    Ok(Json(ConsumerGroupPosition { group, offset: replayed.offset, events: replayed.messages }))
}

async fn pause(
    x: &Exchange<'_>,
    request: Request<'_, PauseGroup>,
) -> Result<Json<ConsumerGroupPause>, Fault> {
    set_paused(x, request.path()?, request.json_with(parse_group), true).await
}

async fn resume(
    x: &Exchange<'_>,
    request: Request<'_, ResumeGroup>,
) -> Result<Json<ConsumerGroupPause>, Fault> {
    set_paused(x, request.path()?, request.json_with(parse_group), false).await
}

async fn skip(x: &Exchange<'_>, request: Request<'_, SkipEvent>) -> Result<Empty, Fault> {
    let [pubsub, topic, group, event] = request.path()?;
    let embedded = EmbeddedBroker::of_topic(x.host, &pubsub, &topic)?;
    if !embedded.broker.skip(&topic, &group, &event).await.map_err(|error| fault(&error))? {
        let why = format!(
            "the group {group} of {topic} does not fail at the event {event}; `outrigger doctor` lists the failing events"
        );
        return Err(Fault::new(&codes::TOPIC_NOT_FOUND, why));
    }
    tracing::warn!(%pubsub, %topic, %group, %event, "an operator skipped an event");
    Ok(Empty)
}

async fn delete_group(
    x: &Exchange<'_>,
    request: Request<'_, DeleteConsumerGroup>,
) -> Result<Empty, Fault> {
    let [pubsub, topic, group] = request.path()?;
    let component = find(x.host, &pubsub)?;
    match &component.broker {
        // Only the groups of the app's triggers can be named, and its scopes may no longer allow the topic.
        AnyBroker::External(external) if external.broker.deletes_groups() => {
            let declared = trigger_topics(x.host, &pubsub);
            external.check_triggers(declared).map_err(not_deleted)?;
            external.delete_group(&topic, &group).await.map_err(not_deleted)?;
        }
        _ => {
            let embedded = EmbeddedBroker::of_topic(x.host, &pubsub, &topic)?;
            let is_forced = request.query().force.get() == Some("true");
            delete_embedded_group(x.host, &embedded.broker, &topic, &group, is_forced).await?;
        }
    }
    tracing::info!(%pubsub, %topic, %group, "a group was deleted by an operator");
    Ok(Empty)
}

/// The topic of each trigger on `pubsub`.
fn trigger_topics(host: &Host, pubsub: &str) -> Vec<String> {
    let documents = &host.components.load().workflows;
    let triggers = documents.iter().flat_map(|document| &document.triggers);
    triggers
        .filter_map(|(_, trigger)| match trigger {
            Trigger::Topic { topic, .. } if topic.pubsub == pubsub => Some(topic.topic.clone()),
            _ => None,
        })
        .collect()
}

fn not_deleted(error: DeleteGroupError) -> Fault {
    match error {
        DeleteGroupError::Unsupported => Fault::new(&codes::TOPIC_NOT_SUPPORTED, error.to_string()),
        DeleteGroupError::InUse
        | DeleteGroupError::NotSubscribed(_)
        | DeleteGroupError::Blocked(_) => Fault::new(&codes::GROUP_IN_USE, error.to_string()),
        DeleteGroupError::NotFound => Fault::new(&codes::TOPIC_NOT_FOUND, error.to_string()),
        DeleteGroupError::Invalid(why) => malformed(&why),
        DeleteGroupError::Failed(why) => Fault::new(&codes::TOPIC, why),
    }
}

async fn delete_embedded_group(
    host: &Arc<Host>,
    broker: &Broker,
    topic: &str,
    group: &str,
    is_forced: bool,
) -> Result<(), Fault> {
    let readers = Readers::of(host);
    let reading = async {
        let snapshot = broker.space().snapshot(Level::Linearizable).await?;
        survey::groups(&*snapshot, Some(broker.name())).await
    };
    let groups = reading.await.map_err(|fault| unreadable(&fault.into()))?;
    let registered =
        groups.iter().find(|registered| registered.topic == topic && registered.group == group);
    let missing =
        || Fault::new(&codes::TOPIC_NOT_FOUND, format!("the topic {topic} has no group {group}"));
    if readers.may_have_consumer(registered.ok_or_else(missing)?) {
        let why = format!(
            "the group {group} may have a consumer; stop or restart the runtimes that have read as it"
        );
        return Err(Fault::new(&codes::GROUP_IN_USE, why));
    }

    let lasting = groups.iter().filter(|registered| !registered.group.starts_with(TAIL_GROUP));
    let is_last = lasting.filter(|registered| registered.topic == topic).count() == 1;
    // The backlog of a last group stays in the topic, but not its spilled part. Redriven messages have failed before.
    let is_only_here = |attempts: &Attempts| {
        if attempts.is_spilled() {
            is_last
        } else {
            attempts.failed == 0 && attempts.first_failed_ms > 0
        }
    };

    if !is_forced
        && broker
            .first_parked(topic, group, is_only_here)
            .await
            .map_err(|error| unreadable(&error))?
            .is_some()
    {
        let why = format!(
            "the group {group} has redriven events or the long backlog of a key, which the topic does not keep: use --force if they are not needed, or if the app has taken them along to a new consumerID"
        );
        return Err(Fault::new(&codes::GROUP_IN_USE, why));
    }
    broker.forget(topic, group).await.map_err(|error| unreadable(&error))
}

fn parse_group(body: &[u8]) -> Result<PauseBody, Fault> {
    parse_object(body, "the name of a group")
}

async fn set_paused(
    x: &Exchange<'_>,
    [pubsub, topic]: [Cow<'_, str>; 2],
    body: impl Future<Output = Result<PauseBody, Fault>>,
    paused: bool,
) -> Result<Json<ConsumerGroupPause>, Fault> {
    let embedded = EmbeddedBroker::of_topic(x.host, &pubsub, &topic)?;
    let PauseBody { group } = body.await?;
    let set = embedded.broker.set_paused(&topic, &group, paused).await;
    set.map_err(|error| fault(&error))?;
    tracing::info!(%pubsub, %topic, group, paused, "a group was paused or resumed by an operator");
    Ok(Json(ConsumerGroupPause { group, paused }))
}

/// The error that the app gets for `error`.
#[must_use]
pub fn fault(error: &GroupError) -> Fault {
    let message = error.to_string();
    match error {
        GroupError::Name(_) | GroupError::NoId(_) => malformed(&message),
        GroupError::NoGroup { .. } => Fault::new(&codes::TOPIC_NOT_FOUND, message),
        GroupError::Store(error) => unreadable(error),
    }
}

#[cfg(test)]
#[test]
fn a_failure_of_the_store_has_the_status_that_it_has_in_other_blocks() {
    use outrigger_keyspace::{CommitError, ReadError};
    let full = CommitError::Full("no room".to_owned()).into();
    let alone = ReadError::Unavailable(StoreFault::NO_MAJORITY.to_owned()).into();
    let statuses =
        [full, alone, StoreError::Elapsed].map(|error| unreadable(&error).http().as_u16());
    assert_eq!(statuses, [507, 503, 504]);
}

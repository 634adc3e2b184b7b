//! HTTP routes for topic administration: list topics, show the statistics of consumer groups, and replay, pause or resume a
//! group.

use super::operation::{PubsubComponent, find};
use crate::{
    clock::instant,
    errors::{Fault, catalogue, malformed},
    host::Host,
    server::http::{
        Exchange, Reply,
        json::{json, object},
        route::{ALPHA1, GET, POST, Route, admin_route, app_route},
    },
};
use outrigger_calls::Body;
use outrigger_events::{AnyBroker, Broker, GroupError, GroupStats, Place, StoreError, TopicStats};
use outrigger_kernel::{Wall, World};
use outrigger_resources::spellings;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

pub(crate) static TOPIC_ROUTES: &[Route] = &[
    app_route(GET, ALPHA1, "topics/{pubsub}", "ListTopics", |x, _| Box::pin(list(x))),
    app_route(GET, ALPHA1, "topics/{pubsub}/{topic}", "GetTopic", |x, _| Box::pin(get(x))),
    admin_route(POST, ALPHA1, "topics/{pubsub}/{topic}/replay", "ReplayTopic", |x, body| {
        Box::pin(replay(x, body))
    }),
    admin_route(POST, ALPHA1, "topics/{pubsub}/{topic}/pause", "PauseGroup", |x, body| {
        Box::pin(pause(x, body, true))
    }),
    admin_route(POST, ALPHA1, "topics/{pubsub}/{topic}/resume", "ResumeGroup", |x, body| {
        Box::pin(pause(x, body, false))
    }),
];

/// A component with its embedded broker.
pub(super) struct EmbeddedBroker {
    pub(super) component: Arc<PubsubComponent>,
    pub(super) broker: Arc<Broker>,
}

impl EmbeddedBroker {
    /// The broker called `name`; fails for an external broker, whose topics cannot be inspected.
    pub(super) fn find(host: &Host, name: &str) -> Result<Self, Fault> {
        let component = find(host, name)?;
        let AnyBroker::Embedded(broker) = &component.broker else {
            let message = format!("another system keeps the topics of {name}");
            let fault = Fault::new(&catalogue::TOPIC_NOT_SUPPORTED, message);
            return Err(fault.about("pubsub", name, true));
        };
        Ok(Self { broker: Arc::clone(broker), component })
    }

    /// Like [`Self::find`], and checks that the app may subscribe to `topic`.
    pub(super) fn of_topic(host: &Host, name: &str, topic: &str) -> Result<Self, Fault> {
        let embedded = Self::find(host, name)?;
        subscribable(host, name, topic)?;
        Ok(embedded)
    }

    /// Like [`Self::of_topic`] for a dead-letter topic; for an external broker, the store of its copies.
    pub(super) fn of_dead_letters(host: &Host, name: &str, topic: &str) -> Result<Self, Fault> {
        let component = subscribable(host, name, topic)?;
        match component.broker.dead_letter_store() {
            Some(broker) => Ok(Self { broker: Arc::clone(broker), component }),
            None => Self::find(host, name),
        }
    }

    /// Checks that the app may publish to `topic`.
    pub(super) fn may_publish(&self, host: &Host, topic: &str) -> Result<(), Fault> {
        let may = self.component.scopes.can_publish(&host.app_id, topic);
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
    let may = component.scopes.can_subscribe(&host.app_id, topic);
    if may { Ok(component) } else { Err(forbidden(host, name, topic)) }
}

fn forbidden(host: &Host, pubsub: &str, topic: &str) -> Fault {
    let message = format!("topic {topic} is not allowed for app id {}", host.app_id);
    Fault::new(&catalogue::PUBSUB_FORBIDDEN, message).about("pubsub", pubsub, true)
}

pub(crate) fn unreadable(error: &StoreError) -> Fault {
    Fault::new(&catalogue::TOPIC, format!("the topic could not be read or written: {error}"))
}

async fn list(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let EmbeddedBroker { component, broker } = EmbeddedBroker::find(x.host, &x.names()?[0])?;
    let stats = broker.stats().await.map_err(|error| unreadable(&error))?;
    let seen =
        stats.iter().filter(|one| component.scopes.can_subscribe(&x.host.app_id, &one.topic));
    let topics: Vec<Value> = seen.map(topic_json).collect();
    json(&json!({ "topics": topics }))
}

async fn get(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [pubsub, topic] = x.names()?;
    let embedded = EmbeddedBroker::of_topic(x.host, &pubsub, &topic)?;
    let found = embedded.broker.topic_stats(&topic).await.map_err(|error| unreadable(&error))?;
    let found = found.ok_or_else(|| {
        Fault::new(&catalogue::TOPIC_NOT_FOUND, format!("{pubsub} has no topic {topic:?}"))
    })?;
    let mut answer = topic_json(&found);
    answer["groups"] = found.groups.iter().map(group).collect();
    json(&answer)
}

fn topic_json(stats: &TopicStats) -> Value {
    let TopicStats { topic, published, stored, groups } = stats;
    json!({
        "topic": topic,
        "stored": stored,
        "published": published,
        "firstOffset": published.saturating_sub(*stored),
        "groups": groups.len(),
        "lag": groups.iter().map(|group| group.lag).max().unwrap_or_default(),
        "failed": groups.iter().map(|group| group.failed).sum::<u64>(),
    })
}

fn group(stats: &GroupStats) -> Value {
    let GroupStats { group, lag, failed, paused, dispatch } = stats;
    json!({
        "group": group,
        "lag": lag,
        "failed": failed,
        "paused": paused,
        "consumers": dispatch.consumers,
        "inFlight": dispatch.in_flight,
    })
}

/// `POST topics/{pubsub}/{topic}/replay`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct ReplayBody {
    group: String,
    /// `start` or `end`.
    place: Option<String>,
    offset: Option<u64>,
    time: Option<String>,
    event: Option<String>,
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
        let (offset, event) = (self.offset.map(Place::Offset), self.event.map(Place::Event));
        let places = [place.transpose()?, offset, time.transpose()?, event];
        let mut places = places.into_iter().flatten();
        match (places.next(), places.next()) {
            (Some(place), None) => Ok(place),
            _ => Err(malformed(USAGE)),
        }
    }
}

async fn replay(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [pubsub, topic] = x.names()?;
    let embedded = EmbeddedBroker::of_topic(x.host, &pubsub, &topic)?;
    let request: ReplayBody = object(x, body, "a valid replay request").await?;
    let group = request.group.clone();
    let place = request.place(&*x.host.world)?;
    let replayed = embedded.broker.replay(&topic, &group, &place).await;
    let replayed = replayed.map_err(|error| fault(&error))?;
    tracing::info!(%pubsub, %topic, group, ?place, "an operator moved a group's cursor");
    json(&json!({ "group": group, "offset": replayed.offset, "events": replayed.messages }))
}

async fn pause(x: &Exchange<'_>, body: Body, paused: bool) -> Result<Reply, Fault> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct PauseBody {
        group: String,
    }
    let [pubsub, topic] = x.names()?;
    let embedded = EmbeddedBroker::of_topic(x.host, &pubsub, &topic)?;
    let PauseBody { group } = object(x, body, "the name of a group").await?;
    let set = embedded.broker.set_paused(&topic, &group, paused).await;
    set.map_err(|error| fault(&error))?;
    tracing::info!(%pubsub, %topic, group, paused, "a group was paused or resumed by an operator");
    json(&json!({ "group": group, "paused": paused }))
}

fn fault(error: &GroupError) -> Fault {
    let message = error.to_string();
    match error {
        GroupError::Name(_) | GroupError::NoId(_) => malformed(&message),
        GroupError::NoGroup { .. } => Fault::new(&catalogue::TOPIC_NOT_FOUND, message),
        GroupError::Store(error) => unreadable(error),
    }
}

/// Parses a timestamp, or a duration that is counted back from now.
pub(crate) fn past(world: &dyn World, text: &str) -> Result<Wall, Fault> {
    if let Some(moment) = instant(text) {
        return Ok(moment);
    }
    let ago = spellings::duration(text).map_err(|_| {
        let wanted = "a time such as 2026-01-31T12:00:00Z, or how long ago it was, such as 1h30m";
        malformed(&format!("{text:?} is not {wanted}"))
    })?;
    let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
    Ok(Wall(world.wall().0.saturating_sub(ago)))
}

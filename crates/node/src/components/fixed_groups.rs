//! Refuses Kafka's `consumerGroup` where it puts two readers of one topic into the same group.
//!
//! Kafka would take them for two instances of one reader, and give each only a part of the events. So would a broker whose
//! topics are plain queues. Also refuses triggers and replies on a direct exchange of RabbitMQ, where they would miss events.

use super::plugged::Plugged;
use outrigger_command::failure::Failure;
use outrigger_events::api::{PubsubComponent, ReservedTopics};
use outrigger_resources::{Component, saga::Trigger};
use outrigger_server::{Components, factory::unusable};
use outrigger_settings::{Strictness, app::AppSettings};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const KAFKA: &str = "pubsub.kafka";
const RABBITMQ: &str = "pubsub.rabbitmq";
const FIXED_GROUP: &str = "consumerGroup";
const APP: &str = "the app's subscription";

/// Checks the `declared` components, from which the `built` ones were made. Subscriptions in the app's code are not known yet,
/// so the topics of triggers and replies are reserved against them.
pub(super) fn check(
    declared: &[&Component],
    built: &mut Components,
    app: &AppSettings,
    strictness: Strictness,
) -> Result<(), Failure> {
    for component in declared {
        let name = &component.head.name;
        let link = built.of::<Plugged>().get(name).map(|plugged| &plugged.0);
        if link.is_none() {
            check_direct_exchange(component, built, app)?;
        }

        // A user's own program also has one group, but may give each reader every event.
        let has_one_group = link.is_some_and(|link| {
            link.only_group().is_some()
                || !link.is_to_companion() && strictness == Strictness::Strict
        });
        if !has_one_group && !has_fixed_group(component) {
            continue;
        }
        let Some(pubsub) = built.of::<PubsubComponent>().get(name) else { continue };
        if !pubsub.broker.is_external() {
            continue;
        }

        let mut reserved = BTreeMap::new();
        for (topic, readers) in readers_by_topic(built, pubsub, app) {
            let has_app = readers.contains(APP);
            let count = readers.len();
            let readers = Vec::from_iter(readers).join(" and ");
            if count > 1 && has_one_group {
                let message = format!(
                    "it has only one consumer group, so {readers} would each get only a part of the events of {topic}"
                );
                return Err(unusable(component, &message).help(
                    "give each reader its own topic, or use a type that has consumer groups",
                ));
            }

            if count > 1 {
                let message = format!(
                    "with its {FIXED_GROUP}, {readers} would each get only a part of the events of {topic}"
                );
                return Err(unusable(component, &message).help(
                    "give all readers but one a copy of the component with another name and another consumerGroup; replies must keep this component",
                ));
            }
            if !has_app {
                reserved.insert(topic, readers);
            }
        }

        let expects_app = app.channel.as_ref().is_some_and(|channel| channel.port.is_some());
        let reserved = ReservedTopics::new(reserved, expects_app);
        let is_strict = has_one_group || strictness == Strictness::Strict;
        built.insert(name.clone(), Arc::new(reserved.strict(is_strict)));
    }
    Ok(())
}

/// The connector refuses these readers too, but only once the runtime has started.
fn check_direct_exchange(
    component: &Component,
    built: &Components,
    app: &AppSettings,
) -> Result<(), Failure> {
    let is_direct =
        component.type_name == RABBITMQ && component.literal("exchangeKind") == Some("direct");
    let pubsub = built.of::<PubsubComponent>().get(&component.head.name);
    let Some(pubsub) = pubsub else { return Ok(()) };
    if !is_direct || !pubsub.broker.is_external() {
        return Ok(());
    }

    for (topic, readers) in readers_by_topic(built, pubsub, app) {
        if let Some(reader) = readers.iter().find(|reader| *reader != APP) {
            let message = format!(
                "on a direct exchange, {reader} would miss the events of {topic} that have a routingKey"
            );
            return Err(unusable(component, &message)
                .help("use a component whose exchangeKind is topic or fanout"));
        }
    }
    Ok(())
}

fn has_fixed_group(component: &Component) -> bool {
    component.type_name == KAFKA
        && component.entry(FIXED_GROUP).is_some()
        && component.literal(FIXED_GROUP).is_none_or(|group| !group.trim().is_empty())
}

/// Who reads each topic of `pubsub` according to the documents, in words.
fn readers_by_topic(
    built: &Components,
    pubsub: &PubsubComponent,
    app: &AppSettings,
) -> BTreeMap<String, BTreeSet<String>> {
    let mut readers = BTreeMap::<_, BTreeSet<_>>::new();
    let mut add = |component: &str, topic: &str, reader: String| {
        if component == &*pubsub.name && pubsub.can_subscribe(&app.id, topic) {
            readers.entry(topic.to_owned()).or_default().insert(reader);
        }
    };

    // A runtime without an app opens no declared subscription.
    if app.channel.is_some() {
        for subscription in &built.subscriptions {
            add(&subscription.pubsub_name, &subscription.topic, APP.to_owned());
        }
    }

    for document in &built.workflows {
        for (number, (_, trigger)) in (1_usize..).zip(&document.triggers) {
            if let Trigger::Topic { topic, .. } = trigger {
                add(
                    &topic.pubsub,
                    &topic.topic,
                    format!("trigger {number} of {}", document.head.name),
                );
            }
        }
        for topic in document.saga.iter().flat_map(|saga| saga.reply_topics()) {
            add(&topic.pubsub, &topic.topic, "the steps that wait for replies".to_owned());
        }
    }
    readers
}

//! Refuses Kafka's `consumerGroup` where it puts two readers of one topic into the same group.
//!
//! Kafka would take them for two instances of one reader, and give each only a part of the events.

use crate::settings::app::AppSettings;
use outrigger_command::failure::Failure;
use outrigger_events::{AnyBroker, api::PubsubComponent};
use outrigger_resources::{Component, saga::Trigger};
use outrigger_server::{Components, factory::unusable};
use std::collections::{BTreeMap, BTreeSet};

const KAFKA: &str = "pubsub.kafka";
const FIXED_GROUP: &str = "consumerGroup";

/// Checks the `declared` components, from which the `built` ones were made.
pub(super) fn check(
    declared: &[&Component],
    built: &Components,
    app: &AppSettings,
) -> Result<(), Failure> {
    for component in declared.iter().filter(|it| it.type_name == KAFKA) {
        let name = &component.head.name;
        if component.entry(FIXED_GROUP).is_some()
            && component.literal(FIXED_GROUP).is_none_or(|group| !group.trim().is_empty())
            && let Some(pubsub) = built.of::<PubsubComponent>().get(name)
            && matches!(pubsub.broker, AnyBroker::External(_))
            && let Some((topic, rivals)) =
                readers(built, pubsub, app).into_iter().find(|(_, it)| it.len() > 1)
        {
            let rivals = Vec::from_iter(rivals).join(" and ");
            let message = format!(
                "with its {FIXED_GROUP}, {rivals} would each get only a part of the events of {topic}"
            );
            return Err(unusable(component, &message).help(
                "give all readers but one a copy of the component with another name and another consumerGroup; replies must keep this component",
            ));
        }
    }
    Ok(())
}

/// Who reads each topic of `pubsub` according to the documents, in words.
fn readers(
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
    for subscription in built.subscriptions.iter().filter(|_| app.channel.is_some()) {
        add(&subscription.pubsub_name, &subscription.topic, "the app's subscription".to_owned());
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

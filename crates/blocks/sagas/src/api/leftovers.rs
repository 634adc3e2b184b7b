//! Finds the events that a start would skip because a saga has been renamed.
//!
//! A trigger's consumer group is named after its saga, and a new group begins at the end of the topic. The new name cannot take
//! the backlog over: the ids of instances have the name too, so a redelivered event would start a second instance.
//!
//! A reload does not wait for the backlog. The runtimes of an app would then switch at different times, and in between each event
//! would start both names.

use super::{
    duties::trigger_suffix,
    topics::{is_group_of, stable_group},
};
use crate::engine::{definition_row, encode_definition};
use outrigger_events::{AnyBroker, api::PubsubComponent};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Space, StoreFault};
use outrigger_resources::saga::{Definition, Trigger};
use outrigger_server::{Components, Host, Leftover, Waits};
use std::collections::BTreeMap;

/// The time of the oldest unhandled event, by consumer group.
type Backlogs = BTreeMap<String, Option<Wall>>;

pub(crate) async fn find(
    host: &Host,
    components: &Components,
) -> Result<Vec<Leftover>, StoreFault> {
    let mut found = Vec::new();
    for document in &components.workflows {
        let Some(saga) = &document.saga else { continue };
        let name = &document.head.name;
        for (index, (own_name, trigger)) in document.triggers.iter().enumerate() {
            let group_of = |saga_name: &str| {
                stable_group(&host.app_id, &format!("{saga_name}{}", trigger_suffix(own_name)))
            };
            if let Trigger::Topic { topic, .. } = trigger
                && !document.reads_history(index)
                && let Some(pubsub) = components.of::<PubsubComponent>().get(&topic.pubsub)
                && let AnyBroker::Embedded(broker) = &pubsub.broker
            {
                for former in former_names(host, broker.space(), components, name, saga).await? {
                    let backlogs = broker.backlogs_of(&topic.topic, &pubsub.app).await?;
                    found.extend(skipped(backlogs, &group_of(&former), &group_of(name)));
                }
            }
        }
    }
    Ok(found)
}

/// The names that are gone from `components`, and that last had the steps of `saga`. None if `name` had them too.
async fn former_names(
    host: &Host,
    space: &Space,
    components: &Components,
    name: &str,
    saga: &Definition,
) -> Result<Vec<String>, StoreFault> {
    let (version, _) = encode_definition(saga);
    let mut names =
        definition_row(space, &host.storage_name(), &version).await?.unwrap_or_default().names;
    if names.iter().any(|it| it == name) {
        return Ok(Vec::new());
    }
    names.retain(|former| components.workflows.iter().all(|it| it.head.name != *former));
    Ok(names)
}

/// The backlog of the group `former`, unless the group `new` exists and so may have handled those events.
fn skipped(backlogs: Backlogs, former: &str, new: &str) -> Option<Leftover> {
    if backlogs.keys().any(|group| is_group_of(group, new)) {
        return None;
    }
    let candidates = backlogs.into_iter().filter(|(group, _)| is_group_of(group, former));
    // Of several, the furthest was in use. The others are from earlier values of `consumerID`.
    let (name, oldest) = candidates.max_by_key(|(_, oldest)| oldest.unwrap_or(Wall(u64::MAX)))?;
    Some(Leftover {
        name,
        content: "events for a renamed saga",
        remedy: "the new name would never get them: follow \"Renaming a saga\" in the manual"
            .to_owned(),
        waits: Waits::Since(oldest?),
    })
}

#[cfg(test)]
#[test]
fn only_a_backlog_that_nobody_has_handled_is_skipped() {
    let is_skipped = |groups: &[(&str, Option<Wall>)]| {
        let backlogs = groups.iter().map(|(name, oldest)| ((*name).to_owned(), *oldest)).collect();
        skipped(backlogs, "shop--old", "shop--new").is_some()
    };
    let behind = Some(Wall(1));
    assert!(is_skipped(&[("shop--old", behind), ("shop--other", None)]));
    assert!(!is_skipped(&[("shop--old", None), ("shop--other", behind)]));
    assert!(!is_skipped(&[("shop--old", behind), ("shop--new", None)]));
    assert!(!is_skipped(&[("pod-1--shop--old", behind), ("pod-2--shop--old", None)]));
}

//! Recognises the renames of sagas that would skip or repeat events.
//!
//! A renamed saga normally keeps its first name, and with it its consumer groups (`first_names.rs`). What is left are new names
//! that get groups of their own although they have the steps of a removed saga, and former names that are loaded beside the new.
//! A first name can also put a trigger into the group of replies.

use super::{
    duties::{Store, trigger_suffix},
    topics::{is_group_of, reply_group_in, stable_group},
};
use crate::{
    engine::{EXTENSION, definition_row, definition_rows, encode_definition, reply_topics_of},
    tables::Names,
};
use outrigger_events::{AnyBroker, api::PubsubComponent};
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_resources::saga::{Definition, Trigger};
use outrigger_server::{Components, Host};
use outrigger_workflow::{Order, WorkflowError, Workflows};
use std::{collections::BTreeMap, time::Duration};

/// The time of the oldest unhandled event, by consumer group.
type Backlogs = BTreeMap<String, Option<Wall>>;
/// Stands for that time in a group without a backlog.
const CAUGHT_UP: Wall = Wall(u64::MAX);
/// A saga that has started no instance for so long gets no events at present.
const QUIET_AFTER: Duration = Duration::from_secs(600);
/// How many of an app's newest instances are examined for that.
const INSTANCES_EXAMINED: usize = 256;

/// How documents contradict the names that the store has recorded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Conflict {
    /// Two names of one saga or workflow are loaded together.
    #[error(
        "{0} and {1} have the same trigger, since one was renamed from the other: remove one, or give the added trigger a `name`"
    )]
    Shared(String, String),
    /// `renamed` leads from the first name to the second, which cannot inherit from it.
    #[error(
        "{1} has other consumer groups than {0}, so it would skip or repeat events: rename {0} to a name that has never run; only if {1} is the name that runs now, take {0} out of `renamed`"
    )]
    Unhonoured(String, String),
    /// A trigger of the saga or workflow has the consumer group that reads replies on the topic.
    #[error(
        "a trigger of {0} has the consumer group of the replies to sagas, so each would get only a part of the events of {1}: give the trigger another `name`"
    )]
    InReplyGroup(String, String),
}

/// A trigger whose saga had another name when it was last loaded, and whose former consumer group may still exist.
#[derive(Debug)]
pub struct RenamedTrigger {
    /// The saga's former name.
    pub former: String,
    /// Its name now.
    pub name: String,
    /// What the rename would do.
    pub hazard: Hazard,
}

/// What would go wrong with the events of a [`RenamedTrigger`]. Each variant has the consumer group that is in the way.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Hazard {
    /// The former name has a backlog.
    #[error("events wait under the name {0}, and the new name would never get them")]
    Skips(String),
    /// The saga returns to a name whose group has collected events meanwhile.
    #[error(
        "the group {0} has collected events while the saga had its other name, and each would start it again"
    )]
    Repeats(String),
    /// Nothing is known to go wrong. But a runtime may still have the former name, or the new group may begin elsewhere.
    #[error(
        "the new name does not continue the group {0}, so events could start both sagas, or neither"
    )]
    Overlaps(String),
}

/// The renamed triggers among `components` that would not keep their consumer groups. `components` are not in force yet.
///
/// # Errors
/// If the store cannot be read.
pub async fn find(host: &Host, components: &Components) -> Result<Vec<RenamedTrigger>, StoreFault> {
    let Some(Store(space)) = host.part().get() else { return Ok(Vec::new()) };
    find_in(space, &host.storage_name(), &host.app_id, components).await
}

/// Like [`find`], for an app that need not have a host yet.
///
/// # Errors
/// If the store cannot be read.
pub async fn find_in(
    space: &Space,
    app: &StorageName,
    app_id: &str,
    components: &Components,
) -> Result<Vec<RenamedTrigger>, StoreFault> {
    let mut renamed = Vec::new();
    let Some(names) = preview(space, app, components).await? else { return Ok(renamed) };
    for document in components.workflows.iter().filter(|workflow| !workflow.triggers.is_empty()) {
        let Some(saga) = &document.saga else { continue };
        let name = &document.head.name;
        let mut formers = former_names(space, app, components, name, saga).await?;
        formers.retain(|former| names.first(former) != names.first(name));
        for (index, (trigger_name, trigger)) in document.triggers.iter().enumerate() {
            let Trigger::Topic { topic, .. } = trigger else { continue };
            let Some(pubsub) = components.of::<PubsubComponent>().get(&topic.pubsub) else {
                continue;
            };

            let suffix = trigger_suffix(trigger_name);
            let group_of = |saga_name: &str| {
                stable_group(app_id, &format!("{}{suffix}", names.first(saga_name)))
            };
            for former in &formers {
                let hazard = if let AnyBroker::Embedded(broker) = &pubsub.broker
                    && !document.reads_history(index)
                {
                    let backlogs = broker.backlogs_of(&topic.topic, &pubsub.app).await?;
                    hazard(&backlogs, &group_of(former), &group_of(name))
                } else {
                    // Other brokers do not show their groups, and with `history` the old events may be wanted again.
                    let entry = names.entries.get(former);
                    let may_have_read =
                        entry.is_none_or(|entry| entry.topics.contains(&topic.topic));
                    may_have_read.then(|| Hazard::Overlaps(group_of(former)))
                };
                if let Some(hazard) = hazard {
                    renamed.push(RenamedTrigger {
                        former: former.clone(),
                        name: name.clone(),
                        hazard,
                    });
                }
            }
        }
    }
    Ok(renamed)
}

/// The first conflict among `components`, which are not in force yet.
///
/// # Errors
/// If the store cannot be read.
pub async fn find_conflict(
    space: &Space,
    app: &StorageName,
    components: &Components,
) -> Result<Option<Conflict>, StoreFault> {
    let Some(names) = preview(space, app, components).await? else { return Ok(None) };
    if let Some(conflict) = find_in_reply_group(space, app, components, &names).await? {
        return Ok(Some(conflict));
    }

    let documents = &components.workflows;
    Ok(documents.iter().find_map(|document| {
        let name = document.head.name.clone();
        if let Some(rival) = names.rival(&name, documents) {
            return Some(Conflict::Shared(name, rival.to_owned()));
        }
        names
            .unhonoured(document, documents)
            .map(|former| Conflict::Unhonoured(former.to_owned(), name))
    }))
}

async fn find_in_reply_group(
    space: &Space,
    app: &StorageName,
    components: &Components,
    names: &Names,
) -> Result<Option<Conflict>, StoreFault> {
    let reply_group = reply_group_in(app.name().namespace());
    for document in &components.workflows {
        let name = &document.head.name;
        for (trigger_name, trigger) in &document.triggers {
            let Trigger::Topic { topic, .. } = trigger else { continue };
            if format!("{}{}", names.first(name), trigger_suffix(trigger_name)) != reply_group {
                continue;
            }
            let mut reply_topics = reply_topics_of(definition_rows(space, app).await?);
            let sagas = components.workflows.iter().flat_map(|document| &document.saga);
            reply_topics.extend(sagas.flat_map(Definition::reply_topics));
            if reply_topics.contains(topic) {
                return Ok(Some(Conflict::InReplyGroup(name.clone(), topic.topic.clone())));
            }
        }
    }
    Ok(None)
}

/// Whether the saga `name` is known to have started no instance lately.
///
/// # Errors
/// If the store cannot be read, or the app has workflow stores.
pub async fn is_quiet(space: &Space, app: &StorageName, name: &str) -> Result<bool, WorkflowError> {
    is_quiet_at(space, None, app, name).await
}

/// The same with the app's `host`, which reaches its workflow stores.
///
/// # Errors
/// If the store cannot be read.
pub async fn is_quiet_at(
    space: &Space,
    host: Option<&Host>,
    app: &StorageName,
    name: &str,
) -> Result<bool, WorkflowError> {
    let workflows = match host.and_then(Workflows::of) {
        Some(workflows) => workflows.clone(),
        None => Workflows::new(space.clone(), app),
    };
    let engine = workflows.extension(EXTENSION);
    let (newest, has_more) = engine.list((Order::Newest, None), INSTANCES_EXAMINED, None).await?;
    for (_, instance) in newest {
        let created_at = Wall(0).plus(Duration::from_micros(instance.created_us));
        if created_at.plus(QUIET_AFTER) < space.world().wall() {
            return Ok(true);
        }
        if instance.name == name {
            return Ok(false);
        }
    }
    Ok(!has_more)
}

/// The names that the store would have with `components`. `None` without triggers: such an app does not wait for the store.
async fn preview(
    space: &Space,
    app: &StorageName,
    components: &Components,
) -> Result<Option<Names>, StoreFault> {
    if components.workflows.iter().all(|document| document.triggers.is_empty()) {
        return Ok(None);
    }
    Names::preview(space, app, &components.workflows).await.map(Some)
}

/// The names that are gone from `components`, and that last had the steps of `saga`. None if `name` had them too.
async fn former_names(
    space: &Space,
    app: &StorageName,
    components: &Components,
    name: &str,
    saga: &Definition,
) -> Result<Vec<String>, StoreFault> {
    let (version, _) = encode_definition(saga);
    let mut names = definition_row(space, app, &version).await?.unwrap_or_default().names;
    if names.iter().any(|candidate| candidate == name) {
        return Ok(Vec::new());
    }
    names
        .retain(|former| components.workflows.iter().all(|document| document.head.name != *former));
    Ok(names)
}

/// What happens if a trigger moves from the group `former` to the group `new`.
fn hazard(backlogs: &Backlogs, former: &str, new: &str) -> Option<Hazard> {
    // Of several groups, the furthest was in use. The others are from earlier values of `consumerID`.
    let in_use = |stable_name: &str| {
        let candidates = backlogs.iter().filter(|(group, _)| is_group_of(group, stable_name));
        candidates.map(|(group, oldest)| (oldest.unwrap_or(CAUGHT_UP), group.clone())).max()
    };
    let (former_position, former_group) = in_use(former)?;
    match in_use(new) {
        Some((position, group)) if position < former_position => Some(Hazard::Repeats(group)),
        None if former_position != CAUGHT_UP => Some(Hazard::Skips(former_group)),
        _ => Some(Hazard::Overlaps(former_group)),
    }
}

#[cfg(test)]
#[test]
fn the_positions_of_both_groups_tell_the_hazard() {
    let hazard_of = |groups: &[(&str, Option<Wall>)]| {
        let backlogs = groups.iter().map(|(name, oldest)| ((*name).to_owned(), *oldest)).collect();
        hazard(&backlogs, "old", "new")
    };
    let behind = Some(Wall(1));
    assert_eq!(hazard_of(&[("other", behind)]), None);
    assert_eq!(hazard_of(&[("old", behind), ("other", None)]), Some(Hazard::Skips("old".into())));
    assert_eq!(hazard_of(&[("old", behind), ("new", None)]), Some(Hazard::Overlaps("old".into())));
    assert_eq!(
        hazard_of(&[("old", behind), ("new", behind)]),
        Some(Hazard::Overlaps("old".into()))
    );
    assert_eq!(hazard_of(&[("old", None), ("new", behind)]), Some(Hazard::Repeats("new".into())));
    let of_two_pods = hazard_of(&[("pod-1--old", behind), ("pod-2--old", None)]);
    assert_eq!(of_two_pods, Some(Hazard::Overlaps("pod-2--old".into())));
}

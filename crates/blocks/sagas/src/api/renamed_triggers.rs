//! Recognises the renames of sagas that would skip or repeat events.
//!
//! A trigger's consumer group is named after its saga, and a new group begins at the end of the topic. The new name cannot take
//! the old group over: the ids of instances have the name too, so a redelivered event would start a second instance.

use super::{
    duties::trigger_suffix,
    topics::{is_group_of, stable_group},
};
use crate::engine::{definition_row, encode_definition};
use outrigger_events::{AnyBroker, api::PubsubComponent};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Space, StoreFault};
use outrigger_resources::saga::{Definition, Trigger};
use outrigger_server::{Components, Host};
use std::collections::BTreeMap;

/// The time of the oldest unhandled event, by consumer group.
type Backlogs = BTreeMap<String, Option<Wall>>;
/// Stands for that time in a group without a backlog.
const CAUGHT_UP: Wall = Wall(u64::MAX);

/// A trigger whose saga had another name when it was last loaded, and whose former consumer group still exists.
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
    /// Nothing goes wrong, unless a runtime still has the former name.
    #[error("the group {0} may be in use, so events could start both sagas, or neither")]
    Overlaps(String),
}

/// The renamed triggers among `components`, which are not in force yet. Only the embedded broker shows its groups.
///
/// # Errors
/// If the store cannot be read.
pub async fn find(host: &Host, components: &Components) -> Result<Vec<RenamedTrigger>, StoreFault> {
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
                    if let Some(hazard) = hazard(&backlogs, &group_of(&former), &group_of(name)) {
                        found.push(RenamedTrigger { former, name: name.clone(), hazard });
                    }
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

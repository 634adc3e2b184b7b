//! Refuses a start or a reload that renames a saga, if its trigger would skip or repeat events.

use super::{FIRST_SEARCH, LEFT_BEHIND, runs_elsewhere};
use crate::{Node, reload::handover::POSTPONED};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::{Deadline, within};
use outrigger_resources::saga::{Trigger, WorkflowResource};
use outrigger_sagas::api::renamed_triggers::{self, Hazard, RenamedTrigger};
use outrigger_server::{Components, Host};

/// The only runtime of an app may start with a new name, if no events are in the way. A store that is away does not stop a start.
pub(super) async fn refuse_start(
    node: &Node,
    host: &Host,
    components: &Components,
) -> Result<(), Failure> {
    for rename in search(host, components).await.unwrap_or_default() {
        if !matches!(rename.hazard, Hazard::Overlaps(_))
            || runs_elsewhere(node, &host.storage_name()).await
        {
            return Err(refusal(&rename));
        }
    }
    Ok(())
}

/// A reload is refused with or without a backlog. Otherwise the runtimes of an app would switch names at different times.
pub(crate) async fn refuse_reload(host: &Host, new: &Components) -> Result<(), Failure> {
    let old = host.components.load_full();
    if !has_saga_beyond(new, &old) {
        return Ok(());
    }
    match search(host, new).await {
        Some(renames) => renames.first().map_or(Ok(()), |rename| Err(refusal(rename))),
        None if has_saga_beyond(&old, new) => Err(Failure::new(
            POSTPONED,
            Exit::Failed,
            "a saga may have been renamed, and the store does not answer",
        )
        .help("the change is checked again as soon as it does")),
        None => Ok(()),
    }
}

/// With a feed, a rename is an addition and a removal, and the checks above see no rename in either. So this refuses the state
/// between them: two sagas with equal steps on one topic. They may divide its events by `when`, unless one `is_renamed` to the other.
pub(crate) fn refuse_both_names(
    node: &Node,
    components: &Components,
    is_renamed: impl Fn(&str, &str) -> bool,
) -> Result<(), Failure> {
    if node.settings.allows_leftovers {
        return Ok(());
    }
    for one in components.workflows.iter().filter(|it| it.saga.is_some()) {
        let name = &one.head.name;
        for other in
            components.workflows.iter().filter(|it| it.head.name != *name && it.saga == one.saga)
        {
            let other_name = &other.head.name;
            if let Some(topic) = common_topic(one, other, !is_renamed(name, other_name)) {
                let what = format!(
                    "the sagas {name} and {other_name} have the same steps, and both read the topic {topic}"
                );
                return Err(Failure::new(LEFT_BEHIND, Exit::Failed, what)
                    .why("delete the new one, and follow \"Renaming a saga\" in the manual"));
            }
        }
    }
    Ok(())
}

/// A topic that triggers both. If they `may_divide` it, only equal conditions count.
fn common_topic<'a>(
    one: &'a WorkflowResource,
    other: &WorkflowResource,
    may_divide: bool,
) -> Option<&'a str> {
    one.triggers.iter().find_map(|(_, trigger)| {
        let Trigger::Topic { topic, when, .. } = trigger else { return None };
        let is_common = other.triggers.iter().any(|(_, it)| {
            matches!(it, Trigger::Topic { topic: other_topic, when: other_when, .. }
                if other_topic == topic && (!may_divide || other_when == when))
        });
        is_common.then_some(topic.topic.as_str())
    })
}

/// Whether `one` has a saga whose name `other` lacks.
fn has_saga_beyond(one: &Components, other: &Components) -> bool {
    let mut sagas = one.workflows.iter().filter(|it| it.saga.is_some());
    sagas.any(|saga| other.workflows.iter().all(|it| it.head.name != saga.head.name))
}

/// `None` if the store does not answer.
async fn search(host: &Host, components: &Components) -> Option<Vec<RenamedTrigger>> {
    let world = &*host.world;
    let search = Box::pin(renamed_triggers::find(host, components));
    within(world, Deadline::after(world, FIRST_SEARCH), search).await.ok()?.ok()
}

fn refusal(RenamedTrigger { former, name, hazard }: &RenamedTrigger) -> Failure {
    Failure::new(
        LEFT_BEHIND,
        Exit::Failed,
        format!("the saga {former} cannot be renamed to {name} now"),
    )
    .why(hazard)
    .help("follow \"Renaming a saga\" in the manual")
    .help("or start with --allow-leftovers, if these are two sagas with equal steps")
}

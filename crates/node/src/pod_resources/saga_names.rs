//! Refuses the state between the two halves of a saga's rename.
//!
//! Resources of a feed change one by one, so a rename is an addition and a removal, and the planner sees no rename in either.
//! This is no rule of the planner, whose verdicts are the same everywhere: in files, two equal sagas are meant, and must start.

use crate::Node;
use outrigger_changes::LEFT_BEHIND;
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::saga::{Trigger, WorkflowResource};
use outrigger_server::Components;

/// Refuses two sagas on one topic, with equal steps or with `renamed`.
/// Those with equal steps may divide its events by `when`, unless one `is_renamed` to the other.
pub(crate) fn refuse_both_names(
    node: &Node,
    components: &Components,
    is_renamed: impl Fn(&str, &str) -> bool,
) -> Result<(), Failure> {
    if node.settings.allows_leftovers {
        return Ok(());
    }

    for saga in &components.workflows {
        let name = &saga.head.name;
        for other in components.workflows.iter().filter(|workflow| workflow.head.name != *name) {
            let other_name = &other.head.name;
            let (relation, may_divide) = if other.new_name(name) == Some(other_name.as_str()) {
                ("are an old and a new name", false)
            } else if saga.saga.is_some() && other.saga == saga.saga {
                ("have the same steps", !is_renamed(name, other_name))
            } else {
                continue;
            };

            if let Some(topic) = common_topic(saga, other, may_divide) {
                let what = format!(
                    "the sagas {name} and {other_name} {relation}, and both read the topic {topic}"
                );
                return Err(Failure::new(LEFT_BEHIND, Exit::Failed, what)
                    .why("to rename a saga, delete the old one too"));
            }
        }
    }
    Ok(())
}

/// A topic that triggers both. If they `may_divide` it, only equal conditions count.
fn common_topic<'a>(
    saga: &'a WorkflowResource,
    other: &WorkflowResource,
    may_divide: bool,
) -> Option<&'a str> {
    saga.triggers.iter().find_map(|(_, trigger)| {
        let Trigger::Topic { topic, when, .. } = trigger else { return None };
        let is_common = other.triggers.iter().any(|(_, trigger)| {
            matches!(trigger, Trigger::Topic { topic: other_topic, when: other_when, .. }
                if other_topic == topic && (!may_divide || other_when == when))
        });
        is_common.then_some(topic.topic.as_str())
    })
}

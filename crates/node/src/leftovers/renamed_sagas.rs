//! Refuses a start or a reload that renames a saga, if its trigger would skip or repeat events.

use super::{FIRST_SEARCH, LEFT_BEHIND, runs_elsewhere};
use crate::{
    Node, check::Strictness, components::backend::Backend, feed::records::ALLOW_LEFTOVERS,
    reload::handover::POSTPONED,
};
use futures_util::future::try_join;
use outrigger_command::failure::{Exit, Failure};
use outrigger_events::api::PubsubComponent;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::Space;
use outrigger_resources::saga::{Definition, Trigger, WorkflowResource};
use outrigger_sagas::api::renamed_triggers::{self, Hazard, RenamedTrigger};
use outrigger_server::{Components, Host};
use std::time::Duration;

/// The app whose sagas are checked.
pub(crate) struct App<'a> {
    pub(crate) id: &'a str,
    pub(crate) storage_name: String,
    /// The sagas that this process runs already.
    pub(crate) loaded: &'a [WorkflowResource],
    /// Whether other pods are registered. They count even if they are silent, since a waiting pod asks again and again.
    pub(crate) has_siblings: bool,
}

/// A store that is down does not stop a start.
pub(super) async fn refuse_start(
    node: &Node,
    host: &Host,
    components: &Components,
) -> Result<(), Failure> {
    // A pod has chosen its resources by the same verdict.
    if node.feed().is_some() {
        return Ok(());
    }
    let app = App {
        id: &host.app_id,
        storage_name: host.storage_name(),
        loaded: &[],
        has_siblings: false,
    };
    verdict(node, &app, components, FIRST_SEARCH).await.unwrap_or(Ok(()))
}

pub(crate) async fn refuse_reload(
    node: &Node,
    host: &Host,
    new: &Components,
) -> Result<(), Failure> {
    let old = host.components.load_full();
    let reply_topics = |it: &WorkflowResource| it.saga.as_ref().map(Definition::reply_topics);
    let is_unchanged = |it: &WorkflowResource| {
        old.workflows.iter().any(|known| {
            known.head.name == it.head.name
                && known.head.annotations == it.head.annotations
                && known.triggers == it.triggers
                && reply_topics(known) == reply_topics(it)
        })
    };
    if new.workflows.iter().all(is_unchanged) {
        return Ok(());
    }
    let app = App {
        id: &host.app_id,
        storage_name: host.storage_name(),
        loaded: &old.workflows,
        has_siblings: false,
    };
    match verdict(node, &app, new, FIRST_SEARCH).await {
        Some(verdict) => verdict,
        None if has_saga_beyond(&old, new) && has_saga_beyond(new, &old) => Err(Failure::new(
            POSTPONED,
            Exit::Failed,
            "a saga may have been renamed, and the store does not answer",
        )
        .help("the change is checked again as soon as it does")),
        None => Ok(()),
    }
}

/// With a feed, a rename is an addition and a removal, and the checks above see no rename in either. So this refuses the state
/// between them: two sagas on one topic, with equal steps or with `renamed`.
/// Those with equal steps may divide its events by `when`, unless one `is_renamed` to the other.
pub(crate) fn refuse_both_names(
    node: &Node,
    components: &Components,
    is_renamed: impl Fn(&str, &str) -> bool,
) -> Result<(), Failure> {
    if node.settings.allows_leftovers {
        return Ok(());
    }
    for one in &components.workflows {
        let name = &one.head.name;
        for other in components.workflows.iter().filter(|it| it.head.name != *name) {
            let other_name = &other.head.name;
            let (relation, may_divide) = if other.new_name(name) == Some(other_name.as_str()) {
                ("are an old and a new name", false)
            } else if one.saga.is_some() && other.saga == one.saga {
                ("have the same steps", !is_renamed(name, other_name))
            } else {
                continue;
            };
            if let Some(topic) = common_topic(one, other, may_divide) {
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

/// Whether `app` may run the sagas of `components`; `None` if the store does not answer within `timeout`.
pub(crate) async fn verdict(
    node: &Node,
    app: &App<'_>,
    components: &Components,
    timeout: Duration,
) -> Option<Result<(), Failure>> {
    let world = &*node.world;
    let Ok(space) = node.engines.space(Backend::Engine) else { return Some(Ok(())) };
    let search = Box::pin(try_join(
        renamed_triggers::find_conflict(&space, &app.storage_name, components),
        renamed_triggers::find_in(&space, &app.storage_name, app.id, components),
    ));
    let (conflict, renames) =
        within(world, Deadline::after(world, timeout), search).await.ok()?.ok()?;
    if let Some(conflict) = conflict {
        return Some(Err(Failure::new(LEFT_BEHIND, Exit::Failed, conflict.to_string())));
    }
    for rename in &renames {
        if let Err(refusal) = Box::pin(judge(node, &space, app, components, rename)).await {
            return Some(Err(refusal));
        }
    }
    Some(Ok(()))
}

/// Whether the saga `name` may go on getting events while its new name is deployed.
async fn is_busy(node: &Node, space: &Space, app: &App<'_>, name: &str) -> bool {
    let is_loaded = app.loaded.iter().any(|it| it.head.name == name);
    if !is_loaded && !app.has_siblings && !runs_elsewhere(node, &app.storage_name).await {
        return false;
    }
    let world = &*node.world;
    let asking = Box::pin(renamed_triggers::is_quiet(space, &app.storage_name, name));
    !matches!(within(world, Deadline::after(world, FIRST_SEARCH), asking).await, Ok(Ok(true)))
}

/// Whether the saga `name` reads an external broker. A new group there may begin at the oldest event, however quiet the topic is.
fn reads_external_broker(components: &Components, name: &str) -> bool {
    let brokers = components.of::<PubsubComponent>();
    let documents = components.workflows.iter().filter(|it| it.head.name == name);
    documents.flat_map(|it| &it.triggers).any(|(_, trigger)| {
        let Trigger::Topic { topic, .. } = trigger else { return false };
        brokers.get(&topic.pubsub).is_some_and(|it| it.broker.is_external())
    })
}

/// Refuses what would go wrong. What may be right is refused only on request.
async fn judge(
    node: &Node,
    space: &Space,
    app: &App<'_>,
    components: &Components,
    rename: &RenamedTrigger,
) -> Result<(), Failure> {
    let RenamedTrigger { former, name, hazard } = rename;
    if matches!(hazard, Hazard::Overlaps(_))
        && node.settings.strictness != Strictness::Strict
        && !reads_external_broker(components, name)
        && !is_busy(node, space, app, former).await
    {
        tracing::warn!(
            app_id = app.id,
            "the saga {name} has the steps of {former}, but {hazard}; --strict-resources refuses this"
        );
        return Ok(());
    }
    let what = format!("the saga {former} cannot be renamed to {name} now");
    let consent = if node.feed().is_some() { ALLOW_LEFTOVERS } else { "--allow-leftovers" };
    Err(Failure::new(LEFT_BEHIND, Exit::Failed, what)
        .why(hazard)
        .help(format!("give it a name that has never run, and `renamed: {{{former}: NAME}}`"))
        .help(format!("or start with {consent}, if these are two sagas with equal steps")))
}

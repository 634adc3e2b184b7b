//! The current names of what an earlier document names. An instance keeps its document, while apps and components are renamed.

use crate::task::{Failure, FailureKind};
use outrigger_events::api::PubsubComponent;
use outrigger_resources::saga::{Definition, Step, Target};
use outrigger_server::{Components, Host};
use std::collections::BTreeSet;

fn sagas(components: &Components) -> impl Iterator<Item = &Definition> {
    components.workflows.iter().filter_map(|document| document.saga.as_ref())
}

fn declared<'a>(components: &'a Components, former: &str) -> Option<&'a str> {
    components.workflows.iter().find_map(|document| document.new_name(former))
}

/// The new name of an app. It is never guessed: another app in the same step may be another provider, which cannot undo the work
/// of the former one.
pub(super) fn app(host: &Host, former: &str) -> Option<String> {
    let components = host.components.load();
    let new = declared(&components, former)?;
    let is_in_use = sagas(&components)
        .flat_map(Definition::actions)
        .any(|action| matches!(&action.target, Target::Call { app, .. } if app == former));
    (!is_in_use).then(|| new.to_owned())
}

/// The broker `named`, or if that is gone, the one on which the documents have `topic` now.
pub(super) fn pubsub(host: &Host, named: &str, topic: &str) -> Result<String, Failure> {
    let components = host.components.load();
    if components.of::<PubsubComponent>().contains_key(named) {
        return Ok(named.to_owned());
    }

    let published = sagas(&components).flat_map(Definition::actions).filter_map(|action| {
        match &action.target {
            Target::Publish { topic: to, reply_topic, .. }
                if to.topic == topic || reply_topic.as_deref() == Some(topic) =>
            {
                Some(to)
            }
            _ => None,
        }
    });

    let announced = components
        .workflows
        .iter()
        .flat_map(|document| &document.announce)
        .filter(|destination| destination.topic == topic);
    successor(
        &components,
        named,
        &published.chain(announced).map(|destination| &*destination.pubsub).collect(),
    )
}

/// The state store `named`, or if that is gone, the one in which a step of the same name locks now. `key` is that of the attempt.
pub(super) fn lock_store(host: &Host, named: &str, key: &str) -> Result<String, Failure> {
    let components = host.components.load();
    if components
        .registered
        .iter()
        .any(|component| component.name == named && component.type_name.starts_with("state."))
    {
        return Ok(named.to_owned());
    }

    // A key has the form `RUN:OUTER/STEP:lock`.
    let step = key.split(':').nth(1).and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    let locks = sagas(&components)
        .flat_map(|saga| &saga.steps)
        .flat_map(Step::all)
        .filter(|candidate| candidate.name == step)
        .flat_map(|step| &step.locks);
    successor(&components, named, &locks.map(|lock| &*lock.store).collect())
}

/// Which of the `current` names has replaced the missing component `named`. If that is not clear, the step waits.
fn successor(
    components: &Components,
    named: &str,
    current: &BTreeSet<&str>,
) -> Result<String, Failure> {
    let found = match declared(components, named) {
        Some(new) => Some(new),
        // The current document names it too, so it is a mistake, and fails like one.
        None if current.contains(named) => Some(named),
        None if current.len() == 1 => current.first().copied(),
        None => None,
    };
    found.map(str::to_owned).ok_or_else(|| {
        let why = format!("the component {named} is gone: add it again, or give the saga `renamed: {{{named}: NEW}}`");
        Failure(FailureKind::Unavailable, why)
    })
}

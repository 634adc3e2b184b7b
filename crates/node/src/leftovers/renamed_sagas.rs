//! Refuses a start or a reload that renames a saga, if its trigger would skip or repeat events.

use super::{FIRST_SEARCH, runs_elsewhere};
use crate::Node;
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::{Deadline, within};
use outrigger_sagas::api::renamed_triggers::{self, Hazard, RenamedTrigger};
use outrigger_server::{Components, Host};

/// The only runtime of an app may start with a new name, if no events are in the way. A store that is away does not stop a start.
pub(super) async fn refuse_start(
    node: &Node,
    host: &Host,
    components: &Components,
) -> Result<(), Failure> {
    for rename in search(host, components).await.unwrap_or_default() {
        if !matches!(rename.hazard, Hazard::Overlaps(_)) || runs_elsewhere(node, host).await {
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
            "OUTR-0039",
            Exit::Failed,
            "a saga may have been renamed, and the store does not answer",
        )
        .help("the change is checked again as soon as it does")),
        None => Ok(()),
    }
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
        "OUTR-0040",
        Exit::Failed,
        format!("the saga {former} cannot be renamed to {name} now"),
    )
    .why(hazard)
    .help("follow \"Renaming a saga\" in the manual")
    .help("or start with --allow-leftovers, if these are two sagas with equal steps")
}

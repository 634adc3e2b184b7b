//! Keeps the actors of an app in one state store for as long as the app runs.
//!
//! The record of the pods that host actors decides. Unlike a hold, it is there before any change, and outlasts a deleted Component.

use super::{Cause, Rejection};
use crate::{Node, components::backend::Backend, leftovers::runs_elsewhere, logging::NOTICE};
use outrigger_actors::api::{forget_store, recorded_store};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::StoreFault;
use outrigger_server::Components;
use outrigger_state::api::factory::actor_store::among;
use std::time::Duration;

const RESPONSE_WITHIN: Duration = Duration::from_secs(5);

/// The name of the store that `components` give to actors, if it exists.
pub(crate) fn of(components: &Components) -> Option<&str> {
    let name = among(components);
    components.registered.iter().any(|it| it.name == name).then_some(name)
}

/// The store of the pods that host actors. `app` is the app's storage name.
pub(crate) async fn recorded(node: &Node, app: &str) -> Result<Option<String>, Rejection> {
    let Ok(space) = node.engines.space(Backend::Engine) else { return Ok(None) };
    ask(node, recorded_store(&space, app)).await
}

/// Only the first pod of an app may start with another store.
pub(super) async fn admit_start(
    node: &Node,
    app: &str,
    components: &Components,
) -> Result<(), Rejection> {
    let Some(store) = of(components) else { return Ok(()) };
    let Some(used) = recorded(node, app).await?.filter(|it| it != store) else { return Ok(()) };
    if runs_elsewhere(node, app).await {
        return Err(objection(&used, store));
    }
    // The app may have no actors any more. Then nothing would replace the record, and it would keep all further pods out.
    if let Ok(space) = node.engines.space(Backend::Engine) {
        ask(node, forget_store(&space, app)).await?;
    }
    tracing::warn!(target: NOTICE, "actors now use the store {store}, and do not find their state from {used} unless it was copied");
    Ok(())
}

pub(crate) fn objection(used: &str, store: &str) -> Rejection {
    let reason = format!(
        "its actors have their state in {used}; to move them to {store}, scale the app to zero until its resources are ready"
    );
    Rejection { key: None, reason, cause: Cause::Objection }
}

async fn ask<T>(
    node: &Node,
    request: impl Future<Output = Result<T, StoreFault>>,
) -> Result<T, Rejection> {
    let world = &*node.world;
    let why = match within(world, Deadline::after(world, RESPONSE_WITHIN), Box::pin(request)).await
    {
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(fault)) => fault.to_string(),
        Err(_) => "the store does not respond".to_owned(),
    };
    let reason = format!("cannot check where its actors have their state: {why}");
    Err(Rejection { key: None, reason, cause: Cause::Failure })
}

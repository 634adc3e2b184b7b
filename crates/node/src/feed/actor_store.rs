//! Keeps the actors of an app in one state store, until an operator moves them.
//!
//! The record of the pods that host actors decides. Unlike a hold, it is there before any change, and outlasts a deleted Component.
//! It also holds for an app that seems stopped, since a silent pod may still run.

use super::{Cause, Rejection};
use crate::{Node, components::backend::Backend};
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

/// The store to which a new pod must keep. With `--allow-leftovers` there is none, for later pods either.
pub(super) async fn required_at_start(node: &Node, app: &str) -> Result<Option<String>, Rejection> {
    if node.settings.allows_leftovers
        && let Ok(space) = node.engines.space(Backend::Engine)
    {
        return ask(node, forget_store(&space, app)).await.map(|()| None);
    }
    recorded(node, app).await
}

/// Fails unless `components` give actors the store that they have `used`.
pub(crate) fn check(used: Option<&str>, components: &Components) -> Result<(), Rejection> {
    let Some(used) = used.filter(|it| of(components) != Some(*it)) else { return Ok(()) };
    let reason = format!(
        "its actors have their state in {used}; to leave that store, scale the app to zero until its resources are ready, and start it once with dapr.io/env: OUTRIGGER__RESOURCES__ALLOW_LEFTOVERS=true"
    );
    Err(Rejection { key: None, reason, cause: Cause::Objection })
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

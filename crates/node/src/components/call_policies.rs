//! The policies of an app's calls to other apps and to actors, with which its components begin.

use outrigger_actors::api::ActorPolicy;
use outrigger_command::failure::Failure;
use outrigger_kernel::World;
use outrigger_policies::resiliency::{ActorCalls, Policies};
use outrigger_server::Components;
use std::sync::Arc;

/// Components that have nothing but those policies.
pub(super) fn components(
    policies: &Policies<'_>,
    world: &dyn World,
) -> Result<Components, Failure> {
    let calls = policies.calls(world.random(), world.mono())?;
    let mut built = Components { resiliencies: policies.names(), calls, ..Components::default() };
    for ActorCalls { actor_type, policy, has_breaker_per_id, breakers_max } in policies.actors()? {
        let policy = ActorPolicy::new(policy, has_breaker_per_id, breakers_max, world.random());
        built.insert(actor_type, Arc::new(policy));
    }
    Ok(built)
}

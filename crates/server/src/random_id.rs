//! Random ids, as events and subscriptions get them.

use outrigger_kernel::World;

/// A random UUID (RFC 9562, version 4).
#[must_use]
pub fn fresh_id(world: &dyn World) -> String {
    let random = u128::from(world.random()) << 64 | u128::from(world.random());
    uuid::Builder::from_random_bytes(random.to_be_bytes()).into_uuid().to_string()
}

//! Finds the outbox events, pending writes and semantic locks of an app that none of its components serves.

pub(crate) mod drain;
mod events;
pub mod history;
mod locks;
mod writes;

pub(super) use writes::misdirected;

use outrigger_kernel::Deadline;
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{Components, Host, Leftover};

pub(crate) async fn find(
    space: Option<&Space>,
    host: &Host,
    components: &Components,
    deadline: Deadline,
) -> Result<Vec<Leftover>, StoreFault> {
    let Some(space) = space else { return Ok(Vec::new()) };
    let mut found = writes::find(space, host, components).await?;
    found.extend(events::embedded(space, host, components).await?);
    found.extend(events::external(space, host, components, deadline).await?);
    found.extend(locks::find(space, &host.namespace, &host.app_id, components).await?);
    Ok(found)
}

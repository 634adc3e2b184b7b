//! Finds the outbox events, pending writes and semantic locks of an app that none of its components serves.

pub(crate) mod drain;
mod events;
pub mod history;
pub(crate) mod locks;
mod writes;

pub(super) use writes::other_store_of_writes;

use outrigger_keyspace::StoreFault;
use outrigger_server::{queues::Backlog, roles::Search};

pub(crate) async fn find_ordered(search: Search<'_>) -> Result<Vec<Backlog>, StoreFault> {
    let mut found = writes::find(search).await?;
    found.extend(events::embedded(search).await?);
    found.extend(events::external(search).await?);
    Ok(found)
}

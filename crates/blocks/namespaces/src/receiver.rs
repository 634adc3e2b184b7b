//! The range that receives a granted topic. Every function takes the whole store.

use crate::{
    NamespaceError, catalog,
    tables::{Grant, MISSED, count, prefix_of},
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Direction, Level, Space, StoreFault, Write};
use outrigger_schemas::ReceivedTopics;

const PAGE_ROWS: usize = 500;

/// The grants by which one namespace receives topics.
pub(crate) struct ReceiverGrants {
    pub(crate) store: Space,
    pub(crate) namespace: String,
}

impl ReceivedTopics for ReceiverGrants {
    fn range_of<'a>(
        &'a self,
        sender: &'a str,
        topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<Space>, StoreFault>> {
        Box::pin(async move {
            let (receiver, grants) = catalog::grants_of(&self.store, &self.namespace).await?;
            let grant = grants.iter().find(|grant| {
                grant.from == sender && grant.to == receiver && grant.bare_topic() == Some(topic)
            });
            if let Some(grant) = grant {
                return Ok(Some(self.store.under(prefix_of(grant.from_range))));
            }
            // Copies may still wait after their grant was revoked. The store refuses this read to a bound host, whose delivery
            // then fails instead of passing on a payload that may be outdated.
            let row = catalog::get(&self.store, sender).await?;
            let range = row.usable_range(sender).ok();
            Ok(range.map(|range| self.store.under(prefix_of(range))))
        })
    }
}

async fn space_of(store: &Space, name: &str) -> Result<Space, StoreFault> {
    Ok(store.under(prefix_of(catalog::get(store, name).await?.range)))
}

/// How many events the receiver has missed.
///
/// # Errors
/// When the store cannot be read.
pub async fn missed(store: &Space, grant: &Grant) -> Result<i64, StoreFault> {
    let Some((name, _)) = grant.topic() else { return Ok(0) };
    let snapshot = space_of(store, &grant.to).await?.snapshot(Level::Linearizable).await?;
    let counter = snapshot.get(&MISSED.key(&(name.clone(),))).await?;
    Ok(count(counter))
}

/// Clears the count of the events that the receiver has missed.
///
/// # Errors
/// When the store fails.
pub async fn forget_missed(store: &Space, grant: &Grant) -> Result<(), NamespaceError> {
    let Some((name, _)) = grant.topic() else { return Ok(()) };
    let delete = Write::Delete { key: MISSED.key(&(name.clone(),)) };
    space_of(store, &grant.to).await?.write(vec![delete]).await?;
    Ok(())
}

/// Checks that `grant` will not bring a delayed event that the receiver already has from `namespace create --copy`.
///
/// # Errors
/// If it will, or the store fails.
pub async fn check_no_duplicates(store: &Space, grant: &Grant) -> Result<(), NamespaceError> {
    let Some((name, log)) = grant.topic() else { return Ok(()) };
    let receiver = space_of(store, &grant.to).await?.snapshot(Level::Linearizable).await?;
    let sender = space_of(store, &grant.from).await?.snapshot(Level::Linearizable).await?;
    let mut rest = log.delayed_of_broker();
    loop {
        let page = receiver.scan(&rest, PAGE_ROWS, Direction::Forward).await?;
        let Some(last) = page.entries.last() else { return Ok(()) };
        rest = rest.after(&last.key);
        let keys = Vec::from_iter(page.entries.into_iter().map(|entry| entry.key));
        if sender.get_many(&keys).await?.iter().flatten().any(|value| log.has_delayed(&value.bytes))
        {
            return Err(NamespaceError::Duplicates(name.clone()));
        }
    }
}

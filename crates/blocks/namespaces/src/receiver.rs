//! What a grant of a topic changes in the range that receives it.

use crate::{
    catalog,
    tables::{Grant, MISSED, prefix_of},
};
use outrigger_keyspace::{Direction, Level, Space, StoreFault, Write};

const PAGE_ROWS: usize = 500;

/// Clears the count of missed events, and drops the delayed events that the sender has too. `namespace create --copy` has given them to
/// both sides, and the grant will bring them. Call it once every node of the whole `store` has heard of `grant`.
///
/// # Errors
/// When the store fails.
pub async fn begin_receiving(store: &Space, grant: &Grant) -> Result<(), StoreFault> {
    let Some((name, log)) = grant.topic() else { return Ok(()) };
    let namespace = catalog::get(store, &grant.to).await?;
    let receiver = store.under(prefix_of(namespace.range));
    let sender = store.under(prefix_of(catalog::get(store, &grant.from).await?.range));
    receiver.write(vec![Write::Delete { key: MISSED.key(&(name.clone(),)) }]).await?;
    // Copies are not passed on, so its own receivers depend on its delayed events.
    if namespace.grants.iter().any(|it| it.from == grant.to && it.granted == grant.granted) {
        return Ok(());
    }
    let mut rest = log.delayed_of_broker();
    loop {
        let page = receiver
            .snapshot(Level::Linearizable)
            .await?
            .scan(&rest, PAGE_ROWS, Direction::Forward)
            .await?;
        let Some(last) = page.entries.last() else { return Ok(()) };
        rest = rest.after(&last.key);
        let keys = Vec::from_iter(page.entries.into_iter().map(|it| it.key));
        let of_sender = sender.snapshot(Level::Linearizable).await?.get_many(&keys).await?;
        let twins = keys
            .into_iter()
            .zip(of_sender)
            .filter(|(_, twin)| twin.as_ref().is_some_and(|it| log.has_delayed(&it.bytes)));
        receiver.write(twins.map(|(key, _)| Write::Delete { key }).collect()).await?;
    }
}

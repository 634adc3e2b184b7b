//! Semantic locks that sagas hold under the name of a store that the app does not have.

use crate::{api::queues::locks_in, tables::MARKS};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Level, StoreFault};
use outrigger_server::{
    problems::stored_apps,
    queues::{Backlog, Content, Queue, Work},
    roles::Search,
    storage_name,
};

pub(crate) async fn find(search: Search<'_>) -> Result<Vec<Backlog>, StoreFault> {
    let snapshot = search.space.snapshot(Level::Linearizable).await?;
    let start = storage_name(search.app.namespace(), "");
    let mut found = Vec::new();
    for stored in stored_apps(&*snapshot, &MARKS, |(store, _)| store).await? {
        let name = stored.strip_prefix(&start).filter(|name| !name.contains('/'));
        let Some(name) = name else { continue };
        let queue = Queue { name: name.to_owned(), content: Content::Locks };
        if search.is_served(&queue) {
            continue;
        }
        // A mark does not say since when it is there.
        let work = locks_in(&*snapshot, &stored, search.app.id(), Work::Due(Wall(0))).await?;
        let remedy = format!("call the store {name} again until those sagas have ended");
        found.push(Backlog { queue, work, remedy });
    }
    Ok(found)
}

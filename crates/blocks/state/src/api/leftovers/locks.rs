//! Semantic locks that the app's sagas hold under the name of a store that it no longer has.

use crate::{
    api::{StateComponent, pending::stored_name},
    tables::MARKS,
};
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::{Adopts, Components, Leftover, Waits, problems::stored_apps, storage_name};
use outrigger_work::{Limit, Scan};

/// How many marks of a store are looked at for one of the app.
const SAMPLE: Limit = Limit { rows: 1_000, bytes: 1 << 20 };

pub(in crate::api) async fn find(
    space: &Space,
    namespace: &str,
    app: &str,
    components: &Components,
) -> Result<Vec<Leftover>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let start = storage_name(namespace, "");
    let is_served = |name: &str| {
        components.of::<StateComponent>().keys().any(|store| stored_name(components, store) == name)
    };
    let mut found = Vec::new();
    for stored in stored_apps(&*snapshot, &MARKS, |(store, _)| store).await? {
        let Some(name) =
            stored.strip_prefix(&start).filter(|name| !name.contains('/') && !is_served(name))
        else {
            continue;
        };
        let marks = Scan::new(&*snapshot, &MARKS, MARKS.range(&(stored.clone(),)))
            .limit(SAMPLE)
            .rows()
            .await?;
        if marks.iter().any(|row| row.value.app == app) {
            let former = Adopts { name: name.to_owned(), is_embedded: false };
            // Only a runtime that runs can bring those sagas to their end.
            found.push(Leftover {
                remedy: former.advice("the state store that has those keys"),
                name: former.name,
                content: "locks of sagas",
                waits: Waits::Patiently,
            });
        }
    }
    Ok(found)
}

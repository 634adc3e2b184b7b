//! Semantic locks that the app's sagas hold under the name of a store that it no longer has.

use crate::{api::StateComponent, tables::MARKS};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::{Components, Leftover, Waits, problems::stored_apps, storage_name};
use outrigger_work::{Limit, Scan};

/// How many marks of a store are looked at for one of the app.
const SAMPLE: Limit = Limit { rows: 1_000, bytes: 1 << 20 };

pub(super) async fn find(
    space: &Space,
    namespace: &str,
    app: &str,
    components: &Components,
) -> Result<Vec<Leftover>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let start = storage_name(namespace, "");
    let is_served = |name: &str| components.of::<StateComponent>().contains_key(name);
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
            // Under another name, the keys would be unlocked. A mark does not say since when it is there.
            found.push(Leftover {
                remedy: format!("call the store {name} again until those sagas have ended"),
                name: name.to_owned(),
                content: "locks of sagas",
                waits: Waits::Since(Wall(0)),
            });
        }
    }
    Ok(found)
}

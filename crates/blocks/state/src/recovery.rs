//! Pending writes after a restore.
//!
//! The store behind a cache is usually not in the backup. It has probably got the backup's pending writes long ago, and newer ones
//! after them, which a flush would replace. Its values do not tell which is newer. So those writes are set aside for an operator.
//! They keep their rows, so that the next write of the same key replaces them. A write that goes through deletes the row.

use crate::{
    block::StateBlock,
    tables::{PENDING, PendingWrite, Tail, WRITTEN},
};
use outrigger_kernel::{BoxFuture, Deadline, StorageName, Wall};
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx, Write};
use outrigger_server::{
    FromStore,
    recovery::{CACHE_WRITE, Recovery, Ruling, RulingError, Unfinished},
};
use outrigger_work::{Row, Scan, rewrite};
use std::{collections::BTreeMap, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(10);

async fn rule(tx: Tx, work: &Unfinished, ruling: Ruling) -> Result<(), TransactError<RulingError>> {
    let app = StorageName::from_text(&*work.app);
    let key = (app.clone(), work.name.clone(), Tail(work.id.clone()));
    let found = tx.get(&PENDING, &key).await?;
    let Some((write, _)) = found.filter(|(write, _)| write.is_set_aside) else {
        return Err(TransactError::Refused(RulingError::NotWaiting));
    };
    match ruling {
        Ruling::Resume => {
            tx.put(&PENDING, &key, &PendingWrite { is_set_aside: false, ..write }, None);
            // The count is what makes a runtime flush.
            let queue = (app, work.name.clone());
            tx.write(Write::Add { key: WRITTEN.key(&queue), delta: 1 });
        }
        Ruling::Complete => tx.delete(&PENDING, &key),
        Ruling::Undo => {
            let why =
                "complete it to keep the value in the store, or resume it to replace that value";
            return Err(TransactError::Refused(RulingError::Refused(why)));
        }
    }
    Ok(())
}

impl Recovery for StateBlock {
    fn suspend<'a>(&self, space: &'a Space) -> BoxFuture<'a, Result<(), StoreFault>> {
        Box::pin(async {
            let may_be_outdated =
                |write: &PendingWrite| write.is_for_embedded != Some(true) && !write.is_set_aside;
            rewrite(space, &PENDING, may_be_outdated, |tx, key, write| {
                tx.put(&PENDING, key, &PendingWrite { is_set_aside: true, ..write }, None);
            })
            .await?;
            Ok(())
        })
    }

    fn unfinished<'a>(&self, space: &'a Space, max: usize) -> FromStore<'a, Unfinished> {
        Box::pin(async move {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let mut rows = Scan::new(&*snapshot, &PENDING, PENDING.range(&()));
            let mut of_apps = BTreeMap::<StorageName, Vec<Unfinished>>::new();
            while let Some(Row { key: (app, cache, Tail(key)), value: write, .. }) =
                rows.next().await?
            {
                let found = of_apps.entry(app.clone()).or_default();
                if write.is_set_aside && found.len() < max {
                    found.push(Unfinished::new(CACHE_WRITE, &app, &key, cache, Wall(write.at_ms)));
                }
            }
            Ok(of_apps.into_values().flatten().collect())
        })
    }

    fn rule<'a>(
        &self,
        space: &'a Space,
        work: &'a Unfinished,
        ruling: Ruling,
    ) -> BoxFuture<'a, Result<(), RulingError>> {
        Box::pin(async move {
            let deadline = Deadline::after(&**space.world(), TIMEOUT);
            let ruled = space.transact(deadline, |tx| rule(tx, work, ruling)).await;
            ruled.map(drop).map_err(TransactError::into_error)
        })
    }
}

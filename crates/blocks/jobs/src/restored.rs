//! After a restore, jobs do not repeat their backfills, requested runs and windows, which may have run since the backup.

use crate::{
    block::JobsBlock, operations::JobError, orders::JobOrderError, store::Jobs, tables::STEERING,
    timetable::Order,
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::{
    FromStore,
    recovery::{Recovery, Ruling, RulingError, Unfinished},
};
use outrigger_work::{Limit, Scan};
use std::future::ready;

const PAGE: Limit = Limit { rows: 1_000, bytes: 1 << 20 };

async fn restore_steerings(space: &Space) -> Result<(), StoreFault> {
    let mut rest = STEERING.range(&());
    loop {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &STEERING, rest.clone()).limit(PAGE).rows().await?;
        drop(snapshot);

        let Some(last) = rows.last() else { return Ok(()) };
        rest = rest.after(&last.stored_key);
        for row in rows {
            let (owner, name) = row.key;
            let ordered = Jobs::of_owner(space.clone(), owner).order(&name, &Order::Restore).await;
            // Otherwise the job is gone.
            if let Err(JobOrderError::Job(JobError::Store(fault))) = ordered {
                return Err(fault);
            }
        }
    }
}

impl Recovery for JobsBlock {
    fn suspend<'a>(&self, space: &'a Space) -> BoxFuture<'a, Result<(), StoreFault>> {
        Box::pin(restore_steerings(space))
    }

    fn unfinished<'a>(&self, _: &'a Space, _: usize) -> FromStore<'a, Unfinished> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn rule<'a>(
        &self,
        _: &'a Space,
        _: &'a Unfinished,
        _: Ruling,
    ) -> BoxFuture<'a, Result<(), RulingError>> {
        Box::pin(ready(Err(RulingError::NotWaiting)))
    }
}

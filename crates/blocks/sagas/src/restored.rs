//! The rulings of an operator on sagas that a restore has [stopped](outrigger_workflow::restored), and what a restore
//! does to schedules.

use crate::{
    block::SagasBlock,
    engine::{EXTENSION, stored_definition},
    facts::Facts,
    tables::{LEDGERS, Ledger},
    walk::decide,
};
use outrigger_jobs::timetable::Order;
use outrigger_kernel::{BoxFuture, StorageName};
use outrigger_keyspace::{Space, StoreFault, Tx};
use outrigger_server::{
    FromStore,
    recovery::{Recovery, Ruling, RulingError, Unfinished},
};
use outrigger_work::rewrite;
use outrigger_workflow::{Workflows, restored};

impl Recovery for SagasBlock {
    /// The block of workflows stops the sagas themselves.
    fn suspend<'a>(&self, space: &'a Space) -> BoxFuture<'a, Result<(), StoreFault>> {
        let restore = |tx: &Tx, key: &(StorageName, String, String), mut ledger: Ledger| {
            if ledger.obey(&Order::Restore, space.world().wall()).is_ok() {
                tx.put(&LEDGERS, key, &ledger, None);
            }
        };
        Box::pin(async move { rewrite(space, &LEDGERS, |_| true, restore).await.map(drop) })
    }

    fn unfinished<'a>(&self, space: &'a Space, max: usize) -> FromStore<'a, Unfinished> {
        Box::pin(restored::unfinished_of(space, Some(EXTENSION), max))
    }

    fn rule<'a>(
        &self,
        space: &'a Space,
        work: &'a Unfinished,
        ruling: Ruling,
    ) -> BoxFuture<'a, Result<(), RulingError>> {
        Box::pin(async move {
            let workflows =
                Workflows::new(space.clone(), &StorageName::from_text(work.app.as_str()));
            let engine = workflows.extension(EXTENSION);
            if ruling != Ruling::Undo {
                return restored::rule(engine, &work.id, ruling).await;
            }
            cancel(space, engine, work).await?;
            restored::rule(engine, &work.id, Ruling::Resume).await
        })
    }
}

async fn cancel(space: &Space, engine: &Workflows, work: &Unfinished) -> Result<(), RulingError> {
    let instance = restored::stopped(engine, &work.id).await?;
    let definition = stored_definition(space, engine.name().app(), &instance.version).await?;
    let definition = definition.ok_or(RulingError::Refused("its definition is not stored"))?;
    let decision = decide(&definition, &Facts::of(&engine.history(&work.id).await?));
    if decision.is_past_pivot || decision.is_pivot_open {
        return Err(RulingError::Refused(
            "it has reached its pivot, so it only goes forward: resume or complete it",
        ));
    }

    if !decision.is_compensating {
        engine.command(&work.id, "cancel", "\"\"".to_owned()).await?;
    }
    Ok(())
}

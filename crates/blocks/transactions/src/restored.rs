//! Transactions after a restore. Presumed abort no longer holds: one that was undecided, or that has no record, may have been committed
//! since the backup. So both wait for an operator.

use crate::{
    coordinator::{PAUSE_MAX, TIMEOUT},
    tables::{Decision, IDENTITIES, Identity, TIMERS, TRANSACTIONS, Timer, Transaction},
};
use outrigger_kernel::{Deadline, StorageName, Wall};
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx};
use outrigger_server::recovery::{LOST, Ruling, RulingError, Unfinished};
use outrigger_work::{LEASE, Limit, Row, Scan, rewrite};

/// The timer of a transaction that waits for an operator: the end of the year 9999.
const NEVER_MS: u64 = 253_402_300_799_000;

impl Transaction {
    pub(crate) fn waits_for_operator(&self) -> bool {
        self.due_ms == NEVER_MS
    }

    fn write_with_timer(mut self, tx: &Tx, app: &StorageName, due_ms: u64) {
        tx.delete(&TIMERS, &(app.clone(), self.due_ms, self.id.clone()));
        self.due_ms = due_ms;
        tx.put(&TIMERS, &(app.clone(), due_ms, self.id.clone()), &Timer {}, None);
        tx.put(&TRANSACTIONS, &(app.clone(), self.id.clone()), &self, None);
    }
}

/// Has the transactions taken over whose timers are further than their longest pause after `latest`.
pub(crate) async fn repair_times(space: &Space, latest: Wall) -> Result<u64, StoreFault> {
    let is_late = |record: &Transaction| {
        !record.waits_for_operator() && Wall(record.due_ms).since(latest) > PAUSE_MAX
    };
    rewrite(space, &TRANSACTIONS, is_late, |tx, (app, _), record| {
        record.write_with_timer(tx, app, space.now().plus(LEASE).0)
    })
    .await
}

async fn rule_in(
    tx: Tx,
    work: &Unfinished,
    ruling: Ruling,
    now: Wall,
) -> Result<(), TransactError<RulingError>> {
    let refused = |why| Err(TransactError::Refused(RulingError::Refused(why)));
    let app = StorageName::from_text(work.app.as_str());
    if work.kind == LOST {
        if ruling != Ruling::Undo {
            return refused(
                "the store has no record of them: settle the participants that are prepared, and then undo this entry",
            );
        }
        let key = (app,);
        if let Some((identity, _)) = tx.get(&IDENTITIES, &key).await? {
            tx.put(&IDENTITIES, &key, &Identity { lost_after_ms: None, ..identity }, None);
        }
        return Ok(());
    }

    let found = tx.get(&TRANSACTIONS, &(app.clone(), work.id.clone())).await?;
    let (mut record, _) = found
        .filter(|(record, _)| record.waits_for_operator())
        .ok_or(TransactError::Refused(RulingError::NotWaiting))?;
    match ruling {
        Ruling::Resume => {
            return refused(
                "its request is lost: complete it if any participant has committed, else undo it",
            );
        }
        Ruling::Complete => record.set_decision(Decision::Commit),
        Ruling::Undo => {
            record.set_decision(Decision::Abort);
            "an operator has undone it after a restore".clone_into(&mut record.reason);
        }
    }
    record.write_with_timer(&tx, &app, now.0);
    Ok(())
}

/// Makes the undecided transactions wait for an operator, and notes that later ones may be lost.
pub(crate) async fn suspend(space: &Space) -> Result<(), StoreFault> {
    let is_undecided = |record: &Transaction| record.decision() == Decision::Undecided;
    rewrite(space, &TRANSACTIONS, is_undecided, |tx, (app, _), record| {
        record.write_with_timer(tx, app, NEVER_MS)
    })
    .await?;
    let lost_after_ms = Some(space.now().0);
    let note_loss = |tx: &Tx, app: &(StorageName,), identity| {
        tx.put(&IDENTITIES, app, &Identity { lost_after_ms, ..identity }, None)
    };
    rewrite(space, &IDENTITIES, |identity| identity.lost_after_ms.is_none(), note_loss)
        .await
        .map(drop)
}

/// What waits for an operator; `max` transactions at most for each app.
pub(crate) async fn unfinished(space: &Space, max: usize) -> Result<Vec<Unfinished>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut found = Vec::new();
    for Row { key: (app,), value: identity, .. } in
        Scan::new(&*snapshot, &IDENTITIES, IDENTITIES.range(&())).rows().await?
    {
        let waiting = TIMERS.range(&(app.clone(), NEVER_MS));
        let timers = Scan::new(&*snapshot, &TIMERS, waiting)
            .limit(Limit { rows: max, ..Limit::NONE })
            .rows()
            .await?;
        for Row { key: (.., id), .. } in timers {
            let Some(value) = snapshot.get(&TRANSACTIONS.key(&(app.clone(), id))).await? else {
                continue;
            };
            let record = TRANSACTIONS.decode(value.bytes)?;
            let names = Vec::from_iter(record.parties.iter().map(|party| &*party.name)).join(",");
            found.push(Unfinished::new(
                "transaction",
                &app,
                &record.id,
                names,
                Wall(record.began_ms),
            ));
        }

        found.extend(
            identity
                .lost_after_ms
                .map(|ms| Unfinished::new(LOST, &app, LOST, String::new(), Wall(ms))),
        );
    }
    Ok(found)
}

/// Applies an operator's ruling to something that [`unfinished`] has returned.
pub(crate) async fn rule(
    space: &Space,
    work: &Unfinished,
    ruling: Ruling,
) -> Result<(), RulingError> {
    let deadline = Deadline::after(&**space.world(), TIMEOUT);
    let ruled = space.transact(deadline, |tx| rule_in(tx, work, ruling, space.now())).await;
    ruled.map(drop).map_err(TransactError::into_error)
}

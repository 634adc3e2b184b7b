//! Recovery: takes over transactions whose timers are due, and ends the prepared branches of settled ones.
//!
//! Such a branch is left when a prepare reaches a database after its abort did. A branch without a record is only reported:
//! every transaction is stored before its first prepare, so it belongs to a store of which this one is a copy.

use crate::{
    coordinator::{Branch, Coordinator},
    tables::{Decision, IDENTITIES, Party, TIMERS, TRANSACTIONS, Transaction},
};
use outrigger_kernel::{Deadline, StorageName, within};
use outrigger_keyspace::{Level, Space, StoreFault, Tx};
use outrigger_work::{Limit, Scan, TimeUnit, Timers, planted::Bug, until_done};
use std::time::Duration;

const PAGE: Limit = Limit { rows: 100, bytes: 1 << 20 };
/// The most open transactions that are listed.
const LISTED: Limit = Limit { rows: 1_000, bytes: 1 << 20 };
/// The interval of the search for branches, and its timeout.
const SWEEP_EVERY: Duration = Duration::from_secs(10);

impl Coordinator {
    /// Begins when the app has had a transaction.
    pub(crate) async fn recover(self) {
        let space = &self.0.space;
        let app = (self.0.app.clone(),);
        let mut changes = space.watch(IDENTITIES.range(&app));
        let read = || self.identity(&self.0.app);
        space.until_released().await;

        let identity = loop {
            match until_done(self.world(), "transactions", read).await {
                Some(identity) => break identity,
                None => changes.changed().await,
            };
        };

        let taking_over = async {
            let mut timers = Timers::new(space, &TIMERS, &app, TimeUnit::Millis);
            loop {
                for timer in timers.due(PAGE, |_| false).await {
                    let taken =
                        until_done(self.world(), "transactions", || self.take_over(&timer.key))
                            .await;
                    if let Some(record) = taken {
                        let coordinator = self.clone();
                        self.0.tasks.spawn(self.world(), "transaction", async move {
                            drop(coordinator.settle(record).await)
                        });
                    }
                }
            }
        };

        let sweeping = async {
            while !Bug::IgnoreLatePrepares.is_planted() {
                self.world().sleep(SWEEP_EVERY).await;
                self.sweep(&identity.prefix).await;
            }
        };
        tokio::join!(biased; taking_over, sweeping);
    }

    /// Returns the record if its timer is still this one. It is decided then.
    async fn take_over(
        &self,
        (_, due_ms, id): &(StorageName, u64, String),
    ) -> Result<Option<Transaction>, StoreFault> {
        let body = |tx: Tx| async move {
            let Some(mut record) =
                self.read(&tx, id).await?.filter(|record| record.due_ms == *due_ms)
            else {
                return Ok(None);
            };
            if record.decision() == Decision::Undecided {
                record.set_decision(Decision::Abort);
                "its coordinator was lost, or had no store, before the decision"
                    .clone_into(&mut record.reason);
            }
            self.write(&tx, &mut record, self.0.lease);
            Ok(Some(record))
        };
        self.transact(body).await
    }

    async fn sweep(&self, prefix: &str) {
        let participants = &self.0.participants;
        let mut foreign = Vec::new();
        for (binding, name) in participants.prepared(prefix).await {
            let Some((transaction, id)) = Transaction::of_branch(&name) else { continue };
            let Ok(found) = self.get(&self.0.app, id).await else { return };
            let Some(record) = found.filter(|record| record.name == transaction) else {
                foreign.push((binding, name));
                continue;
            };
            if record.due_ms == 0 {
                let party = &Party { name: binding, ..Party::default() };
                let deadline = Deadline::after(self.world(), SWEEP_EVERY);
                let branch = Branch { name: &name, transaction: &record, party, deadline };
                drop(
                    within(
                        self.world(),
                        deadline,
                        participants.finish(branch, record.decision() == Decision::Commit),
                    )
                    .await,
                );
            }
        }
        self.0.foreign.send_replace(foreign);
    }

    /// The transactions of `app` that are not settled, a thousand at most.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn open(&self, app: &StorageName) -> Result<Vec<Transaction>, StoreFault> {
        unsettled(&self.0.space, app).await
    }
}

pub(crate) async fn unsettled(
    space: &Space,
    app: &StorageName,
) -> Result<Vec<Transaction>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let timers =
        Scan::new(&*snapshot, &TIMERS, TIMERS.range(&(app.clone(),))).limit(LISTED).rows().await?;
    let keys: Vec<_> =
        timers.into_iter().map(|timer| TRANSACTIONS.key(&(timer.key.0, timer.key.2))).collect();
    let records = snapshot
        .get_many(&keys)
        .await?
        .into_iter()
        .flatten()
        .map(|row| TRANSACTIONS.decode(row.bytes));

    let mut records = records.collect::<Result<Vec<_>, _>>()?;
    records.sort_by_key(|record| record.began_ms);
    Ok(records)
}

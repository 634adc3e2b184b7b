//! Reading and changing rollouts. Each change is one commit that depends on the record, so any number of runtimes may try it.

use crate::{
    progress::Next,
    seen::Seen,
    tables::{App, REPORTS, ROLLOUTS, Report, Rollout},
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{KeyRange, Level, Space, StoreFault, TransactError, Tx, Write};
use outrigger_server::{Host, placement::Neighbour};
use outrigger_work::Scan;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Rollouts(pub(crate) Space);

/// The rollouts of the apps of `namespace`.
pub(crate) fn of_namespace(namespace: &str) -> KeyRange {
    ROLLOUTS.range(&(outrigger_calls::app_namespace(namespace).to_owned(),))
}

/// The rollouts beyond the border that calls have to follow.
pub(crate) async fn of_neighbour(neighbour: &Neighbour) -> Result<Vec<(App, Rollout)>, StoreFault> {
    let snapshot = neighbour.space.snapshot(Level::Linearizable).await?;
    let rows = Scan::new(&*snapshot, &ROLLOUTS, of_namespace(&neighbour.namespace)).rows().await?;
    Ok(rows.into_iter().map(|row| (row.key, row.value)).collect())
}

impl Rollouts {
    pub(crate) fn of(host: &Host) -> Option<&Self> {
        host.part().get()
    }

    /// Those of all apps, and the revision at which they were read.
    pub(crate) async fn all(&self) -> Result<(Vec<(App, Rollout)>, u64), StoreFault> {
        let snapshot = self.0.snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &ROLLOUTS, ROLLOUTS.range(&())).rows().await?;
        Ok((rows.into_iter().map(|row| (row.key, row.value)).collect(), snapshot.revision()))
    }

    pub(crate) async fn read(&self, app: &App) -> Result<Option<(Rollout, Seen)>, StoreFault> {
        let snapshot = self.0.snapshot(Level::Linearizable).await?;
        let Some(row) = snapshot.get(&ROLLOUTS.key(app)).await? else { return Ok(None) };
        let rollout = ROLLOUTS.decode(row.bytes)?;
        let reports = Scan::new(&*snapshot, &REPORTS, REPORTS.range(app)).rows().await?;
        let seen = rollout.seen(reports.iter().map(|report| &report.value));
        Ok(Some((rollout, seen)))
    }

    /// Replaces or deletes the record if it is `old`, and returns whether it was.
    pub(crate) async fn replace(
        &self,
        app: &App,
        old: Option<&Rollout>,
        new: Option<&Rollout>,
    ) -> Result<bool, StoreFault> {
        let body = |tx: Tx| async move {
            if tx.get(&ROLLOUTS, app).await?.map(|(stored, _)| stored).as_ref() != old {
                return Ok(false);
            }
            match new {
                Some(new) => tx.put(&ROLLOUTS, app, new, None),
                None => tx.delete(&ROLLOUTS, app),
            }

            // Within a round they stay: the last of an absent instance tells since when it is unavailable.
            if old.map(|rollout| rollout.round) != new.map(|rollout| rollout.round) {
                tx.write(Write::DeleteRange { range: REPORTS.range(app) });
            }
            // A full disk must not keep a bad version in service.
            tx.making_room();
            Ok::<_, TransactError<StoreFault>>(true)
        };

        let deadline = Deadline::after(&**self.0.world(), TIMEOUT);
        let (is_done, _) =
            self.0.transact(deadline, body).await.map_err(TransactError::into_error)?;
        if is_done
            && let Some(new) = new
            && old.is_none_or(|old| old.round != new.round)
        {
            let (_, app_id) = app;
            let phase = new.phase();
            let percent = new.percent();
            tracing::info!(
                app = app_id,
                version = new.version,
                ?phase,
                percent,
                cause = new.cause,
                "a rollout has changed"
            );
        }
        Ok(is_done)
    }

    pub(crate) async fn report(
        &self,
        app: &App,
        instance: u64,
        report: &Report,
    ) -> Result<(), StoreFault> {
        let (namespace, app_id) = app;
        let body = |tx: Tx| async move {
            tx.put(&REPORTS, &(namespace.clone(), app_id.clone(), instance), report, None);
            tx.relaxed();
            tx.making_room();
            Ok::<_, TransactError<StoreFault>>(())
        };
        self.0
            .transact(Deadline::after(&**self.0.world(), TIMEOUT), body)
            .await
            .map(drop)
            .map_err(TransactError::into_error)
    }

    /// Takes the next step, if it is due.
    pub(crate) async fn advance(
        &self,
        app: &App,
        page: Option<&str>,
        is_steady: bool,
    ) -> Result<(), StoreFault> {
        let Some((rollout, seen)) = self.read(app).await? else { return Ok(()) };
        match rollout.next(&seen, self.0.now(), page, is_steady) {
            Next::Become(next) => self.replace(app, Some(&rollout), Some(&next)).await.map(drop),
            Next::Wait(_) => Ok(()),
        }
    }
}

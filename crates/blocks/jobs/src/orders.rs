//! Gives jobs an operator's orders, and reads their [`Steering`].

use crate::{
    operations::{JobError, check},
    store::Jobs,
    tables::{JOBS, Job, STEERING, Steering},
    timetable::{Order, OrderError},
};
use outrigger_keyspace::{Level, StoreFault, TransactError, Tx};
use outrigger_work::{Limit, Scan};
use std::collections::BTreeMap;

/// How many steered jobs are read for a page of jobs: as many as that page can have.
const LISTED_MAX: Limit = Limit { rows: 10_000, bytes: 16 << 20 };

/// Why an order for a job has failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum JobOrderError {
    Job(JobError),
    Order(OrderError),
}

impl From<StoreFault> for JobOrderError {
    fn from(fault: StoreFault) -> Self {
        Self::Job(fault.into())
    }
}

impl Jobs {
    /// Gives `order` to the job `name`. A call in progress goes on. Returns the job, unless it has ended, and its steering.
    pub(crate) async fn order(
        &self,
        name: &str,
        order: &Order,
    ) -> Result<(Option<Job>, Steering), JobOrderError> {
        let body = |tx: Tx| async move {
            let Some((job, _)) = tx.get(&JOBS, &self.key(name)).await? else {
                let unknown = JobError::NotFound(name.to_owned());
                return Err(TransactError::Refused(JobOrderError::Job(unknown)));
            };
            let stored = self.steering(&tx, name).await?;
            let mut controls = stored.controls.clone();
            let obeyed = controls.obey(order, self.space.world().wall());
            obeyed.map_err(|error| TransactError::Refused(JobOrderError::Order(error)))?;
            Ok(self.steer(&tx, name, (job, &stored), |job, steering| {
                steering.controls = controls;
                Some(job)
            }))
        };
        self.transact(body).await
    }

    /// The job called `name`, with its steering.
    pub(crate) async fn get_steered(&self, name: &str) -> Result<(Job, Steering), JobError> {
        check(name)?;
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let job = snapshot.get(&JOBS.key(&self.key(name))).await?;
        let job = job.ok_or_else(|| JobError::NotFound(name.to_owned()))?;
        let steering = snapshot.get(&STEERING.key(&self.key(name))).await?;
        let steering = steering.map(|found| STEERING.decode(found.bytes)).transpose()?;
        Ok((JOBS.decode(job.bytes)?, steering.unwrap_or_default()))
    }

    /// By name, the steering of the jobs that have one, beginning at the name `first`.
    pub(crate) async fn steerings(
        &self,
        first: &str,
    ) -> Result<BTreeMap<String, Steering>, JobError> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let mut range = STEERING.range(&(self.owner.clone(),));
        range.start = STEERING.key(&self.key(first));
        let rows = Scan::new(&*snapshot, &STEERING, range).limit(LISTED_MAX).rows().await?;
        Ok(rows.into_iter().map(|row| (row.key.1, row.value)).collect())
    }
}

//! The commits that claim jobs and end claims. Each can be repeated when its outcome is unknown.
//!
//! A claim is made and taken away under the fence of the slot. Its own process ends it under the condition that the claim
//! still stands, since the slot may have moved during the call.

use crate::{
    progress::CallFailure,
    store::Jobs,
    tables::{Claim, DUE, Due, FAILED, JOBS, Job, Missed, RUNNING, Steering},
};
use futures_util::{StreamExt, TryStreamExt, future::try_join, stream};
use outrigger_coordination::{Fence, Sessions};
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_keyspace::{Level, StoreFault, TransactError, Tx};
use outrigger_work::{AHEAD_MAX, Row, Scan, planted::Bug};
use prost::Message;
use std::time::Duration;

/// The size of the jobs after which a commit claims no more.
const COMMIT_BYTES: usize = 1 << 20;
/// How many jobs are read at once, so that a distant store claims a backlog in time.
const READS_MAX: usize = 16;
/// How long a claim counts as standing without another look at the store.
const CLAIM_FRESH_MS: u64 = 20;
/// How long the failure with which a job has ended is kept.
const FAILURE_KEPT: Duration = Duration::from_secs(24 * 3_600);

/// A row of [`DUE`]. Its key is the owner, the time in milliseconds, and the name of the job.
pub(crate) type Timer = Row<(String, u64, String), Due>;
type CommitFailure = TransactError<StoreFault>;

/// Due jobs, and the claim that they are to get.
#[derive(Clone, Copy)]
pub(crate) struct ClaimRequest<'a> {
    pub(crate) due: &'a [Timer],
    pub(crate) claim: &'a Claim,
    pub(crate) fence: &'a Fence,
    pub(crate) sessions: &'a Sessions,
    /// Whether these are the owner's first claims.
    pub(crate) is_first: bool,
}

impl Jobs {
    /// Claims the first of the due jobs, and returns them; `None` if the slot or the session is lost. With `is_repeat`,
    /// an earlier commit may have claimed some.
    pub(crate) async fn claim(
        &self,
        ClaimRequest { due, claim, fence, sessions, is_first }: ClaimRequest<'_>,
        is_repeat: bool,
    ) -> Result<Option<Vec<(String, Job)>>, StoreFault> {
        let body = async |tx: Tx| {
            let is_owner = fence.holds(&tx).await? && sessions.peek(&tx, &claim.session).await?;
            let mut claimed = Vec::new();
            let mut bytes = 0;
            let reads: Vec<_> =
                due.iter().map(|Row { key: (_, _, name), .. }| self.read(&tx, name)).collect();
            let mut jobs = stream::iter(reads).buffered(READS_MAX);

            for Row { key: timer @ (_, time_ms, name), .. } in due {
                // A repeat goes on even if it may not claim: the jobs that the earlier commit has claimed must be called.
                let may_claim = is_owner && bytes < COMMIT_BYTES;
                if !may_claim && !is_repeat {
                    break;
                }

                let job = jobs.try_next().await?.flatten();
                bytes += job.as_ref().map_or(0, Job::encoded_len);
                let job = match job {
                    // The earlier commit has taken effect.
                    Some(job) if job.claim.as_ref() == Some(claim) => Some(job),
                    _ if !may_claim => None,
                    Some(mut job) if job.timer_ms() == *time_ms => {
                        if is_first && job.run.is_some() && Bug::ForgetJobAttempts.is_planted() {
                            job.run = None;
                        }
                        let next = self.when_due(&tx, name, job, claim).await?;
                        if next.as_ref().is_none_or(|job| job.claim.is_none()) {
                            tracing::warn!(
                                app = self.owner,
                                job = name,
                                "a job is not called: its time has passed"
                            );
                        }
                        next
                    }
                    // The job is gone, damaged, or no longer due at the time of this timer.
                    _ => {
                        tx.delete(&DUE, timer);
                        None
                    }
                };

                if let Some(job) = job
                    && job.claim.is_some()
                {
                    claimed.push((name.clone(), job));
                }
            }

            // What an earlier commit has claimed is returned even if the slot has moved since.
            if !is_owner && claimed.is_empty() {
                return Ok(None);
            }
            Ok::<_, CommitFailure>(Some(claimed))
        };
        self.transact(body).await
    }

    /// Stores and returns what becomes of a job that is due.
    async fn when_due(
        &self,
        tx: &Tx,
        name: &str,
        job: Job,
        claim: &Claim,
    ) -> Result<Option<Job>, CommitFailure> {
        // The steering matters only if the job may have a window, or is not called. That saves most claims a read.
        let is_steered = job.missed() == Missed::All
            || job.is_skipped(claim.since_ms)
            || job.has_expired(claim.since_ms);
        let stored = if is_steered { self.steering(tx, name).await? } else { Steering::default() };
        let (next, _) =
            self.steer(tx, name, (job, &stored), |job, steering| steering.when_due(job, claim));
        Ok(next)
    }

    /// Checks that the call of a claimed job may still start, and returns the time. If the store does not tell, it may
    /// not.
    pub(crate) async fn confirm(
        &self,
        name: &str,
        job: &Job,
        claim: &Claim,
    ) -> Result<Wall, CallFailure> {
        let world = &**self.space.world();
        if Bug::CallJobsUnconfirmed.is_planted() {
            return Ok(world.wall());
        }

        if world.wall().0.abs_diff(claim.since_ms) > CLAIM_FRESH_MS {
            let stored = within(world, Deadline::after(world, self.lease), self.get(name)).await;
            if !matches!(stored, Ok(Ok(stored)) if stored.claim.as_ref() == Some(claim)) {
                return Err(CallFailure::Withdrawn);
            }
        }

        let now = world.wall();
        let is_late = job.has_expired(now.0) || job.is_skipped(now.0);
        if is_late { Err(CallFailure::Withdrawn) } else { Ok(now) }
    }

    /// Stores `job` under `name`, unless the job there has its schedule or the slot is lost. One that last ran in the
    /// future is replaced too: its next time comes from a wrong clock.
    pub(crate) async fn ensure(
        &self,
        name: &str,
        job: &Job,
        fence: &Fence,
    ) -> Result<(), StoreFault> {
        let body = async |tx: Tx| {
            let existing = self.read(&tx, name).await?;
            let latest = self.space.world().wall().plus(AHEAD_MAX);
            let is_current = existing.as_ref().is_some_and(|existing| {
                existing.schedule == job.schedule && !existing.ran_after(latest)
            });
            if !is_current && fence.holds(&tx).await? {
                if let Some(existing) = &existing {
                    self.remove(&tx, name, existing);
                }
                self.put(&tx, name, job);
            }
            Ok::<_, CommitFailure>(())
        };
        self.transact(body).await
    }

    /// Makes the job `name` due at `due` again, if it still has `schedule`: for a handler that has passed a call on, and
    /// learns later that the app did not get it.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn rewind(&self, name: &str, schedule: &str, due: Wall) -> Result<(), StoreFault> {
        let body = async |tx: Tx| {
            if let Some(job) = self.read(&tx, name).await?.filter(|job| job.schedule == schedule) {
                let rewound = |job| Some(Job { next_ms: due.0, claim: None, run: None, ..job });
                self.change(&tx, name, job, rewound);
            }
            Ok::<_, CommitFailure>(())
        };
        self.transact(body).await
    }

    /// Records the result of a call that lasted from `started` to `now`, unless its claim is gone.
    pub(crate) async fn finish(
        &self,
        name: &str,
        claim: &Claim,
        result: &Result<(), CallFailure>,
        (started, now): (Wall, Wall),
    ) -> Result<(), StoreFault> {
        let has_our_claim =
            |job: &Job| job.claim.as_ref() == Some(claim) || Bug::FinishReplacedJob.is_planted();
        let body = async |tx: Tx| {
            let (job, stored) = try_join(self.read(&tx, name), self.steering(&tx, name)).await?;
            let Some(job) = job.filter(has_our_claim) else { return Ok(()) };

            let failed_call = job.last_call(result, now).filter(|last| last.failure.is_some());
            let (next, _) = self.steer(&tx, name, (job, &stored), |job, steering| {
                steering.after_attempt(job, result, (started, now))
            });

            // The job has ended, so its own record can no longer show the failure.
            if next.is_none()
                && let Some(failed_call) = failed_call
            {
                tx.put(&FAILED, &self.key(name), &failed_call, Some(now.plus(FAILURE_KEPT)));
            }
            Ok::<_, CommitFailure>(())
        };
        self.transact(body).await
    }

    /// The names and claims of the jobs that are being called.
    pub(crate) async fn claims(&self) -> Result<Vec<(String, Claim)>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let range = DUE.range(&(self.owner.clone(), RUNNING));
        let rows = Scan::new(&*snapshot, &DUE, range).rows().await?;
        let named_claim = |Row { key: (_, _, name), value, .. }: Timer| Some((name, value.claim?));
        Ok(rows.into_iter().filter_map(named_claim).collect())
    }

    /// Takes away a claim whose session has ended, so that the job is due again.
    pub(crate) async fn revoke(
        &self,
        name: &str,
        claim: &Claim,
        fence: &Fence,
    ) -> Result<(), StoreFault> {
        let body = async |tx: Tx| {
            if !fence.holds(&tx).await? {
                return Ok(());
            }

            match self.read(&tx, name).await?.filter(|job| job.claim.is_some()) {
                Some(job) if job.claim.as_ref() == Some(claim) => {
                    let stored = self.steering(&tx, name).await?;
                    self.steer(&tx, name, (job, &stored), |job, _| Some(job.interrupted()));
                }
                // It has a newer claim.
                Some(_) => {}
                // The job is gone or has no claim, so a row that lists it as running is left over.
                None => tx.delete(&DUE, &(self.owner.clone(), RUNNING, name.to_owned())),
            }
            Ok::<_, CommitFailure>(())
        };
        self.transact(body).await
    }

    /// Reads a job. A damaged one counts as absent, so that it does not hold up the others.
    async fn read(&self, tx: &Tx, name: &str) -> Result<Option<Job>, CommitFailure> {
        let Some(found) = tx.get_raw(&JOBS.key(&self.key(name))).await? else { return Ok(None) };
        match JOBS.decode(found.bytes) {
            Ok(job) => Ok(Some(job)),
            Err(error) => {
                tracing::error!(job = name, %error, "a job is damaged");
                Ok(None)
            }
        }
    }
}

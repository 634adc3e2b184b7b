//! Adding, reading and removing jobs.

use crate::{
    store::Jobs,
    tables::{FAILED, FailurePolicy, JOBS, Job, Missed, RUNNING, STEERING, Steering, WrittenTimes},
};
use outrigger_kernel::{Wall, whole_millis};
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx};
use outrigger_resources::spellings::Schedule;
use outrigger_work::Scan;
use std::time::Duration;

/// The maximum length of a job name, in bytes.
const NAME_BYTES_MAX: usize = 512;
/// The maximum length of a schedule, in bytes.
const SCHEDULE_BYTES_MAX: usize = 4_096;
/// The maximum number of jobs in a page.
const LIST_MAX: usize = 10_000;
/// The size at which a page ends.
const LIST_BYTES_MAX: usize = 64 << 20;
/// The default failure policy.
const DEFAULT_FAILURE_POLICY: FailurePolicy = FailurePolicy { retries: Some(3), pause_ms: 1_000 };

/// A job that is to be added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewJob {
    /// The recurring schedule; without one the job runs once, when it is due.
    pub schedule: Option<String>,
    /// The time of the first run; by default the first of its schedule.
    pub due: Option<Wall>,
    /// The maximum number of runs.
    pub repeats: Option<u32>,
    /// When the job expires.
    pub ends: Option<Wall>,
    /// The type of the data.
    pub data_type: String,
    /// The payload that the app receives.
    pub data: Vec<u8>,
    /// Whether the payload is JSON text without a type.
    pub is_json: bool,
    /// `due` and `ends` as the client wrote them.
    pub written: Option<WrittenTimes>,
    /// How failed calls are retried; by default 3 times, a second apart.
    pub failure_policy: Option<FailurePolicy>,
    /// Which missed runs are caught up on; by default one.
    pub missed: Option<Missed>,
}

/// Up to 10,000 jobs or 64 MiB, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobPage {
    /// The jobs with their names.
    pub jobs: Vec<(String, Job)>,
    /// If there are more jobs, the name to continue after.
    pub next: Option<String>,
}

/// The error of an operation on a job.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    /// The name is empty or too long. Holds its length in bytes.
    #[error("the name of a job has 1 to {NAME_BYTES_MAX} bytes, not {0}")]
    Name(usize),
    /// The job has neither a schedule nor a due time.
    #[error("the job has neither a schedule nor a time at which it is due")]
    Never,
    /// The job expires before it is due.
    #[error("the job expires before the time at which it is due")]
    EndsTooEarly,
    /// The schedule is invalid.
    #[error("{schedule:?} is not a valid schedule: {why}")]
    Schedule {
        /// The schedule as given.
        schedule: String,
        /// What is wrong with it.
        why: String,
    },
    /// There is a job with that name.
    #[error("there is a job called {0:?}")]
    Exists(String),
    /// There is no job with that name.
    #[error("there is no job called {0:?}")]
    NotFound(String),
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for JobError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}

pub(crate) fn check(name: &str) -> Result<(), JobError> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len());
    if is_valid { Ok(()) } else { Err(JobError::Name(name.len())) }
}

impl Job {
    /// The record of a job that is added at `now`.
    ///
    /// # Errors
    /// If its times make no sense.
    pub fn planned(new: NewJob, now: Wall) -> Result<Self, JobError> {
        let first = match &new.schedule {
            None => None,
            Some(text) if text.len() > SCHEDULE_BYTES_MAX => {
                let why = format!("it has more than {SCHEDULE_BYTES_MAX} bytes");
                return Err(JobError::Schedule { schedule: text.chars().take(40).collect(), why });
            }
            Some(text) => {
                let refused = |why| JobError::Schedule { schedule: text.clone(), why };
                let schedule = Schedule::parse(text).map_err(|error| refused(error.to_string()))?;
                if schedule.has_no_pause() && new.repeats.unwrap_or(0) == 0 && new.ends.is_none() {
                    return Err(refused("it has no pause, so the job needs an end".into()));
                }
                let next = schedule.after(now);
                Some(next.ok_or_else(|| refused("it has no occurrence in the future".into()))?)
            }
        };

        let next = new.due.or(first).ok_or(JobError::Never)?;
        if new.due.zip(new.ends).is_some_and(|(due, ends)| due > ends) {
            return Err(JobError::EndsTooEarly);
        }

        // 0 is stored for no end.
        let ends_ms = new.ends.map(|ends| ends.0.max(1));
        Ok(Self {
            // Without a schedule the job runs once, whatever `repeats` is.
            schedule: new.schedule.unwrap_or_default(),
            repeats: new.repeats.unwrap_or_default(),
            ends_ms: ends_ms.unwrap_or(0),
            // A job that expires before its first run is due for its removal.
            next_ms: next.0.min(ends_ms.unwrap_or(u64::MAX).min(RUNNING - 2) + 1),
            data_type: new.data_type,
            data: new.data,
            failure_policy: Some(new.failure_policy.unwrap_or(DEFAULT_FAILURE_POLICY)),
            missed: new.missed.unwrap_or(Missed::Once).into(),
            is_json: new.is_json,
            written: new.written,
            ..Self::default()
        })
    }
}

impl Jobs {
    /// Adds a job; with `overwrite` it replaces one of the same name.
    ///
    /// # Errors
    /// See [`JobError`].
    pub async fn add(&self, name: &str, new: NewJob, overwrite: bool) -> Result<(), JobError> {
        self.add_as_of(self.space.world().wall(), name, new, overwrite).await
    }

    /// Like [`Jobs::add`], with a schedule that counts from `now`. A caller that has computed the job's end from the
    /// clock passes that reading, so that a run at the very end is not a millisecond too late.
    ///
    /// # Errors
    /// See [`JobError`].
    pub async fn add_as_of(
        &self,
        now: Wall,
        name: &str,
        new: NewJob,
        overwrite: bool,
    ) -> Result<(), JobError> {
        self.add_within(now, name, (new, None), overwrite).await
    }

    /// Like [`Jobs::add_as_of`], with the window in which a job with [`Missed::All`] catches up.
    pub(crate) async fn add_within(
        &self,
        now: Wall,
        name: &str,
        (new, window): (NewJob, Option<Duration>),
        overwrite: bool,
    ) -> Result<(), JobError> {
        check(name.trim())?;
        check(name)?;
        let job = Job::planned(new, now)?;
        let window_ms = window.map(whole_millis);
        let body = async |tx: Tx| {
            let mut steering = Steering { window_ms, ..Steering::default() };
            if let Some((existing, _)) = tx.get(&JOBS, &self.key(name)).await? {
                if !overwrite {
                    return Err(TransactError::Refused(JobError::Exists(name.to_owned())));
                }
                self.remove(&tx, name, &existing);
                // Apps overwrite their jobs when they start, and a deploy must not end an operator's pause.
                steering.controls = self.steering(&tx, name).await?.controls;
            }

            tx.delete(&FAILED, &self.key(name));
            match steering.settle(job.clone(), now) {
                Some(job) => self.put(&tx, name, &job),
                None => steering = Steering::default(),
            }
            self.put_steering(&tx, name, &steering);
            Ok(())
        };
        self.transact(body).await
    }

    /// The job called `name`.
    ///
    /// # Errors
    /// [`JobError::NotFound`]; when the store cannot be read.
    pub async fn get(&self, name: &str) -> Result<Job, JobError> {
        check(name)?;
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let found = snapshot.get(&JOBS.key(&self.key(name))).await?;
        let found = found.ok_or_else(|| JobError::NotFound(name.to_owned()))?;
        Ok(JOBS.decode(found.bytes)?)
    }

    /// The first page of the jobs whose names begin with `prefix` and sort after `after`.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn list(&self, prefix: &str, after: Option<&str>) -> Result<JobPage, JobError> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let mut range = JOBS.range(&(self.owner.clone(),));
        range.start = JOBS.key(&self.key(prefix));
        if let Some(after) = after.filter(|after| *after >= prefix) {
            range = range.after(&JOBS.key(&self.key(after)));
        }

        let mut scan = Scan::new(&*snapshot, &JOBS, range);
        let mut jobs = Vec::<(String, Job)>::new();
        let mut bytes = 0;
        while let Some(row) = scan.next().await?.filter(|row| row.key.1.starts_with(prefix)) {
            if jobs.len() == LIST_MAX || bytes >= LIST_BYTES_MAX {
                let next = jobs.last().map(|(last, _)| last.clone());
                return Ok(JobPage { jobs, next });
            }
            bytes += row.bytes;
            jobs.push((row.key.1, row.value));
        }
        Ok(JobPage { jobs, next: None })
    }

    /// Removes a job, or the failure with which it has ended; `false` if there is no such job.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn delete(&self, name: &str) -> Result<bool, JobError> {
        check(name)?;
        let body = async |tx: Tx| {
            let Some((job, _)) = tx.get(&JOBS, &self.key(name)).await? else {
                if tx.get(&FAILED, &self.key(name)).await?.is_some() {
                    tx.delete(&FAILED, &self.key(name));
                }
                return Ok(false);
            };
            self.remove(&tx, name, &job);
            tx.delete(&STEERING, &self.key(name));
            Ok::<_, TransactError<JobError>>(true)
        };
        self.transact(body).await
    }

    /// Removes all jobs whose names begin with `prefix`. Returns their number.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn delete_all(&self, prefix: &str) -> Result<usize, JobError> {
        let mut count = 0;
        loop {
            let JobPage { jobs, next } = self.list(prefix, None).await?;
            for (name, _) in &jobs {
                count += usize::from(self.delete(name).await?);
            }
            if next.is_none() {
                return Ok(count);
            }
        }
    }
}

/// Works out the next time of the jobs that were timed after `latest` again.
pub(crate) async fn repair_times(space: &Space, latest: Wall) -> Result<u64, StoreFault> {
    let repair = |tx: &Tx, (owner, name): &(String, String), job: Job| {
        let jobs = Jobs::of_owner(space.clone(), owner.clone());
        jobs.remove(tx, name, &job);
        jobs.put(tx, name, &job.timed_at(space.now()));
    };
    outrigger_work::rewrite(space, &JOBS, |job| job.was_timed_after(latest), repair).await
}

//! [`Jobs`], the handle of the jobs of one app, and the writes that keep a job, its timer and its steering together.

use crate::tables::{DUE, Due, JOBS, Job, STEERING, Steering};
use outrigger_kernel::{Deadline, StorageName};
use outrigger_keyspace::{Space, StoreFault, TransactError, Tx};
use outrigger_work::LEASE;
use std::{fmt, time::Duration};

/// How long a commit is retried on conflicts.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// Stands between the names of an app and of its binding in the name of an [owner](crate::tables).
const OF_BINDING: &str = "/bindings/";

/// The app whose own jobs are stored under `owner`; `None` if those are of a binding.
pub(crate) fn app_of(owner: &str) -> Option<StorageName> {
    (!owner.contains(OF_BINDING)).then(|| StorageName::from_text(owner))
}

/// The jobs of one app, or of one of its bindings. Cheap to clone.
#[derive(Clone)]
pub struct Jobs {
    pub(crate) space: Space,
    pub(crate) owner: String,
    pub(crate) lease: Duration,
}

impl Jobs {
    /// The jobs of `app` in `space`. Processes that use the same space and name share them.
    #[must_use]
    pub fn new(space: Space, app: &StorageName) -> Self {
        Self::of_owner(space, app.as_str().to_owned())
    }

    /// The jobs of a binding of `app`, which the app does not see among its own.
    #[must_use]
    pub fn of_binding(space: Space, app: &StorageName, binding: &str) -> Self {
        Self::of_owner(space, format!("{app}{OF_BINDING}{binding}"))
    }

    /// The jobs whose stored keys begin with `owner`.
    pub(crate) fn of_owner(space: Space, owner: String) -> Self {
        Self { space, owner, lease: LEASE }
    }

    /// Sets how long the jobs and calls of an unresponsive process wait for it.
    #[must_use]
    pub fn with_lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Runs `body` until it commits, refuses or times out.
    pub(crate) async fn transact<T, E, F, Fut>(&self, body: F) -> Result<T, E>
    where
        E: From<StoreFault>,
        F: FnMut(Tx) -> Fut,
        Fut: Future<Output = Result<T, TransactError<E>>>,
    {
        let deadline = Deadline::after(&**self.space.world(), COMMIT_WITHIN);
        let (result, _) =
            self.space.transact(deadline, body).await.map_err(TransactError::into_error)?;
        Ok(result)
    }

    pub(crate) fn key(&self, name: &str) -> (String, String) {
        (self.owner.clone(), name.to_owned())
    }

    /// Writes a job and its timer.
    pub(crate) fn put(&self, tx: &Tx, name: &str, job: &Job) {
        tx.put(&JOBS, &self.key(name), job, None);
        let timer = (self.owner.clone(), job.timer_ms(), name.to_owned());
        tx.put(&DUE, &timer, &Due { claim: job.claim.clone() }, None);
    }

    pub(crate) fn remove(&self, tx: &Tx, name: &str, job: &Job) {
        tx.delete(&JOBS, &self.key(name));
        tx.delete(&DUE, &(self.owner.clone(), job.timer_ms(), name.to_owned()));
    }

    /// Replaces a job with what `step` makes of it, and returns that.
    pub(crate) fn change(
        &self,
        tx: &Tx,
        name: &str,
        job: Job,
        step: impl FnOnce(Job) -> Option<Job>,
    ) -> Option<Job> {
        self.remove(tx, name, &job);
        step(job).inspect(|job| self.put(tx, name, job))
    }

    /// The steering of the job `name`. Most jobs have none, which is the default.
    pub(crate) async fn steering<E>(
        &self,
        tx: &Tx,
        name: &str,
    ) -> Result<Steering, TransactError<E>> {
        let found = tx.get_raw(&STEERING.key(&self.key(name))).await?;
        // Like a damaged job, a damaged row must not hold up the other jobs of a commit.
        Ok(found.and_then(|found| STEERING.decode(found.bytes).ok()).unwrap_or_default())
    }

    pub(crate) fn put_steering(&self, tx: &Tx, name: &str, steering: &Steering) {
        if *steering == Steering::default() {
            tx.delete(&STEERING, &self.key(name));
        } else {
            tx.put(&STEERING, &self.key(name), steering, None);
        }
    }

    /// Replaces a job and its steering with what `step` makes of them, and returns both.
    pub(crate) fn steer(
        &self,
        tx: &Tx,
        name: &str,
        (job, stored): (Job, &Steering),
        step: impl FnOnce(Job, &mut Steering) -> Option<Job>,
    ) -> (Option<Job>, Steering) {
        let now = self.space.world().wall();
        let mut steering = stored.clone();
        let job = self.change(tx, name, job, |job| {
            let job = step(job, &mut steering)?;
            steering.settle(job, now)
        });
        if job.is_none() {
            steering = Steering::default();
        }

        if steering != *stored {
            self.put_steering(tx, name, &steering);
        }
        (job, steering)
    }
}

impl fmt::Debug for Jobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Jobs({})", self.owner)
    }
}

//! Reminders: jobs of an actor. The owner of its slot fires each as a turn, and records the result before that turn ends.

use crate::{
    Actors,
    ports::{Cause, Request},
    table::ActorType,
    tables::{DUE, DueKey, FAILING, Nothing, REMINDERS, slot_of},
    tenure::Tenure,
    turn::{Turn, Wait},
};
use outrigger_jobs::{CallFailure, Job, LastCall};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx};
use outrigger_work::{Limit, RETRY_DELAY, Scan, TimeUnit, Timers, until_done};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    future::pending,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::sync::Notify;

/// How many due reminders are read at once.
const DUE_AT_ONCE: Limit = Limit { rows: 64, bytes: 1 << 20 };
/// The size of a page of reminders.
const PAGE: Limit = Limit { rows: 10_000, bytes: 16 << 20 };
/// How long the last failure of a reminder is kept.
const FAILURE_KEPT: Duration = Duration::from_secs(86_400);
/// A call that is later than this, or fails, stands for all times up to its start. Otherwise each time has a call of its own.
const MISSED_AFTER: Duration = Duration::from_secs(1);

type Key = (String, String, String);
type Step<T> = Result<T, TransactError<StoreFault>>;

/// A stored reminder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reminder {
    /// The id of its actor.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its times, data and last result.
    pub job: Job,
}

/// Some reminders, by id and name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReminderPage {
    /// The reminders.
    pub reminders: Vec<Reminder>,
    /// Whether more follow.
    pub has_more: bool,
}

/// What has come of [`Actors::set_reminder`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// The reminder is stored or removed.
    Done,
    /// One of that name exists, and is not to be overwritten.
    Exists,
    /// The actor has a turn at this host, which no longer owns it.
    Replaced,
}

/// A reminder or a timer after a call that lasted from `started` to `now`; `None` if it has ended.
pub(crate) fn after_call(
    job: Job,
    result: &Result<(), CallFailure>,
    (started, now): (Wall, Wall),
) -> Option<Job> {
    let due = Wall(job.next_ms);
    let makes_up = result.is_ok() && started.since(due) <= MISSED_AFTER;
    job.after_attempt(result, (if makes_up { due } else { started }, now))
}

fn due_key((actor_type, id, name): &Key, job: &Job) -> DueKey {
    (actor_type.clone(), slot_of(id), job.next_ms, id.clone(), name.clone())
}

/// Replaces the reminder `old` with `new`.
fn replace(tx: &Tx, key: &Key, old: Option<&Job>, new: Option<&Job>) {
    if let Some(old) = old {
        tx.delete(&DUE, &due_key(key, old));
    }
    if let Some(new) = new {
        tx.put(&REMINDERS, key, new, None);
        tx.put(&DUE, &due_key(key, new), &Nothing {}, None);
    } else {
        tx.delete(&REMINDERS, key);
        tx.making_room();
    }
}

/// Works out the next time of the reminders that were timed after `latest` again.
pub(crate) async fn repair_times(space: &Space, latest: Wall) -> Result<u64, StoreFault> {
    let repair = |tx: &Tx, key: &Key, job: Job| {
        replace(tx, key, Some(&job), Some(&job.clone().timed_at(space.now())))
    };
    outrigger_work::rewrite(space, &REMINDERS, |job| job.was_timed_after(latest), repair).await
}

/// The reminder `key` with its revision, if it is still due as `due` says.
async fn read_due(tx: Tx, key: &Key, due: &DueKey) -> Step<Option<(Job, u64)>> {
    let found = tx.get_raw(&REMINDERS.key(key)).await?;
    let found = found.and_then(|row| Some((REMINDERS.decode(row.bytes).ok()?, row.revision)));
    let found = found.filter(|(job, _)| job.next_ms == due.2);
    if found.is_none() && tx.get(&DUE, due).await?.is_some() {
        tracing::error!(actor_type = key.0, id = key.1, reminder = key.2, "a reminder is damaged");
        tx.delete(&DUE, due);
    }
    Ok(found)
}

impl Actors {
    /// Stores a reminder, or removes it if there is no `job`.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn set_reminder(
        &self,
        (actor_type, id): (&str, &str),
        name: &str,
        job: Option<&Job>,
        overwrites: bool,
    ) -> Result<Setting, StoreFault> {
        let key = &(self.shared.stored(actor_type), id.to_owned(), name.to_owned());
        let body = async |tx: Tx| {
            let old = tx.get(&REMINDERS, key).await?.map(|(old, _)| old);
            if old.is_some() && !overwrites {
                return Ok(Setting::Exists);
            }
            replace(&tx, key, old.as_ref(), job);
            tx.delete(&FAILING, key);
            Step::Ok(Setting::Done)
        };
        let Some(tenure) = self.tenure_of_turn((actor_type, id)) else {
            let done = self.shared.space.transact(self.shared.deadline(), body).await;
            return Ok(done.map_err(TransactError::into_error)?.0);
        };
        Ok(tenure.transact((&self.shared, id), body).await?.unwrap_or(Setting::Replaced))
    }

    /// The reminder of this name.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn reminder(
        &self,
        (actor_type, id): (&str, &str),
        name: &str,
    ) -> Result<Option<Job>, StoreFault> {
        let key = REMINDERS.key(&(self.shared.stored(actor_type), id.to_owned(), name.to_owned()));
        let found = self.shared.space.snapshot(Level::Linearizable).await?.get(&key).await?;
        Ok(found.map(|row| REMINDERS.decode(row.bytes)).transpose()?)
    }

    /// A page of the reminders of a type or of one actor, which follows the id and name `after`.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn reminders(
        &self,
        actor_type: &str,
        id: Option<&str>,
        after: Option<(&str, &str)>,
    ) -> Result<ReminderPage, StoreFault> {
        let stored = self.shared.stored(actor_type);
        let mut range = id.map_or_else(
            || REMINDERS.range(&(stored.clone(),)),
            |id| REMINDERS.range(&(stored.clone(), id.to_owned())),
        );
        if let Some(key) = after
            .map(|(id, name)| REMINDERS.key(&(stored, id.to_owned(), name.to_owned())))
            .filter(|key| range.contains(key))
        {
            range = range.after(&key);
        }

        let snapshot = self.shared.space.snapshot(Level::Linearizable).await?;
        let mut scan = Scan::new(&*snapshot, &REMINDERS, range).limit(PAGE);
        let rows = scan.rows().await?.into_iter();
        let reminders = rows.map(|row| Reminder { id: row.key.1, name: row.key.2, job: row.value });
        Ok(ReminderPage { reminders: reminders.collect(), has_more: scan.has_more() })
    }
}

/// The actors of a slot for which a reminder is being fired.
#[derive(Default)]
struct BusyActors {
    ids: Mutex<BTreeSet<String>>,
    /// Notified when one of them is done.
    released: Notify,
}

impl ActorType {
    /// Fires the reminders of a slot as they become due, one at a time for each actor.
    pub(crate) async fn fire_reminders(self: &Arc<Self>, tenure: &Arc<Tenure>) {
        if self.shared.is_finishing.load(Relaxed) {
            return pending().await;
        }

        let mut timers = Timers::new(
            &self.shared.space,
            &DUE,
            &(self.stored.clone(), tenure.slot.number),
            TimeUnit::Millis,
        );

        let busy = Arc::new(BusyActors::default());
        let is_busy = |key: &DueKey| busy.ids.lock().contains(&key.3);
        loop {
            // Not interrupted, so that a slow store cannot keep it from ending.
            let mut due = timers.due_now(DUE_AT_ONCE, is_busy).await;
            if due.is_empty() {
                tokio::select! {
                    biased;
                    () = busy.released.notified() => {}
                    rows = timers.due(DUE_AT_ONCE, is_busy) => due = rows,
                }
            }

            for key in due.into_iter().map(|row| row.key) {
                if !busy.ids.lock().insert(key.3.clone()) {
                    continue;
                }

                let place = Arc::clone(&tenure.hosting.firing).acquire_owned().await;
                let this = Arc::clone(self);
                let tenure = Arc::clone(tenure);
                let busy = Arc::clone(&busy);
                self.shared.spawn("actor reminder", async move {
                    let entering = this.visit(&key.3).enter(
                        tenure,
                        (format!("the reminder {}", key.4), ""),
                        Wait::WhileOwned,
                    );
                    if let Ok(turn) = entering.await
                        && !this.fire(turn, &key).await
                    {
                        this.world().sleep(RETRY_DELAY).await;
                    }

                    drop(place);
                    busy.ids.lock().remove(&key.3);
                    busy.released.notify_one();
                });
            }
        }
    }

    /// Fires a reminder if it is still due. Returns `false` if the app was not asked although it should have been.
    async fn fire(&self, turn: Turn, due: &DueKey) -> bool {
        let key = &(due.0.clone(), due.3.clone(), due.4.clone());
        let (job, revision) = match self.as_owner(&turn, |tx| read_due(tx, key, due)).await {
            Some(Some(found)) => found,
            owned => return owned.is_some(),
        };
        let started = self.world().wall();
        let result = if job.has_expired(started.0) {
            if job.last.is_none() {
                tracing::warn!(
                    actor_type = self.name,
                    id = key.1,
                    reminder = key.2,
                    "the ttl of a reminder has ended before it could fire"
                );
            }
            None
        } else {
            Some(turn.run(Request::Reminder(&key.2, &job)).await)
        };

        let now = self.world().wall();
        let (next, failure) = match result {
            Some(Err(error)) if matches!(error.cause(), Cause::Moved | Cause::Full) => {
                return false;
            }
            Some(Err(error)) => {
                let result = Err(CallFailure::Failed(error.text));
                (after_call(job.clone(), &result, (started, now)), job.last_call(&result, now))
            }
            Some(Ok(reply)) if !reply.cancels => {
                (after_call(job.clone(), &Ok(()), (started, now)), None)
            }
            _ => (None, None),
        };

        if let Some(LastCall { failed_in_a_row: failures, failure: error, .. }) = failure
            .as_ref()
            .filter(|failure| failure.failed_in_a_row.is_power_of_two() || next.is_none())
        {
            tracing::warn!(
                actor_type = self.name,
                id = key.1,
                reminder = key.2,
                failures,
                is_fired_again = next.is_some(),
                error,
                "a reminder of an actor has failed"
            );
        }

        let record = async |tx: Tx| {
            // The actor may have replaced it during the turn.
            if tx.get_raw(&REMINDERS.key(key)).await?.is_some_and(|row| row.revision == revision) {
                replace(&tx, key, Some(&job), next.as_ref());
                tx.making_room();
                match &failure {
                    Some(last) => {
                        tx.put(&FAILING, key, last, Some(Wall(last.ended_ms).plus(FAILURE_KEPT)))
                    }
                    None if job.last.as_ref().is_some_and(|last| last.failure.is_some()) => {
                        tx.delete(&FAILING, key)
                    }
                    None => {}
                }
            }
            Ok(())
        };
        self.as_owner(&turn, record).await.is_some()
    }

    /// Runs a transaction for the actor of `turn` until it succeeds; `None` once that is no longer owned here.
    async fn as_owner<T, F: Future<Output = Step<T>>>(
        &self,
        turn: &Turn,
        body: impl Fn(Tx) -> F,
    ) -> Option<T> {
        let attempt = || turn.tenure.transact((&self.shared, &turn.visit.id), &body);
        until_done(self.world(), &self.stored, attempt).await
    }
}

//! The gate: gives the queued instances of a group places, as far as the limits allow.
//!
//! The gate counts places in a snapshot on which its commit does not depend, so starts and ends never make it start over. That is safe,
//! because only gates add places under a limit, and each reads and writes its group's window. An end that it has missed has set its timer again.

use super::{
    entry::Entry,
    settings::Flows,
    tables::{AT_ONCE, GATES, Group, PLACES, QUEUED, WINDOWS},
    window::Window,
};
use crate::{
    names::EngineName,
    partitions::Directory,
    record::{Instance, Stage},
    tables::{INSTANCES, Keys, Mark, put},
    time::moved,
    transaction::transact,
};
use futures_util::{StreamExt, future::try_join_all, stream};
use outrigger_kernel::{World, sandbox::InFlight};
use outrigger_keyspace::{
    Level, Snapshot, Space, StoreFault, TransactError, Tx, Write, accepted::continuing,
};
use outrigger_resources::saga::{Flow, Rate};
use outrigger_work::{Limit, RETRY_DELAY, Row, Scan, Slot, TimeUnit, Timers};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How many timers are read at once, and how many of their groups are served at the same time.
const PAGE: Limit = Limit { rows: 1_000, bytes: 1 << 20 };
const GROUPS_AT_ONCE: usize = 32;
/// How many instances one commit admits. The other groups are served before the next such commit.
const BATCH_SIZE: u32 = 100;
/// How long a window outlasts its period, since expiry has a coarser clock.
const WINDOW_SLACK: Duration = Duration::from_secs(1);
/// How long it lasts while instances are pending. The sweep renews it.
const PENDING_KEPT: Duration = Duration::from_hours(24);
/// Under a rate, how many admitted instances of a group may wait for a worker.
const PENDING_MAX: u32 = 256;

type Timer = Row<(EngineName, u32, u64, String, u64), Mark>;
type Queued = Row<(EngineName, Group, u32, u64, String), Mark>;
pub(super) type Attempt<T> = Result<T, TransactError<StoreFault>>;

/// The places of a group.
#[derive(Default)]
pub(super) struct Occupancy {
    pub(super) count: u32,
    /// Since when the instance that has been there longest has its place, and its id.
    pub(super) oldest: Option<(u64, String)>,
    /// When the last one was given.
    pub(super) newest_us: u64,
}

/// Reads up to `max` places of a group.
pub(super) async fn occupancy(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    group: &Group,
    max: u32,
) -> Result<Occupancy, StoreFault> {
    let limit = Limit { rows: max as usize, ..Limit::NONE };
    let mut places = Scan::new(snapshot, &PLACES, PLACES.range(&group.of(engine))).limit(limit);
    let mut found = Occupancy::default();
    while let Some(Row { key: (.., id), value: place, .. }) = places.next().await? {
        found.count += 1;
        found.newest_us = found.newest_us.max(place.since_us);
        if found.oldest.as_ref().is_none_or(|(since_us, _)| place.since_us < *since_us) {
            found.oldest = Some((place.since_us, id));
        }
    }
    Ok(found)
}

/// What has become of the first instances of a queue.
#[derive(Default)]
struct Admissions {
    admitted: Vec<String>,
    /// The rows that have left the queue, including outdated ones.
    removed: usize,
    /// Whether the next one holds the queue up until an operator has ruled on it.
    is_held_up: bool,
}

/// The gates of one engine.
pub(crate) struct Gates {
    pub(super) space: Space,
    pub(super) directory: Arc<Directory>,
    pub(super) engine: EngineName,
    pub(super) flows: Arc<Flows>,
}

impl Gates {
    pub(crate) fn new(
        space: &Space,
        directory: &Arc<Directory>,
        engine: &EngineName,
        flows: &Arc<Flows>,
    ) -> Self {
        Self {
            space: space.clone(),
            directory: Arc::clone(directory),
            engine: engine.clone(),
            flows: Arc::clone(flows),
        }
    }

    pub(super) fn world(&self) -> &Arc<dyn World> {
        self.space.world()
    }

    pub(super) async fn follow_gates(&self, slot: &Slot) {
        let prefix = (self.engine.clone(), slot.number);
        let mut timers = Timers::new(&self.space, &GATES, &prefix, TimeUnit::Micros);
        loop {
            let due = timers.due(PAGE, |_| false).await;
            let in_flight = InFlight::new(&**self.world(), "the admission of queued workflows");
            let served = Box::pin(self.serve_gates(slot, due)).await;
            drop(in_flight);
            if let Err(error) = served {
                tracing::warn!(app = self.engine.as_str(), %error, "the store failed for queued workflows; retrying");
                self.world().sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Serves the groups of `timers`, and deletes those. A group that fails keeps its timers, and does not hold up the others.
    async fn serve_gates(&self, slot: &Slot, mut timers: Vec<Timer>) -> Result<(), StoreFault> {
        let group_of = |timer: &Timer| Group::new(&timer.key.3, timer.key.4);
        let groups: BTreeSet<Group> = timers.iter().map(group_of).collect();
        let serve = |group: Group| async move { (self.admit(slot, &group).await, group) };
        let results: Vec<_> =
            stream::iter(groups).map(serve).buffer_unordered(GROUPS_AT_ONCE).collect().await;
        let mut outcome = Ok(());
        for (result, group) in results {
            if result.is_err() {
                timers.retain(|timer| group_of(timer) != group);
                outcome = result;
            }
        }

        let timers = &timers;
        let delete = |tx: Tx| async move {
            // If this deletion is lost, the groups are merely looked at again.
            tx.relaxed();
            tx.making_room();
            try_join_all(timers.iter().map(|timer| delete_unless_set_again(&tx, timer))).await?;
            Ok(())
        };
        self.as_owner(slot, delete).await?;
        outcome
    }

    /// Runs a transaction under the fence of `slot`. If the slot has another owner, it does nothing, and the slot's task ends.
    pub(super) async fn as_owner<F>(
        &self,
        slot: &Slot,
        body: impl Fn(Tx) -> F + Sync,
    ) -> Result<(), StoreFault>
    where
        F: Future<Output = Attempt<()>> + Send,
    {
        let body = &body;
        let fenced = |tx: Tx| async move {
            if slot.fence.holds::<StoreFault>(&tx).await? {
                return body(tx).await;
            }
            slot.draining.cancel();
            Ok(())
        };
        transact(&self.space, fenced).await.map(drop)
    }

    /// Admits the next instances of `group`, and sets the gate's timer if no end of an instance will.
    pub(super) async fn admit(&self, slot: &Slot, group: &Group) -> Result<(), StoreFault> {
        let rule = self.flows.rule(&**self.world(), &group.workflow).await?;
        let flow = &rule.map(|rule| rule.flow).unwrap_or_default();
        let body = |tx: Tx| async move { self.admit_in(&tx, group, flow).await };
        Box::pin(continuing(self.as_owner(slot, body))).await
    }

    async fn admit_in(&self, tx: &Tx, group: &Group, flow: &Flow) -> Attempt<()> {
        let prefix = group.of(&self.engine);
        let stored = tx.get::<_, _, StoreFault>(&WINDOWS, &prefix).await?;
        let stored: Window = stored.map(|(window, _)| window).unwrap_or_default();
        // It is taken after the window was read, so it has the places of every gate that this commit does not conflict with.
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let mut free = u32::MAX;
        if let Some(limit) = flow.concurrency {
            let places = occupancy(&*snapshot, &self.engine, group, limit).await;
            free = limit - places.map_err(TransactError::Refused)?.count;
        }

        let now_us = self.world().wall_us();
        let mut room = free.min(BATCH_SIZE);
        let mut window = stored.clone();
        if let Some(rate) = flow.rate {
            window.advance(rate, now_us);
            let counting = self.count_begun(&*snapshot, group, &mut window, (rate, now_us));
            counting.await.map_err(TransactError::Refused)?;
            room = room.min(room_beside_pending(&window, rate));
        }

        let mut queued = Vec::new();
        if free > 0 {
            // One more than there is room for, to tell whether any are left.
            let limit = Limit { rows: room as usize + 1, ..Limit::NONE };
            let mut queue = Scan::new(&*snapshot, &QUEUED, QUEUED.range(&prefix)).limit(limit);
            queued = queue.rows().await.map_err(TransactError::Refused)?;
        }
        if queued.is_empty() && stored.pending.is_empty() {
            return Ok(());
        }

        let admissions = self.pass(tx, &queued[..queued.len().min(room as usize)], now_us).await?;
        let has_free_place = admissions.admitted.len() < free as usize;
        let mut next_us = Some(AT_ONCE);
        if let Some(rate) = flow.rate {
            window.pending.extend(admissions.admitted);
            if room_beside_pending(&window, rate) == 0 {
                // Unless the starts alone fill the window, the next instance that begins sets the timer.
                next_us = window.full_until(rate);
            }
            let slack = if window.pending.is_empty() { WINDOW_SLACK } else { PENDING_KEPT };
            let expires_at = self.space.now().plus(rate.period.saturating_add(slack));
            tx.put(&WINDOWS, &prefix, &window, Some(expires_at));
        } else {
            // This counts as a change of the key too.
            tx.delete(&WINDOWS, &prefix);
        }

        let has_more =
            admissions.removed < queued.len() && has_free_place && !admissions.is_held_up;
        if has_more && let Some(next_us) = next_us {
            tx.write(group.gate_write(&self.engine, next_us));
        }
        Ok(())
    }

    /// Counts the instances of `window` that are no longer pending as starts at `now_us`.
    ///
    /// If admissions were counted instead, those that have piled up before busy workers would all begin together.
    async fn count_begun(
        &self,
        snapshot: &dyn Snapshot,
        group: &Group,
        window: &mut Window,
        (rate, now_us): (Rate, u64),
    ) -> Result<(), StoreFault> {
        let ids = std::mem::take(&mut window.pending);
        let key_of = |id: &String| PLACES.key(&(self.engine.clone(), group.clone(), id.clone()));
        let keys: Vec<_> = ids.iter().map(key_of).collect();
        for (id, found) in ids.into_iter().zip(snapshot.get_many(&keys).await?) {
            let place = found.map(|value| PLACES.decode(value.bytes)).transpose()?;
            if place.is_some_and(|place| place.is_pending) {
                window.pending.push(id);
            } else {
                window.add(rate, now_us, 1);
            }
        }
        Ok(())
    }

    /// Gives these instances places, in their order.
    async fn pass(&self, tx: &Tx, queued: &[Queued], now_us: u64) -> Attempt<Admissions> {
        let all_keys: Vec<Keys> =
            queued.iter().map(|row| Keys::new(&self.engine, &row.key.4)).collect();
        let pairs: Vec<_> = all_keys.iter().map(Keys::pair).collect();
        let reads = pairs.iter().map(|pair| tx.get::<_, _, StoreFault>(&INSTANCES, pair));
        let records = try_join_all(reads).await?;
        let mut admissions = Admissions::default();
        for ((row, keys), found) in queued.iter().zip(&all_keys).zip(records) {
            let before = found.map(|(record, _)| record).unwrap_or_default();
            match Entry::of(keys, &before).filter(|entry| *entry.key() == row.stored_key) {
                Some(Entry::Queued { is_stopped: true, .. }) => {
                    admissions.is_held_up = true;
                    break;
                }
                Some(_) => {
                    let writes = self.admission_writes(keys, &before, now_us);
                    writes.into_iter().for_each(|write| tx.write(write));
                    admissions.admitted.push(keys.instance.clone());
                }
                // A runtime of release 0.4 has changed the record.
                None => tx.write(Write::Delete { key: row.stored_key.clone() }),
            }
            admissions.removed += 1;
        }
        Ok(admissions)
    }

    /// The writes that give a queued instance a place, and wake it.
    fn admission_writes(&self, keys: &Keys, queued: &Instance, now_us: u64) -> Vec<Write> {
        let mut record = queued.clone();
        let mut waited_us = 0;
        if let Some(standing) = &mut record.flow {
            waited_us = now_us.saturating_sub(standing.since_us);
            standing.reach(Stage::Admitted, now_us);
        }

        let mut writes = self.flows.writes(keys, Some(queued), &record);
        // Only a retried or rerun instance has timers here. Its steps must not time out for having been queued.
        writes.extend(queued.timers.iter().map(|timer| Write::Delete { key: keys.timer(*timer) }));
        for timer in &mut record.timers {
            timer.due_us = moved(timer.due_us, waited_us.cast_signed());
            writes.push(keys.timer_write(*timer));
        }
        writes.push(put(keys.record.clone(), &record));
        writes.push(keys.mark_write_in(record.lane()));
        writes.push(keys.notice_write());
        writes
    }
}

/// How many more instances may be admitted, given that the pending ones may begin at any time.
fn room_beside_pending(window: &Window, rate: Rate) -> u32 {
    window.room(rate).min(PENDING_MAX).saturating_sub(window.pending.len() as u32)
}

async fn delete_unless_set_again(tx: &Tx, timer: &Timer) -> Attempt<()> {
    // The commit does not depend on a timer that has been set again, or a busy group would make it start over forever.
    if tx.peek_raw(&timer.stored_key).await?.is_some_and(|row| row.revision == timer.revision) {
        tx.get_raw(&timer.stored_key).await?;
        tx.write(Write::Delete { key: timer.stored_key.clone() });
    }
    Ok(())
}

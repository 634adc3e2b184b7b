//! Assignment of workflow instances to processes: a process drives those of the slots that it owns while it has workers of
//! the app.
//!
//! A slot's task scans the slot when it takes over, and then watches for messages from other processes and for due timers.

use crate::{
    hub::Hub,
    listing, purge,
    runner::Nudge,
    tables::{Due, MARKS, NOTICES, SLOTS, TIMERS},
};
use outrigger_coordination::{GroupError, Joining, Owned, Running};
use outrigger_kernel::{Deadline, Mono};
use outrigger_keyspace::{Direction, Durability, KeyRange, Level, Snapshot, StoreFault, Write};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

/// The name that the groups of workflows have in the store.
pub(crate) const STORE: &str = "workflows";
/// How long a process that falls silent keeps its slots.
const LIFETIME: Duration = Duration::from_secs(4);
/// How long a process without workers keeps its slots, so that a worker that only reconnects finds all as it was.
const WITHOUT_WORKERS: Duration = Duration::from_secs(5);
/// The pause after the store did not do its part.
const PAUSE: Duration = Duration::from_millis(500);
/// Most timers that are read at once.
const TIMERS_AT_ONCE: usize = 1_000;
/// How often all timers that are due are looked at, also those whose instances were told: in case one was lost.
const ALL_EVERY: Duration = Duration::from_secs(60);

/// Takes part in driving the app's instances, for as long as there are workers.
pub(crate) fn begin(hub: &Arc<Hub>) {
    let mut member = hub.member.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    if !std::mem::replace(&mut *member, true) {
        hub.is_placed.send_replace(false);
        let hub = Arc::clone(hub);
        let world = Arc::clone(hub.world());
        drop(world.spawn("workflow listing", Box::pin(listing::complete(Arc::clone(&hub)))));
        drop(world.spawn("workflow member", Box::pin(async move { take_part(&hub).await })));
    }
}

async fn take_part(hub: &Arc<Hub>) {
    let groups = hub.locks.groups();
    let world = Arc::clone(hub.world());
    let mut joining = Joining {
        slots: SLOTS,
        lifetime: LIFETIME,
        drain: Duration::from_secs(10),
        ..Joining::new(&hub.app, &hub.new_id())
    };
    let mut without_since: Option<Mono> = None;
    loop {
        let now = world.mono();
        without_since = (hub.workers.count() == 0).then(|| without_since.unwrap_or(now));
        let is_over = without_since.is_some_and(|since| now.since(since) >= WITHOUT_WORKERS);
        if hub.stop.is_cancelled() || is_over {
            let mut member = hub.member.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            if hub.stop.is_cancelled() || hub.workers.count() == 0 {
                *member = false;
                break;
            }
        }
        if hub.are_workers_back.swap(false, Relaxed) {
            // What has waited for a worker may have no task by now.
            joining.running.iter().for_each(|running| own(hub, running.slot));
        }
        let joined = groups.join(&joining, LIFETIME, Deadline::after(&*world, LIFETIME));
        let assignment = tokio::select! {
            biased;
            joined = joined => joined,
            () = hub.stop.cancelled() => continue,
            () = hub.workers_changed.notified() => continue,
        };
        match assignment {
            Ok(assignment) => {
                joining.session = Some(assignment.session);
                hub.set_session(joining.session.clone());
                let lost = assignment.stop.iter().map(|running| running.slot);
                let given_up = assignment.drain.iter().map(|owned| owned.slot);
                let ended: Vec<u32> = lost.chain(given_up).collect();
                hub.release(&ended);
                joining.running.retain(|running| !ended.contains(&running.slot));
                for Owned { slot, epoch, .. } in assignment.start {
                    joining.running.push(Running { slot, epoch });
                    own(hub, slot);
                }
                if !joining.running.is_empty() {
                    hub.is_placed.send_replace(true);
                }
            }
            Err(error) => {
                tracing::warn!(app = hub.app, %error, "workflows wait for their store");
                hub.release_all();
                joining.running.clear();
                joining.session = None;
                hub.set_session(None);
                hub.is_placed.send_replace(true);
                world.sleep(PAUSE).await;
            }
        }
    }
    hub.is_placed.send_replace(true);
    hub.release_all();
    hub.set_session(None);
    if let Some(session) = &joining.session {
        let deadline = Deadline::after(&*world, LIFETIME);
        if let Err(error) = groups.leave(&hub.app, session, deadline).await {
            tracing::debug!(%error, "others find out by themselves that this process is gone");
        }
    }
}

/// Whether any process takes part, and so has had a worker in the last seconds.
pub(crate) async fn has_members(hub: &Hub) -> Result<bool, StoreFault> {
    let deadline = Deadline::after(&**hub.world(), LIFETIME);
    match hub.locks.groups().status(&hub.app, deadline).await {
        Ok(status) => Ok(!status.members.is_empty()),
        Err(GroupError::Store(fault)) => Err(fault),
        // There has never been one.
        Err(_) => Ok(false),
    }
}

/// Drives the instances of a slot from now on.
fn own(hub: &Arc<Hub>, slot: u32) {
    let watched = Arc::clone(hub);
    let task =
        hub.world().spawn("workflow slot", Box::pin(async move { watch(watched, slot).await }));
    if let Some(before) = hub.owned().insert(slot, task) {
        before.abort();
    }
}

async fn watch(hub: Arc<Hub>, slot: u32) {
    let place = (hub.app.clone(), slot);
    let notices = NOTICES.range(&place);
    let mut news = hub.space.watch(notices.clone());
    let mut dues = hub.space.watch(TIMERS.range(&place));
    while let Err(fault) = take_over(&hub, &MARKS.range(&place)).await {
        tracing::warn!(app = hub.app, %fault, "workflows wait for their store");
        hub.world().sleep(PAUSE).await;
    }
    let mut told = Notified { before_us: 0, all: hub.world().mono() };
    let mut has_notices = true;
    loop {
        let looked = async {
            if has_notices {
                attend(&hub, &notices).await?;
            }
            fire(&hub, &place, &mut told).await
        };
        let looked = looked.await;
        has_notices = looked.is_err();
        let pause = match looked {
            Ok(next) => next.unwrap_or(ALL_EVERY),
            Err(fault) => {
                tracing::warn!(app = hub.app, %fault, "workflows wait for their store");
                PAUSE
            }
        };
        tokio::select! {
            biased;
            _ = news.changed() => has_notices = true,
            _ = dues.changed() => {}
            () = hub.world().sleep(pause.min(ALL_EVERY)) => {}
        }
    }
}

/// Goes on with what the slot's last owner left.
async fn take_over(hub: &Arc<Hub>, marks: &KeyRange) -> Result<(), StoreFault> {
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let mut range = marks.clone();
    loop {
        let page = snapshot.scan(&range, usize::MAX, Direction::Forward).await?;
        for entry in &page.entries {
            let (_, _, instance) = MARKS.decode_key(&entry.key)?;
            hub.nudge(&instance, Nudge::Look);
        }
        match page.entries.last() {
            Some(last) if page.more => range = range.after(&last.key),
            _ => return Ok(()),
        }
    }
}

/// Hears which instances have got something from other processes.
async fn attend(hub: &Arc<Hub>, notices: &KeyRange) -> Result<(), StoreFault> {
    loop {
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let page = snapshot.scan(notices, usize::MAX, Direction::Forward).await?;
        let Some(last) = page.entries.last() else { return Ok(()) };
        let heard =
            KeyRange { start: notices.start.clone(), end: Some(notices.after(&last.key).start) };
        for entry in &page.entries {
            let notice = NOTICES.decode(entry.value.bytes.clone())?;
            hub.nudge(&notice.instance, Nudge::Look);
        }
        // Should this be lost, they are looked at once more.
        let relaxed = hub.space.clone().with_durability(Durability::Relaxed);
        relaxed.write_making_room(vec![Write::DeleteRange { range: heard }]).await?;
        if !page.more {
            return Ok(());
        }
    }
}

/// Which timers of a slot were due already when their instances were told.
struct Notified {
    /// Those that are due before.
    before_us: u64,
    /// When all were looked at.
    all: Mono,
}

/// Tells the instances that have something due since they were told last; answers how long it is until the next.
///
/// A timer stays in the store until the turn is committed that it leads to. One that is set when it is due already is seen by the
/// task that sets it.
async fn fire(
    hub: &Arc<Hub>,
    place: &(String, u32),
    told: &mut Notified,
) -> Result<Option<Duration>, StoreFault> {
    let (now_us, now) = (hub.now_us(), hub.world().mono());
    let after_us = now_us.saturating_add(1);
    // Also when the clock was set back.
    if after_us < told.before_us || now.since(told.all) >= ALL_EVERY {
        *told = Notified { before_us: 0, all: now };
    }
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let from = |us: u64| TIMERS.start_with(&(place.0.clone(), place.1, us));
    let next = async |us: u64| {
        let range = KeyRange { start: from(us), ..TIMERS.range(place) };
        let page = snapshot.scan(&range, 1, Direction::Forward).await?;
        let Some(first) = page.entries.first() else { return Ok::<_, StoreFault>(None) };
        Ok(Some(TIMERS.decode_key(&first.key)?.2))
    };
    let mut next_us = next(told.before_us).await?;
    if next_us.is_some_and(|due_us| due_us <= now_us) {
        let due = KeyRange::new(from(told.before_us), from(after_us));
        tell(hub, &*snapshot, due).await?;
        next_us = next(after_us).await?;
    }
    told.before_us = after_us;
    Ok(next_us.map(|due_us| Duration::from_micros(due_us.saturating_sub(now_us))))
}

/// Tells the instances whose timers are in `due`, and removes those that are to be removed.
async fn tell(
    hub: &Arc<Hub>,
    snapshot: &dyn Snapshot,
    mut due: KeyRange,
) -> Result<(), StoreFault> {
    loop {
        let page = snapshot.scan(&due, TIMERS_AT_ONCE, Direction::Forward).await?;
        let (mut named, mut purged, mut rows) = (BTreeSet::new(), Vec::new(), Vec::new());
        let last = page.entries.last().map(|last| last.key.clone());
        for entry in page.entries {
            let (.., instance, _) = TIMERS.decode_key(&entry.key)?;
            if TIMERS.decode(entry.value.bytes)?.what() == Due::Purge {
                purged.push(instance);
                rows.push(Write::Delete { key: entry.key });
            } else {
                named.insert(instance);
            }
        }
        named.iter().for_each(|instance| hub.nudge(instance, Nudge::Due));
        // One that has begun anew since is none of this timer's business. What fails is done with the next look at all.
        if !purged.is_empty() && purge::remove_ended(hub, &purged).await.is_ok() {
            let relaxed = hub.space.clone().with_durability(Durability::Relaxed);
            relaxed.write_making_room(rows).await?;
            purged.iter().for_each(|instance| hub.nudge(instance, Nudge::Look));
        }
        match last {
            Some(last) if page.more => due = due.after(&last),
            _ => return Ok(()),
        }
    }
}

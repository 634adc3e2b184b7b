//! Assignment of workflow instances to processes: a process drives those of the slots that it owns while it has workers of
//! the app.
//!
//! A slot's task scans the slot when it takes over, and then watches for messages from other processes and for due timers.

use crate::{
    hub::Hub,
    listing, purge,
    runner::Signal,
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

/// The name of the lock store that holds the groups of workflows.
pub(crate) const STORE: &str = "workflows";
/// How long an unresponsive process keeps its slots.
const LIFETIME: Duration = Duration::from_secs(4);
/// How long a process without workers keeps its slots, so that a reconnecting worker causes no reassignment.
const WORKERLESS_GRACE: Duration = Duration::from_secs(5);
/// The delay before a retry after a store error.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The maximum number of timers in one read.
const TIMER_PAGE: usize = 1_000;
/// How often all due timers are scanned, including those already signalled, in case a signal was lost.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(60);

/// Joins the group that shares the app's slots, and stays a member while there are workers.
pub(crate) fn join(hub: &Arc<Hub>) {
    let mut member = hub.member.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    if !std::mem::replace(&mut *member, true) {
        hub.is_assigned.send_replace(false);
        let hub = Arc::clone(hub);
        let world = Arc::clone(hub.world());
        drop(world.spawn("workflow listing", Box::pin(listing::backfill_index(Arc::clone(&hub)))));
        drop(world.spawn("workflow member", Box::pin(async move { run_membership(&hub).await })));
    }
}

async fn run_membership(hub: &Arc<Hub>) {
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
        let is_over = without_since.is_some_and(|since| now.since(since) >= WORKERLESS_GRACE);
        if hub.stop.is_cancelled() || is_over {
            let mut member = hub.member.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            if hub.stop.is_cancelled() || hub.workers.count() == 0 {
                *member = false;
                break;
            }
        }
        if hub.are_workers_back.swap(false, Relaxed) {
            // The runners of instances that waited for a worker may have exited.
            joining.running.iter().for_each(|running| own_slot(hub, running.slot));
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
                    own_slot(hub, slot);
                }
                if !joining.running.is_empty() {
                    hub.is_assigned.send_replace(true);
                }
            }
            Err(error) => {
                tracing::warn!(app = hub.app, %error, "the workflow store failed; retrying");
                hub.release_all();
                joining.running.clear();
                joining.session = None;
                hub.set_session(None);
                hub.is_assigned.send_replace(true);
                world.sleep(RETRY_DELAY).await;
            }
        }
    }
    hub.is_assigned.send_replace(true);
    hub.release_all();
    hub.set_session(None);
    if let Some(session) = &joining.session {
        let deadline = Deadline::after(&*world, LIFETIME);
        if let Err(error) = groups.leave(&hub.app, session, deadline).await {
            tracing::debug!(%error, "could not leave the workflow group; the membership will expire");
        }
    }
}

/// Whether the group has a member, which means that a process has had a worker in the last seconds.
pub(crate) async fn has_members(hub: &Hub) -> Result<bool, StoreFault> {
    let deadline = Deadline::after(&**hub.world(), LIFETIME);
    match hub.locks.groups().status(&hub.app, deadline).await {
        Ok(status) => Ok(!status.members.is_empty()),
        Err(GroupError::Store(fault)) => Err(fault),
        // The group has never existed.
        Err(_) => Ok(false),
    }
}

/// Starts the task that watches a slot.
fn own_slot(hub: &Arc<Hub>, slot: u32) {
    let watched = Arc::clone(hub);
    let task =
        hub.world().spawn("workflow slot", Box::pin(async move { watch(watched, slot).await }));
    if let Some(before) = hub.owned().insert(slot, task) {
        before.abort();
    }
}

async fn watch(hub: Arc<Hub>, slot: u32) {
    let prefix = (hub.app.clone(), slot);
    let notices = NOTICES.range(&prefix);
    let mut notice_changes = hub.space.watch(notices.clone());
    let mut timer_changes = hub.space.watch(TIMERS.range(&prefix));
    while let Err(fault) = take_over(&hub, &MARKS.range(&prefix)).await {
        tracing::warn!(app = hub.app, %fault, "the workflow store failed; retrying");
        hub.world().sleep(RETRY_DELAY).await;
    }
    let mut signalled = Signalled { before_us: 0, full_scan_at: hub.world().mono() };
    let mut has_notices = true;
    loop {
        let scanned = async {
            if has_notices {
                process_notices(&hub, &notices).await?;
            }
            fire(&hub, &prefix, &mut signalled).await
        };
        let scanned = scanned.await;
        has_notices = scanned.is_err();
        let pause = match scanned {
            Ok(next) => next.unwrap_or(FULL_SCAN_INTERVAL),
            Err(fault) => {
                tracing::warn!(app = hub.app, %fault, "the workflow store failed; retrying");
                RETRY_DELAY
            }
        };
        tokio::select! {
            biased;
            _ = notice_changes.changed() => has_notices = true,
            _ = timer_changes.changed() => {}
            () = hub.world().sleep(pause.min(FULL_SCAN_INTERVAL)) => {}
        }
    }
}

/// Resumes the marked instances that the slot's previous owner left.
async fn take_over(hub: &Arc<Hub>, marks: &KeyRange) -> Result<(), StoreFault> {
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let mut range = marks.clone();
    loop {
        let page = snapshot.scan(&range, usize::MAX, Direction::Forward).await?;
        for entry in &page.entries {
            let (_, _, instance) = MARKS.decode_key(&entry.key)?;
            hub.signal(&instance, Signal::Wake);
        }
        match page.entries.last() {
            Some(last) if page.more => range = range.after(&last.key),
            _ => return Ok(()),
        }
    }
}

/// Wakes the instances for which other processes have written notices, and deletes the notices.
async fn process_notices(hub: &Arc<Hub>, notices: &KeyRange) -> Result<(), StoreFault> {
    loop {
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let page = snapshot.scan(notices, usize::MAX, Direction::Forward).await?;
        let Some(last) = page.entries.last() else { return Ok(()) };
        let processed =
            KeyRange { start: notices.start.clone(), end: Some(notices.after(&last.key).start) };
        for entry in &page.entries {
            let notice = NOTICES.decode(entry.value.bytes.clone())?;
            hub.signal(&notice.instance, Signal::Wake);
        }
        // If this deletion is lost, the instances are merely woken again.
        let relaxed = hub.space.clone().with_durability(Durability::Relaxed);
        relaxed.write_making_room(vec![Write::DeleteRange { range: processed }]).await?;
        if !page.more {
            return Ok(());
        }
    }
}

/// How far the due timers of a slot have been signalled to their runners.
struct Signalled {
    /// Timers that are due before this time have been signalled.
    before_us: u64,
    /// When the last full scan began.
    full_scan_at: Mono,
}

/// Signals the instances whose timers became due since the last call. Returns the time until the next timer.
///
/// A timer stays in the store until the turn that it triggers is committed. A timer that is already due when it is set
/// is handled by the runner that sets it.
async fn fire(
    hub: &Arc<Hub>,
    prefix: &(String, u32),
    signalled: &mut Signalled,
) -> Result<Option<Duration>, StoreFault> {
    let (now_us, now) = (hub.now_us(), hub.world().mono());
    let after_us = now_us.saturating_add(1);
    // Scan from the start periodically, and when the clock was set back.
    if after_us < signalled.before_us || now.since(signalled.full_scan_at) >= FULL_SCAN_INTERVAL {
        *signalled = Signalled { before_us: 0, full_scan_at: now };
    }
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let from = |us: u64| TIMERS.start_with(&(prefix.0.clone(), prefix.1, us));
    let next = async |us: u64| {
        let range = KeyRange { start: from(us), ..TIMERS.range(prefix) };
        let page = snapshot.scan(&range, 1, Direction::Forward).await?;
        let Some(first) = page.entries.first() else { return Ok::<_, StoreFault>(None) };
        Ok(Some(TIMERS.decode_key(&first.key)?.2))
    };
    let mut next_us = next(signalled.before_us).await?;
    if next_us.is_some_and(|due_us| due_us <= now_us) {
        let due = KeyRange::new(from(signalled.before_us), from(after_us));
        signal_due(hub, &*snapshot, due).await?;
        next_us = next(after_us).await?;
    }
    signalled.before_us = after_us;
    Ok(next_us.map(|due_us| Duration::from_micros(due_us.saturating_sub(now_us))))
}

/// Signals the instances whose timers are in `due`, and purges the instances whose retention has expired.
async fn signal_due(
    hub: &Arc<Hub>,
    snapshot: &dyn Snapshot,
    mut due: KeyRange,
) -> Result<(), StoreFault> {
    loop {
        let page = snapshot.scan(&due, TIMER_PAGE, Direction::Forward).await?;
        let (mut instances, mut purged, mut rows) = (BTreeSet::new(), Vec::new(), Vec::new());
        let last = page.entries.last().map(|last| last.key.clone());
        for entry in page.entries {
            let (.., instance, _) = TIMERS.decode_key(&entry.key)?;
            if TIMERS.decode(entry.value.bytes)?.kind() == Due::Purge {
                purged.push(instance);
                rows.push(Write::Delete { key: entry.key });
            } else {
                instances.insert(instance);
            }
        }
        instances.iter().for_each(|instance| hub.signal(instance, Signal::TimerDue));
        // An instance that was started again since is not purged. A failed purge is retried by the next full scan.
        if !purged.is_empty() && purge::remove_ended(hub, &purged).await.is_ok() {
            let relaxed = hub.space.clone().with_durability(Durability::Relaxed);
            relaxed.write_making_room(rows).await?;
            purged.iter().for_each(|instance| hub.signal(instance, Signal::Wake));
        }
        match last {
            Some(last) if page.more => due = due.after(&last),
            _ => return Ok(()),
        }
    }
}

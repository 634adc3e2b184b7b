//! The dispatcher: delivers the messages of one topic to the consumers of one group, and commits their verdicts.
//!
//! One task per (broker, topic, group) owns all its state, so it needs no locks:
//!
//! ```text
//!            watch -+                           +-> delivery task --> consumer
//!   log -- page ----+-> ledger --> consumers ---+-> delivery task --> consumer
//!   failed - load --+     |                     +-> ...      |
//!                         +<-------- commands <--------------+ verdicts, joins, leaves
//!                         |
//!                         +-> save: one commit at a time; verdicts that arrive meanwhile go into the next
//! ```
//!
//! On each wake-up it starts all work that is possible (a commit, a page read, a load, deliveries) and then waits.
//! Without messages it has no work and no timer: an idle group costs no processor time.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | the loop: reading the log ahead, and committing verdicts |
//! | `deliveries.rs` | commands; driving the [delivery machine](crate::delivery) |
//! | `source.rs` | from stored messages to deliveries, and from their fates to changes of the ledger |
//!
//! A message that is acknowledged at its first attempt passes only these three files. The others run when needed:
//!
//! | file | when |
//! |---|---|
//! | `start.rs` | once, to claim the group and read its cursor |
//! | `inheritance.rs` | the group is new, and a former one of its app has parked messages |
//! | `adoption.rs` | consumers come from an earlier dispatcher of the group |
//! | `lease.rs` | there are messages, and no commit has confirmed the claim for some seconds |
//! | `loading.rs` | a failed message, or one that waited for its key, has to be read again, or spilled |
//! | `slow.rs` | too many messages wait behind deliveries that do not end |
//! | `urgent.rs` | the group has a backlog, in which there may be urgent messages |
//! | `notices.rs` | an administrative operation changed the group |

pub(crate) mod adoption;
mod deliveries;
mod inheritance;
mod lease;
mod loading;
mod notices;
mod slow;
mod source;
mod start;
mod timer;
mod urgent;

pub(crate) use start::{Claimed, Start, run};

use crate::{
    claim_check::{granted::inline_dead_letters, referrers},
    delivery::{Command, Machine, Runner},
    error::StoreError,
    ledger::{Ledger, Pending, Plan},
    limits::{HELD_MAX, IN_FLIGHT_MAX, WINDOW_MAX},
    notice::Notices,
    tables::{GroupKeys, TopicKeys, key_of, stamp_of},
};
use adoption::Adoption;
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Mono, sandbox::schedule_time};
use outrigger_keyspace::{
    CommitError, Direction, KeyRange, Level, Space, Stamp, TransactError, Tx, Watch,
    accepted::continuing,
};
use outrigger_work::Pauses;
use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};
use urgent::UrgentPage;

/// Most uncommitted verdicts; beyond, no new deliveries start.
const UNSAVED_MAX: u64 = 16_384;
/// Verdicts that arrive within this time of the last commit are batched: a commit for each would cost as much as a
/// publish.
const COMMIT_INTERVAL: Duration = Duration::from_millis(10);
/// With this many uncommitted verdicts, a commit starts without waiting.
const COMMIT_VERDICTS: u64 = 256;
/// Most changes of one commit.
const CHANGES_MAX: usize = 2_000;
/// How long to wait before writing to a full store again.
const FULL_PAUSE: Duration = Duration::from_secs(1);
/// How long to wait after a failed read.
const READ_PAUSE: Duration = Duration::from_millis(500);
/// The timeout of a transaction, including its retries after conflicts.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);
/// The backoff after a failed commit. Shorter than a challenge leaves for its answer, so
/// that a group is not lost just after the store has returned.
const SAVE_PAUSES: Pauses = Pauses::new(Duration::from_millis(50), Duration::from_secs(1));

type Loaded = (Vec<Stamp>, Result<Vec<Option<Bytes>>, StoreError>);
pub(crate) type Running<T> = Option<BoxFuture<'static, T>>;

struct Dispatcher {
    start: Start,
    inbox: mpsc::UnboundedReceiver<Command>,
    topic_keys: TopicKeys,
    group_keys: GroupKeys,
    claimed: Claimed,
    /// When the last request was sent that found the claim unchanged, and whether that is recent enough.
    confirmed_at: Option<Mono>,
    has_lease: bool,
    /// Whether a change of the notices, which may be the challenge of another process, awaits its answer.
    is_challenged: bool,
    confirming: Running<lease::Confirmed>,
    ledger: Ledger,
    machine: Machine<Pending>,
    runner: Runner,
    adoption: Adoption,
    /// Whether the topic is known to hold streams. It is before the first of their messages is delivered.
    holds_streams: bool,
    watch: Watch,
    /// Signals changes that others made to the group.
    notices: Watch,
    /// Whether all notices signalled so far were read.
    notices_read: bool,
    reading_notices: Running<Result<Notices, StoreError>>,
    /// The number of the last change caused by a notice.
    notices_applied_to: u64,
    /// Signals new urgent messages.
    urgent: Watch,
    /// Whether all urgent index entries signalled so far were read, and the last that was.
    searched: bool,
    searched_to: Stamp,
    searching: Running<Result<UrgentPage, StoreError>>,
    /// Reads have to see at least this revision.
    seen: u64,
    /// Whether the log was read to its end since the last signal of `watch`.
    caught_up: bool,
    reading: Running<Result<Page, StoreError>>,
    loading: Running<Loaded>,
    /// The read of the messages that are being spilled.
    spilling: Running<Loaded>,
    slow: slow::SlowDeliveries,
    saving: Running<Saved>,
    /// The earliest times of the next batched commit and the next batched load.
    next_commit_at: Mono,
    next_load_at: Mono,
    /// The floor and the last verdict that the running commit saves.
    saving_up_to: (Stamp, u64),
    saving_since: Mono,
    saved: u64,
    /// The floor for which a sweep was last requested.
    swept: Stamp,
    failing: Arc<AtomicBool>,
    /// Whether the group is paused.
    paused: bool,
    /// Whether a notice has been signalled and not read. It may be that of a pause.
    may_be_paused: bool,
    /// Where the group last began to read.
    pass: source::Pass,
    /// Whether reading is suspended because too many messages failed or wait for their key.
    overfull: bool,
    /// While the store is full: when to retry writes that need space.
    full_until: Option<Mono>,
    /// How many changes go into a commit: one, after several were too large together.
    changes_max: usize,
    /// After a failed read: when to try again.
    retry_read_at: Option<Mono>,
    timer: timer::Timer,
    /// Dropped with the dispatcher, which answers [`Command::Close`].
    closing: Vec<oneshot::Sender<()>>,
    superseded: bool,
}

impl Dispatcher {
    async fn run(mut self) {
        loop {
            if self.claimed.is_void_at(self.seen) {
                let topic = &self.start.topic;
                let group = &self.start.group;
                tracing::warn!(%topic, %group, "the store may have lost commits, so this group is read again");
                return;
            }
            while let Ok(command) = self.inbox.try_recv() {
                self.handle_command(command);
            }
            self.start_work();
            self.report();
            if self.superseded {
                let topic = &self.start.topic;
                let group = &self.start.group;
                tracing::info!(%topic, %group, "another dispatcher took this group over, or it was replayed or forgotten");
                return;
            }
            if self.is_done() {
                return;
            }
            self.set_timer();
            // Running work has priority: it always ends, whereas commands may never stop, and are drained before every
            // wait anyway.
            tokio::select! {
                biased;
                saved = finished(&mut self.saving) => self.on_saved(saved),
                confirmed = finished(&mut self.confirming) => self.on_confirmed(confirmed),
                // Before pages, which may have messages that were published after a pause.
                revision = self.notices.changed(), if self.notices_read => {
                    self.seen = self.seen.max(revision);
                    self.notices_read = false;
                    self.is_challenged = true;
                    self.may_be_paused = true;
                }
                page = finished(&mut self.reading) => self.on_page(page),
                loaded = finished(&mut self.loading) => self.on_loaded(loaded),
                (_, values) = finished(&mut self.spilling) => self.on_read_for_spill(values),
                notices = finished(&mut self.reading_notices) => self.on_notices(notices),
                found = finished(&mut self.searching) => self.on_found(found),
                () = self.adoption.until_member_is_lost() => {}
                ended = self.runner.ordered_outcomes() => {
                    ended.into_iter().for_each(|(number, outcome)| self.finish(number, outcome));
                }
                Some(command) = self.inbox.recv() => self.handle_command(command),
                revision = self.watch.changed(), if self.caught_up => {
                    self.seen = self.seen.max(revision);
                    self.caught_up = false;
                }
                revision = self.urgent.changed(), if self.searched => {
                    self.seen = self.seen.max(revision);
                    self.searched = false;
                }
                () = self.timer.elapsed() => {}
            }
        }
    }

    /// Starts all work that is possible now.
    fn start_work(&mut self) {
        self.retry_read_at = self.retry_read_at.filter(|at| *at > self.now());
        if !self.notices_read {
            self.start_reading_notices();
        }
        self.continue_adoption();
        if let Some(due) = self.ledger.next_due() {
            self.start_load(due);
        }
        self.answer_challenge();
        self.check_lease();
        self.start_deliveries();
        self.start_page();
        self.check_slow_deliveries();
        self.start_spill();
        let is_behind = self.reading.is_none() && !self.caught_up;
        if is_behind && !self.searched {
            self.start_search();
        }
        self.machine.consumers.remove_left(self.saved);
        self.store_members();
        self.start_save();
    }

    /// Whether no consumer needs this dispatcher, and all is committed. If so, the command queue is closed.
    fn is_done(&mut self) -> bool {
        let is_closed = !self.closing.is_empty() && !self.machine.consumers.any_awaited();
        (is_closed || self.machine.consumers.len() == 0 && self.machine.messages_in_flight() == 0)
            && self.saving.is_none()
            && !self.ledger.is_dirty(true)
            && self.start.shared.close_if_empty(&mut self.inbox)
    }

    fn now(&self) -> Mono {
        schedule_time(&**self.start.shared.space.world())
    }

    /// Whether new deliveries must wait: the group is paused or changes its dispatcher, the claim is unconfirmed, commits
    /// fail or lag, or an in-flight limit is reached.
    fn is_blocked(&self) -> bool {
        let settings = &self.start.shared.settings;
        let (changes, bytes) = self.ledger.backlog();
        let messages_out = self.machine.messages_in_flight();
        self.paused
            || self.may_be_paused
            || self.adoption.is_pending()
            || !self.closing.is_empty()
            || !self.has_lease
            || self.failing.load(Ordering::Relaxed)
            || changes > settings.window_messages
            || bytes > settings.window_bytes
            || messages_out >= IN_FLIGHT_MAX
            || (messages_out > 0 && self.machine.bytes_in_flight() >= settings.in_flight_bytes)
            || self.ledger.verdict_count() - self.saved > UNSAVED_MAX
    }

    // Reading the log ahead.

    fn start_page(&mut self) {
        let settings = &self.start.shared.settings;
        let (mut messages, bytes) = self.ledger.read_ahead();
        if !self.machine.consumers.any_open() {
            // Reading past messages that wait for their key is useful only if a consumer has credit.
            messages += self.ledger.held();
        }
        let batch = self.machine.consumers.largest_batch();
        let window = settings.window_messages.clamp(batch * 2, WINDOW_MAX);
        let wanted = self.reading.is_none()
            && self.searching.is_none()
            && !self.ledger.is_overtaking()
            && !self.caught_up
            && self.retry_read_at.is_none()
            && self.machine.consumers.any_active()
            && messages <= (window / 2).max(batch)
            && bytes <= settings.window_bytes;
        if wanted && !self.has_too_many_waiting() {
            self.read(window.saturating_sub(messages));
        }
    }

    /// Starts reading up to this many further `messages`.
    fn read(&mut self, messages: usize) {
        // Set before the read, so that the watch signals messages published during it.
        self.caught_up = true;
        let (after, before) = self.ledger.unread();
        let range = self.topic_keys.between(after, before);
        let space = self.start.shared.space.clone();
        let held_room = self.held_max().saturating_sub(self.ledger.held());
        let room = messages.min(held_room).max(1);
        let mark = (!self.holds_streams).then(|| self.topic_keys.kept.clone());
        self.reading = Some(Box::pin(read_page(space, range, room, self.seen, mark)));
    }

    fn held_max(&self) -> usize {
        self.start.shared.settings.held_max.clamp(1, HELD_MAX)
    }

    /// Whether so many messages failed or wait for their key that no new ones are read. Logs when that begins.
    fn has_too_many_waiting(&mut self) -> bool {
        let failed = self.ledger.parked();
        let max = self.start.shared.settings.parked_max;
        let held = self.ledger.held();
        let held_max = self.held_max();
        // Hysteresis: resume at half the limit, or each finished message would cause a read.
        let too_many = if self.overfull { held > held_max / 2 } else { held >= held_max };
        let before = std::mem::replace(&mut self.overfull, failed >= max || too_many);
        if self.overfull && !before {
            let topic = &self.start.topic;
            let group = &self.start.group;
            if too_many {
                tracing::debug!(%topic, %group, held, "new messages wait until those behind their keys are handled or spilled");
            } else {
                tracing::warn!(%topic, %group, failed, "new messages are held back: too many failed messages await a retry");
            }
        }
        self.overfull
    }

    fn on_page(&mut self, page: Result<Page, StoreError>) {
        let now = self.now();
        match page {
            Ok(Page { messages, more, is_marked }) => {
                self.holds_streams |= is_marked;
                self.caught_up &= !self.ledger.read(messages, more, now);
            }
            Err(error) => {
                tracing::warn!(topic = %self.start.topic, %error, "messages could not be read");
                self.caught_up = false;
                self.retry_read_at = Some(now.plus(READ_PAUSE));
            }
        }
    }

    // Committing verdicts.

    fn start_save(&mut self) {
        let now = self.now();
        self.full_until = self.full_until.filter(|at| *at > now);
        let room = self.full_until.is_none();
        let batching = now < self.next_commit_at && !self.should_commit_now();
        if self.saving.is_some() || !self.ledger.is_dirty(room) || batching {
            return;
        }
        self.next_commit_at = now.plus(COMMIT_INTERVAL);
        let mut plan = self.ledger.plan(room, self.changes_max);
        (self.saving_up_to, self.saving_since) = ((plan.floor, plan.covers), now);
        let shared = Arc::clone(&self.start.shared);
        let claimed = self.claimed.clone();
        let failing = Arc::clone(&self.failing);
        self.saving = Some(Box::pin(async move {
            if !plan.makes_room {
                Box::pin(inline_dead_letters(&shared, &mut plan.writes)).await;
            }
            save(shared.space.clone(), claimed, plan, failing).await
        }));
    }

    /// Whether the next commit should start without waiting for more verdicts.
    fn should_commit_now(&self) -> bool {
        let unsaved = self.ledger.verdict_count() - self.saved;
        unsaved >= COMMIT_VERDICTS
            || self.ledger.is_awaited()
            || self.machine.consumers.any_leaving()
    }

    fn on_saved(&mut self, saved: Saved) {
        match saved {
            Saved::At(revision) => {
                let (floor, covers) = self.saving_up_to;
                self.seen = self.seen.max(revision);
                self.saved = covers;
                self.on_confirmed(Some((self.saving_since, true)));
                self.changes_max = CHANGES_MAX;
                self.ledger.saved();
                if floor > self.swept {
                    self.swept = floor;
                    let Start { shared, topic, .. } = &self.start;
                    shared.to_sweep.send_if_modified(|topics| topics.insert(Arc::clone(topic)));
                }
            }
            Saved::Superseded => self.superseded = true,
            Saved::NoRoom => {
                let topic = &self.start.topic;
                let group = &self.start.group;
                tracing::warn!(%topic, %group, "the store is full: failed messages are kept in memory only");
                self.refused(true);
                self.full_until = Some(self.now().plus(FULL_PAUSE));
            }
            Saved::TooLarge => {
                self.refused(false);
                self.changes_max = 1;
            }
        }
        self.machine.consumers.committed(self.saved);
        self.finish_postponed();
    }

    /// Rolls back the failures in the refused commit: their messages are not settled, and no leaving consumer waits for
    /// them.
    fn refused(&mut self, all: bool) {
        self.ledger.refused(all);
        if !self.ledger.is_dirty(true) {
            self.saved = self.ledger.verdict_count();
        }
    }

    fn report(&self) {
        let counters = &self.start.counters;
        counters.consumers.store(self.machine.consumers.len(), Ordering::Relaxed);
        counters.waiting.store(self.ledger.in_memory(), Ordering::Relaxed);
        counters.in_flight.store(self.machine.messages_in_flight(), Ordering::Relaxed);
        let loaded = self.ledger.parked_without_failure();
        counters.parked.store(self.ledger.parked() - loaded, Ordering::Relaxed);
        counters.spilled.store(self.ledger.spilled() + loaded, Ordering::Relaxed);
        counters.settled.store(self.ledger.settled_count, Ordering::Relaxed);
    }
}

/// Messages that were read from the log.
struct Page {
    messages: Vec<(Stamp, Bytes)>,
    more: bool,
    /// Whether the topic was found to hold streams.
    is_marked: bool,
}

/// Reads up to `limit` messages of `range`. If they may be of streams, it also looks for the topic's `mark`, which the first
/// append writes.
async fn read_page(
    space: Space,
    range: KeyRange,
    limit: usize,
    revision: u64,
    mark: Option<Bytes>,
) -> Result<Page, StoreError> {
    let snapshot = space.snapshot(Level::AtLeast(revision)).await?;
    let page = snapshot.scan(&range, limit, Direction::Forward).await?;
    let message = |entry: outrigger_keyspace::Entry| Ok((stamp_of(&entry.key)?, entry.value.bytes));
    let messages = page.entries.into_iter().map(message).collect::<Result<Vec<_>, StoreError>>()?;
    let is_marked = match mark {
        Some(mark) if messages.iter().any(|(_, value)| key_of(value).is_some()) => {
            snapshot.get(&mark).await?.is_some()
        }
        _ => false,
    };
    Ok(Page { messages, more: page.more, is_marked })
}

/// How a commit ended.
#[derive(Clone, Copy, Debug)]
enum Saved {
    /// Durable, at this revision.
    At(u64),
    /// The group was claimed by another dispatcher, or deleted.
    Superseded,
    /// The store is full; nothing was changed.
    NoRoom,
    /// The commit exceeds a limit of the key space; nothing was changed.
    TooLarge,
}

/// Commits `plan`, fenced by the claim. Retries for as long as the store is unavailable, since later commits build on
/// this one; `failing` is set meanwhile.
async fn save(space: Space, claimed: Claimed, plan: Plan, failing: Arc<AtomicBool>) -> Saved {
    let mut pauses = SAVE_PAUSES;
    loop {
        let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
        let error =
            match continuing(space.transact(deadline, |tx| write_as_holder(tx, &claimed, &plan)))
                .await
            {
                Ok(((), committed)) => {
                    failing.store(false, Ordering::Relaxed);
                    return Saved::At(committed.revision);
                }
                Err(TransactError::Refused(NotHolder)) => return Saved::Superseded,
                Err(TransactError::Commit(CommitError::Full(_))) if !plan.makes_room => {
                    return Saved::NoRoom;
                }
                Err(TransactError::Commit(error)) if exceeds_limit(&error) => {
                    tracing::error!(%error, "verdicts exceed a limit of the store");
                    return Saved::TooLarge;
                }
                Err(error) => error,
            };
        if !failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, "verdicts could not be committed; trying again");
        }
        pauses.wait(&**space.world()).await;
    }
}

/// Whether the same commit would fail again.
fn exceeds_limit(error: &CommitError) -> bool {
    matches!(
        error,
        CommitError::TransactionTooLarge { .. }
            | CommitError::ValueTooLarge { .. }
            | CommitError::KeyTooLong { .. }
            | CommitError::TooManyStamped { .. }
    )
}

/// Another dispatcher holds the claim.
#[derive(Debug, thiserror::Error)]
#[error("another dispatcher holds the claim")]
struct NotHolder;

async fn write_as_holder(
    tx: Tx,
    claimed: &Claimed,
    plan: &Plan,
) -> Result<(), TransactError<NotHolder>> {
    let claim = tx.get_raw(&claimed.key).await?;
    if claim.is_none_or(|claim| claim.revision != claimed.revision)
        || claimed.is_void_at(tx.read_revision())
    {
        return Err(TransactError::Refused(NotHolder));
    }
    if plan.makes_room {
        tx.making_room();
    }
    // No flush: a verdict lost in a power failure only causes a redelivery, and publishers do not wait behind it for
    // the disk.
    tx.relaxed();
    plan.writes.iter().for_each(|write| tx.write(write.clone()));
    // Only a plan that needs space has copies of messages, which may refer to blobs.
    if !plan.makes_room {
        referrers(&plan.writes).into_iter().for_each(|write| tx.write(write));
    }
    Ok(())
}

/// Awaits the future in `slot` and empties the slot; pending forever if it is empty.
pub(crate) async fn finished<T>(slot: &mut Running<T>) -> T {
    let Some(work) = slot else { return pending().await };
    let output = work.await;
    *slot = None;
    output
}

pub(crate) async fn elapsed(timer: &mut Option<(Mono, BoxFuture<'static, ()>)>) {
    match timer {
        Some((_, sleep)) => sleep.await,
        None => pending().await,
    }
}

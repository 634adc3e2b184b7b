//! The dispatcher: delivers the messages of one topic to the consumers of one group, and commits their verdicts.
//!
//! One task per (broker, topic, group), which owns all it decides on, so nothing is locked:
//!
//! ```text
//!            watch -+                           +-> delivery task --> consumer
//!   log -- page ----+-> ledger --> consumers ---+-> delivery task --> consumer
//!   failed - load --+     |                     +-> ...      |
//!                         +<--------- orders <---------------+ verdicts, joins, leaves
//!                         |
//!                         +-> save: one commit at a time; what is judged meanwhile goes into the next one
//! ```
//!
//! Between two events it starts whatever can be started (a commit, a page, a load, deliveries) and then waits. Without
//! messages there is nothing to start and no timer to wait for: an idle group costs no processor time.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | the loop: reading the log ahead, and committing verdicts |
//! | `deliveries.rs` | from messages to deliveries, and from verdicts to changes of the ledger |
//! | `consumers.rs` | the consumers, and which of them is next |
//!
//! A message that is acknowledged at its first attempt passes only those three. The other files run when needed:
//!
//! | file | when |
//! |---|---|
//! | `start.rs` | once, to claim the group and read its cursor |
//! | `loading.rs` | a failed message, or one that waited for its key, has to be read again |
//! | `suspects.rs` | a consumer crashed |
//! | `urgent.rs` | the group has a backlog, in which there may be urgent messages |
//! | `notices.rs` | an administrative operation changed the group |

pub(crate) mod consumers;
pub(crate) mod deliveries;
mod loading;
mod notices;
mod start;
mod suspects;
mod urgent;

pub(crate) use start::{Claimed, Start, run};

use crate::{
    claim_check::referrers,
    error::StoreError,
    ledger::{Ledger, Pending, Plan},
    limits::{HELD_MAX, IN_FLIGHT_MAX, WINDOW_MAX},
    notice::Notices,
    tables::{GroupKeys, TopicKeys, stamp_of},
};
use bytes::Bytes;
use consumers::{Consumers, Order, Stock, Subscriber};
use outrigger_kernel::{BoxFuture, Deadline, Mono, TaskHandle};
use outrigger_keyspace::{
    CommitError, Direction, KeyRange, Level, Space, Stamp, TransactError, Tx, Watch,
};
use std::{
    collections::HashMap,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use suspects::Suspects;
use tokio::sync::{mpsc, oneshot};
use urgent::Found;

/// Most verdicts that may wait for their commit; beyond, nothing new is handed out.
const UNSAVED_MAX: u64 = 16_384;
/// Verdicts that come within this time of the last commit go into the next one together: a commit for each costs the machine
/// as much as a publish.
const GATHERS: Duration = Duration::from_millis(10);
/// So many verdicts are committed at once.
const GATHERED_MAX: u64 = 256;
/// Most changes of one commit.
const CHANGES_MAX: usize = 2_000;
/// How long after the store said that it is full it is asked again.
const ROOM_PAUSE: Duration = Duration::from_secs(1);
/// How long to wait after a failed read.
const READ_PAUSE: Duration = Duration::from_millis(500);
/// How long a transaction may be kept from committing by others before it counts as failed.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);
/// The pauses between two attempts at a commit that failed: from the first to the second, doubling.
const SAVE_PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));

type Pages = Result<(Vec<(Stamp, Bytes)>, bool), StoreError>;
type Loaded = (Vec<Stamp>, Result<Vec<Option<Bytes>>, StoreError>);
pub(crate) type Running<T> = Option<BoxFuture<'static, T>>;

/// Messages that a consumer holds.
struct Delivered {
    subscriber: Arc<Subscriber>,
    messages: Vec<Pending>,
    /// Gone once it was stopped.
    task: Option<TaskHandle>,
}

struct Dispatcher {
    start: Start,
    inbox: mpsc::UnboundedReceiver<Order>,
    topic_keys: TopicKeys,
    group_keys: GroupKeys,
    claimed: Claimed,
    ledger: Ledger,
    consumers: Consumers,
    in_flight: HashMap<u64, Delivered>,
    /// `None` until a consumer crashes.
    suspects: Option<Suspects>,
    /// How many messages and bytes are in there.
    in_flight_size: (usize, usize),
    deliveries: u64,
    watch: Watch,
    /// Tells of what was changed for the group beside this dispatcher.
    notices: Watch,
    /// Whether all notices were read, as far as we were told.
    notices_read: bool,
    reading_notices: Running<Result<Notices, StoreError>>,
    /// The last change that follows from a notice.
    notices_applied_to: u64,
    /// Tells of urgent messages.
    urgent: Watch,
    /// Whether all of them were looked at, as far as we were told, and up to which.
    searched: bool,
    searched_to: Stamp,
    searching: Running<Result<Found, StoreError>>,
    /// Reads have to see at least this revision.
    seen: u64,
    /// Whether the log was read to its end, as far as we were told.
    caught_up: bool,
    reading: Running<Pages>,
    loading: Running<Loaded>,
    saving: Running<Saved>,
    /// Until when verdicts are gathered, and until when failed messages that are due.
    gathers_until: Mono,
    loads_from: Mono,
    /// What the commit under way makes durable: the floor, and verdicts up to this one.
    promise: (Stamp, u64),
    saved: u64,
    /// The floor that the sweeper was last told of.
    swept: Stamp,
    failing: Arc<AtomicBool>,
    /// Whether the group is paused.
    paused: bool,
    /// Whether new messages wait because too many failed, or wait for others of their key.
    overfull: bool,
    /// While the store is full: when to try again what needs room.
    room_again: Option<Mono>,
    /// How many changes go into a commit: one, after several were too large together.
    changes_max: usize,
    /// After a failed read: when to try again.
    read_again: Option<Mono>,
    timer: Option<(Mono, BoxFuture<'static, ()>)>,
    /// Dropped with the dispatcher, which is the answer.
    closing: Vec<oneshot::Sender<()>>,
    superseded: bool,
}

impl Dispatcher {
    async fn run(mut self) {
        loop {
            while let Ok(order) = self.inbox.try_recv() {
                self.obey(order);
            }
            if !self.notices_read {
                self.start_reading_notices();
            }
            if let Some(due) = self.ledger.next_due() {
                self.start_load(due);
            }
            self.hand_out();
            self.start_page();
            let is_behind = self.reading.is_none() && !self.caught_up;
            if is_behind && !self.searched {
                self.start_search();
            }
            self.start_save();
            self.consumers.remove_left(self.saved);
            self.report();
            if self.superseded {
                let (topic, group) = (&self.start.topic, &self.start.group);
                tracing::warn!(%topic, %group, "another dispatcher took this group over, or it was forgotten");
                return;
            }
            if self.is_done() {
                return;
            }
            self.set_timer();
            // What is under way comes first: it always ends, while orders may never stop coming; and those are read before
            // every wait anyway.
            tokio::select! {
                biased;
                saved = finished(&mut self.saving) => self.on_saved(saved),
                page = finished(&mut self.reading) => self.on_page(page),
                loaded = finished(&mut self.loading) => self.on_loaded(loaded),
                notices = finished(&mut self.reading_notices) => self.on_notices(notices),
                found = finished(&mut self.searching) => self.on_found(found),
                Some(order) = self.inbox.recv() => self.obey(order),
                revision = self.watch.changed(), if self.caught_up => {
                    self.seen = self.seen.max(revision);
                    self.caught_up = false;
                }
                revision = self.notices.changed(), if self.notices_read => {
                    self.seen = self.seen.max(revision);
                    self.notices_read = false;
                }
                revision = self.urgent.changed(), if self.searched => {
                    self.seen = self.seen.max(revision);
                    self.searched = false;
                }
                () = elapsed(&mut self.timer) => self.timer = None,
            }
        }
    }

    /// Whether there are no consumers and nothing is left to do; from then on this dispatcher takes no orders.
    fn is_done(&mut self) -> bool {
        self.consumers.len() == 0
            && self.in_flight.is_empty()
            && self.saving.is_none()
            && !self.ledger.is_dirty(true)
            && self.start.shared.close_unless_ordered(&mut self.inbox)
    }

    fn now(&self) -> Mono {
        self.start.shared.space.world().mono()
    }

    fn set_timer(&mut self) {
        let due = self.next_timer();
        if self.timer.as_ref().map(|(at, _)| *at) == due {
            return;
        }
        let world = self.start.shared.space.world();
        self.timer = due.map(|at| (at, world.sleep(at.since(world.mono()))));
    }

    /// When something can be started that cannot be started now.
    fn next_timer(&self) -> Option<Mono> {
        let batch = if self.is_blocked() { None } else { self.consumers.batch_due(self.stock()) };
        let room = self.room_again.filter(|_| self.saving.is_none());
        let gathered = self.saving.is_none() && self.ledger.is_dirty(self.room_again.is_none());
        let gathered = gathered.then_some(self.gathers_until);
        let load = self.ledger.next_due().and_then(|due| self.load_time(due));
        [load, batch, self.read_again, room, gathered].into_iter().flatten().min()
    }

    fn stock(&self) -> Stock {
        Stock { messages: self.ledger.waiting(), since: self.ledger.waiting_since() }
    }

    /// Whether handing out more would only add to what cannot be committed.
    fn is_blocked(&self) -> bool {
        let settings = &self.start.shared.settings;
        let (changes, bytes) = self.ledger.backlog();
        let (messages_out, bytes_out) = self.in_flight_size;
        self.paused
            || self.failing.load(Ordering::Relaxed)
            || changes > settings.window_messages
            || bytes > settings.window_bytes
            || messages_out >= IN_FLIGHT_MAX
            || (messages_out > 0 && bytes_out >= settings.in_flight_bytes)
            || self.ledger.judged() - self.saved > UNSAVED_MAX
    }

    // Reading the log ahead.

    fn start_page(&mut self) {
        let now = self.now();
        self.read_again = self.read_again.filter(|at| *at > now);
        let settings = &self.start.shared.settings;
        let (mut messages, bytes) = self.ledger.read_ahead();
        if !self.consumers.any_open() {
            // Messages behind others of their key are worth reading past only for a consumer that has nothing to do.
            messages += self.ledger.held();
        }
        let batch = self.consumers.largest_batch();
        let window = settings.window_messages.clamp(batch * 2, WINDOW_MAX);
        let wanted = self.reading.is_none()
            && self.searching.is_none()
            && !self.ledger.is_overtaking()
            && !self.caught_up
            && self.read_again.is_none()
            && self.consumers.any_active()
            && messages <= (window / 2).max(batch)
            && bytes <= settings.window_bytes;
        if !wanted || self.has_too_many_waiting() {
            return;
        }
        // Before the read, so that what is published during it is told by the watch and read again.
        self.caught_up = true;
        let (after, before) = self.ledger.unread();
        let range = self.topic_keys.between(after, before);
        let space = self.start.shared.space.clone();
        let held_room = self.held_max().saturating_sub(self.ledger.held());
        let room = window.saturating_sub(messages).min(held_room).max(1);
        self.reading = Some(Box::pin(read_page(space, range, room, self.seen)));
    }

    fn held_max(&self) -> usize {
        self.start.shared.settings.held_max.clamp(1, HELD_MAX)
    }

    /// Whether so many messages failed, or wait for others of their key, that no new ones are read; says so when it begins.
    fn has_too_many_waiting(&mut self) -> bool {
        let (failed, max) = (self.ledger.parked(), self.start.shared.settings.parked_max);
        let (held, held_max) = (self.ledger.held(), self.held_max());
        // Half of them have to go before more are read, or every one that goes would be a read.
        let too_many = if self.overfull { held > held_max / 2 } else { held >= held_max };
        let before = std::mem::replace(&mut self.overfull, failed >= max || too_many);
        if self.overfull && !before {
            let (topic, group) = (&self.start.topic, &self.start.group);
            if too_many {
                tracing::warn!(%topic, %group, held, "new messages wait: too many wait for earlier ones of their key");
            } else {
                tracing::warn!(%topic, %group, failed, "new messages wait until fewer failed ones are to be tried again");
            }
        }
        self.overfull
    }

    fn on_page(&mut self, page: Pages) {
        let now = self.now();
        match page {
            Ok((messages, more)) => self.caught_up &= !self.ledger.read(messages, more, now),
            Err(error) => {
                tracing::warn!(topic = %self.start.topic, %error, "messages could not be read");
                self.caught_up = false;
                self.read_again = Some(now.plus(READ_PAUSE));
            }
        }
    }

    // Committing verdicts.

    fn start_save(&mut self) {
        let now = self.now();
        self.room_again = self.room_again.filter(|at| *at > now);
        let room = self.room_again.is_none();
        let gathers = now < self.gathers_until && !self.is_waited_for();
        if self.saving.is_some() || !self.ledger.is_dirty(room) || gathers {
            return;
        }
        self.gathers_until = now.plus(GATHERS);
        let plan = self.ledger.plan(room, self.changes_max);
        self.promise = (plan.floor, plan.covers);
        let (space, claimed) = (self.start.shared.space.clone(), self.claimed.clone());
        let failing = Arc::clone(&self.failing);
        self.saving = Some(Box::pin(save(space, claimed, plan, failing)));
    }

    /// Whether anything waits for the next commit.
    fn is_waited_for(&self) -> bool {
        let unsaved = self.ledger.judged() - self.saved;
        unsaved >= GATHERED_MAX || self.ledger.is_awaited() || self.consumers.any_leaving()
    }

    fn on_saved(&mut self, saved: Saved) {
        match saved {
            Saved::At(revision) => {
                let (floor, covers) = self.promise;
                self.seen = self.seen.max(revision);
                self.saved = covers;
                self.changes_max = CHANGES_MAX;
                self.ledger.saved();
                if floor > self.swept {
                    self.swept = floor;
                    self.start.shared.sweep.request(&self.start.topic);
                }
            }
            Saved::Superseded => self.superseded = true,
            Saved::NoRoom => {
                let (topic, group) = (&self.start.topic, &self.start.group);
                tracing::warn!(%topic, %group, "the store is full: failed messages are kept in memory only");
                self.refused(true);
                self.room_again = Some(self.now().plus(ROOM_PAUSE));
            }
            Saved::TooLarge => {
                self.refused(false);
                self.changes_max = 1;
            }
        }
    }

    /// The failures in the last plan are void: those messages are not settled, and no consumer has to wait for them.
    fn refused(&mut self, all: bool) {
        self.ledger.refused(all);
        if !self.ledger.is_dirty(true) {
            self.saved = self.ledger.judged();
        }
    }

    fn report(&self) {
        let counters = &self.start.counters;
        counters.consumers.store(self.consumers.len(), Ordering::Relaxed);
        counters.waiting.store(self.ledger.in_memory(), Ordering::Relaxed);
        counters.in_flight.store(self.in_flight_size.0, Ordering::Relaxed);
        counters.parked.store(self.ledger.parked(), Ordering::Relaxed);
        counters.settled.store(self.ledger.settled_count, Ordering::Relaxed);
    }
}

impl Drop for Dispatcher {
    /// However it ends, what is being handled is taken back.
    fn drop(&mut self) {
        for task in self.in_flight.drain().filter_map(|(_, delivered)| delivered.task) {
            task.abort();
        }
    }
}

/// Up to `limit` messages of `range`, and whether it goes on.
async fn read_page(
    space: Space,
    range: KeyRange,
    limit: usize,
    revision: u64,
) -> Result<(Vec<(Stamp, Bytes)>, bool), StoreError> {
    let snapshot = space.snapshot(Level::AtLeast(revision)).await?;
    let page = snapshot.scan(&range, limit, Direction::Forward).await?;
    let message = |entry: outrigger_keyspace::Entry| Ok((stamp_of(&entry.key)?, entry.value.bytes));
    let messages = page.entries.into_iter().map(message).collect::<Result<_, StoreError>>()?;
    Ok((messages, page.more))
}

/// How a commit ended.
#[derive(Clone, Copy, Debug)]
enum Saved {
    /// Durable, at this revision.
    At(u64),
    /// The group was claimed by another dispatcher, or deleted.
    Superseded,
    /// There is no room for what needs room; nothing was changed.
    NoRoom,
    /// It goes over a bound of the key space; nothing was changed.
    TooLarge,
}

/// Commits `plan` as the holder of `claimed`. Where the store does not answer, again and again until it does: what comes
/// later rests on it. `failing` is set while it does not work.
async fn save(space: Space, claimed: Claimed, plan: Plan, failing: Arc<AtomicBool>) -> Saved {
    let mut pause = SAVE_PAUSES.0;
    loop {
        let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
        let error = match space.transact(deadline, |tx| write_as_holder(tx, &claimed, &plan)).await
        {
            Ok(((), committed)) => {
                failing.store(false, Ordering::Relaxed);
                return Saved::At(committed.revision);
            }
            Err(TransactError::Refused(NotHolder)) => return Saved::Superseded,
            Err(TransactError::Commit(CommitError::Full(_))) if !plan.makes_room => {
                return Saved::NoRoom;
            }
            Err(TransactError::Commit(error)) if names_a_bound(&error) => {
                tracing::error!(%error, "verdicts go over a bound of the store");
                return Saved::TooLarge;
            }
            Err(error) => error,
        };
        tracing::warn!(%error, ?pause, "verdicts could not be committed");
        failing.store(true, Ordering::Relaxed);
        space.world().sleep(pause).await;
        pause = (pause * 2).min(SAVE_PAUSES.1);
    }
}

/// Whether the same commit would fail again.
fn names_a_bound(error: &CommitError) -> bool {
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
    if claim.is_none_or(|claim| claim.revision != claimed.revision) {
        return Err(TransactError::Refused(NotHolder));
    }
    if plan.makes_room {
        tx.making_room();
    }
    // What a power failure undoes is delivered again, and publishers need not wait for this on the disk.
    tx.relaxed();
    plan.writes.iter().for_each(|write| tx.write(write.clone()));
    // Only writes that need room are copies of messages, which may refer to blobs.
    if !plan.makes_room {
        referrers(&plan.writes).into_iter().for_each(|write| tx.write(write));
    }
    Ok(())
}

/// The answer of what is running in `slot`, which is empty then; never, when nothing runs.
pub(crate) async fn finished<T>(slot: &mut Running<T>) -> T {
    let Some(work) = slot else { return pending().await };
    let answer = work.await;
    *slot = None;
    answer
}

pub(crate) async fn elapsed(timer: &mut Option<(Mono, BoxFuture<'static, ()>)>) {
    match timer {
        Some((_, sleep)) => sleep.await,
        None => pending().await,
    }
}

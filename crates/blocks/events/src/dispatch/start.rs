//! Starts a dispatcher: claims the group, and reads its cursor and its failed messages.
//!
//! The *claim* is a record whose revision is a condition of every commit of the dispatcher (a fencing token). A second
//! dispatcher of the same group, in this process or another, writes its own claim, and from then on the commits of the
//! first are refused: it may deliver a message twice, but never overwrites the progress of the second.

use super::timer::Timer;
use super::{
    CHANGES_MAX, COMMIT_WITHIN, Dispatcher, adoption::Adoption, inheritance::Heir, notices,
    slow::SlowDeliveries,
};
use crate::{
    broker::Shared,
    delivery::{Command, CommandSender, Machine, Runner},
    error::{StoreError, SubscribeError},
    ledger::Ledger,
    member::Held,
    publish,
    stats::Counters,
    tables::{ATTEMPTS, Claim, Cursor, Group, GroupKeys, Members, TopicKeys, Trim, unpack},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono, sandbox::schedule_time};
use outrigger_keyspace::{
    KeyRange, Level, Record, Stamp, TransactError, Tx, Watch, Write, limits::REVISIONS_SKIPPED,
};
use outrigger_work::{Row, Scan};
use std::sync::Arc;
use tokio::sync::mpsc;

/// The inputs of a dispatcher.
pub(crate) struct Start {
    pub(crate) shared: Arc<Shared>,
    pub(crate) topic: Arc<str>,
    pub(crate) group: Arc<str>,
    /// For delivery tasks to report their end.
    pub(crate) commands: CommandSender,
    pub(crate) counters: Arc<Counters>,
    /// The claim of another process that may be taken over.
    pub(crate) over: Option<Held>,
    /// The app of the first consumer.
    pub(crate) app: String,
}

/// Runs the dispatcher until it has no consumers. However it ends, even by a panic, its queue closes, which wakes all
/// tasks that wait for a reply.
pub(crate) async fn run(start: Start, mut inbox: mpsc::UnboundedReceiver<Command>) {
    let topic_keys = TopicKeys::new(&start.shared.name, &start.topic);
    let group_keys = GroupKeys::new(&start.shared.name, &start.topic, &start.group);
    // Before the first read, so that nothing published after it goes unnoticed.
    let watch = start.shared.space.watch(topic_keys.all());
    // Boxed: this future is larger than the dispatcher, and the task would keep that memory for its lifetime.
    match Box::pin(open(&start, &topic_keys, &group_keys)).await {
        Ok(opened) => {
            Dispatcher::new(start, inbox, (topic_keys, group_keys), watch, opened).run().await;
        }
        Err(error) => {
            inbox.close();
            while let Some(command) = inbox.recv().await {
                if let Command::Join { reply, .. } = command {
                    // The subscriber may have given up.
                    drop(reply.send(Err(SubscribeError::Store(error.clone()))));
                }
            }
        }
    }
}

/// The right to commit for a group.
#[derive(Clone, Debug)]
pub(crate) struct Claimed {
    pub(crate) key: Bytes,
    /// The revision of our claim.
    pub(crate) revision: u64,
}

impl Claimed {
    /// Whether the store at `revision` may have lost commits since the claim, and with them what its dispatcher remembers.
    pub(crate) fn is_void_at(&self, revision: u64) -> bool {
        revision.saturating_sub(self.revision) >= REVISIONS_SKIPPED
    }
}

/// The stored state of a group when its dispatcher starts.
struct Opened {
    claimed: Claimed,
    /// The revision of the last commit for the group.
    seen: u64,
    cursor: Cursor,
    registered: Group,
    members: Members,
    ledger: Ledger,
    holds_streams: bool,
}

impl Dispatcher {
    fn new(
        start: Start,
        inbox: mpsc::UnboundedReceiver<Command>,
        (topic_keys, group_keys): (TopicKeys, GroupKeys),
        watch: Watch,
        opened: Opened,
    ) -> Self {
        let notices = start.shared.space.watch(KeyRange::prefix(group_keys.notices.clone()));
        let urgent = start.shared.space.watch(KeyRange::prefix(topic_keys.urgent.clone()));
        let world = start.shared.space.world();
        let mono = schedule_time(&**world);
        Self {
            adoption: Adoption::new(opened.members, start.shared.peers.as_ref(), world),
            machine: Machine::new(Arc::clone(world)),
            runner: Runner::new(Arc::clone(world), start.commands.clone()),
            start,
            inbox,
            topic_keys,
            group_keys,
            seen: opened.seen,
            claimed: opened.claimed,
            confirmed_at: Some(mono),
            has_lease: true,
            is_challenged: false,
            may_be_paused: false,
            confirming: None,
            ledger: opened.ledger,
            holds_streams: opened.holds_streams,
            watch,
            notices,
            notices_read: false,
            reading_notices: None,
            notices_applied_to: 0,
            urgent,
            searched: false,
            // Urgent index entries have the revisions of their messages.
            searched_to: Stamp { index: 0, ..Stamp::from(opened.cursor.floor) },
            searching: None,
            caught_up: false,
            reading: None,
            loading: None,
            spilling: None,
            slow: SlowDeliveries::default(),
            saving: None,
            next_commit_at: Mono(0),
            next_load_at: Mono(0),
            saving_up_to: (Stamp::default(), 0),
            saving_since: mono,
            saved: 0,
            swept: Stamp::default(),
            failing: Arc::default(),
            paused: opened.registered.paused,
            pass: opened.registered.into(),
            overfull: false,
            full_until: None,
            changes_max: CHANGES_MAX,
            retry_read_at: None,
            timer: Timer::default(),
            closing: Vec::new(),
            superseded: false,
        }
    }
}

/// Registers the group if it is new, claims it, and reads its state.
///
/// Fails if another process holds the claim, unless that is still [`Start::over`], whose owner no longer
/// dispatches.
async fn open(start: &Start, topic: &TopicKeys, group: &GroupKeys) -> Result<Opened, StoreError> {
    let shared = &start.shared;
    let space = &shared.space;
    let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
    let ((cursor, registered, members), committed) =
        space.transact(deadline, |tx| claim(tx, start, topic, group)).await?;
    let claimed = Claimed { key: group.claim.clone(), revision: committed.revision };
    let mut seen = committed.revision;
    if cursor.inherits {
        seen = Heir { start, topic_keys: topic, keys: group, claimed: &claimed, cursor: &cursor }
            .inherit()
            .await?;
    }
    let spans = unpack(Stamp::from(cursor.floor), &cursor.runs)?;
    let mut ledger = Ledger::new(group.clone(), &cursor, spans, shared.settings.window_bytes / 4);
    let snapshot = space.snapshot(Level::AtLeast(seen)).await?;
    let holds_streams = snapshot.get(&topic.kept).await?.is_some();
    let mut parked = Scan::new(&*snapshot, &ATTEMPTS, KeyRange::prefix(group.attempts.clone()));
    let mono = schedule_time(&**space.world());
    let wall = space.world().wall();
    while let Some(Row { key: (.., stamp), value, .. }) = parked.next().await? {
        if value.is_spilled() && registered.skipped_to.is_some_and(|to| stamp <= to.into()) {
            continue;
        }
        ledger.restore(stamp, &value, mono.plus(notices::remaining_backoff(&value, wall)));
    }
    ledger.resume_spilled(&cursor);
    Ok(Opened { claimed, seen, cursor, registered, members, ledger, holds_streams })
}

async fn claim(
    tx: Tx,
    start: &Start,
    topic: &TopicKeys,
    group: &GroupKeys,
) -> Result<(Cursor, Group, Members), TransactError<StoreError>> {
    let Start { shared, app, over, .. } = start;
    let own = shared.own();
    // Allowed in a full store, which only consumers can drain.
    tx.making_room();
    let claim = read::<Claim>(&tx, &group.claim).await?;
    if let Some(held) = own.and_then(|own| Held::by_another(claim.as_ref(), own))
        && over.as_ref() != Some(&held)
    {
        return Err(TransactError::Refused(StoreError::Held(held.owner)));
    }
    let epoch = claim.map_or(0, |claim| claim.epoch);
    let owner = own.unwrap_or_default().to_owned();
    let is_auxiliary = shared.component_group(app).is_none_or(|own| *own != *start.group);
    put(&tx, &group.claim, &Claim { epoch: epoch + 1, owner, app: app.clone(), is_auxiliary });
    if let Some(registered) = read::<Group>(&tx, &group.group).await?
        && let Some(cursor) = read::<Cursor>(&tx, &group.cursor).await?
    {
        return Ok((cursor, registered, read(&tx, &group.members).await?.unwrap_or_default()));
    }
    // A new group starts at the earliest stored message. Deleted messages count as settled, so that its lag is exact.
    let trim = read::<Trim>(&tx, &topic.trim).await?.unwrap_or_default();
    let (floor, settled) = trim.start();
    // Only the group of a component can be another one's successor.
    let inherits = settled > 0 && !is_auxiliary && !shared.is_temporary(&start.group);
    let cursor = Cursor { floor: floor.into(), settled, inherits, ..Cursor::default() };
    let registered = Group { registered_at_ms: shared.space.world().wall().0, ..Group::default() };
    put(&tx, &group.group, &registered);
    put(&tx, &group.cursor, &cursor);
    tx.write(publish::exists(topic));
    Ok((cursor, registered, Members::default()))
}

async fn read<R: Record>(tx: &Tx, key: &Bytes) -> Result<Option<R>, TransactError<StoreError>> {
    let value = tx.get_raw(key).await?;
    Ok(value.map(|value| R::decode_record(value.bytes)).transpose()?)
}

fn put<R: Record>(tx: &Tx, key: &Bytes, record: &R) {
    tx.write(Write::Put { key: key.clone(), value: record.encode_record(), expires_at: None });
}

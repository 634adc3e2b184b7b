//! Admission of turns and activities: the [`Ticket`] that lets one start, and the queues of instances that wait for one.
//!
//! A queue holds ids, so a queued instance has no runner and nothing of it is in memory. Each name has queues of its
//! own, and large work is queued apart from small, so that what waits for one limit delays nothing else.
//!
//! Within a queue, higher [priorities](crate::flow) are first and keys take turns. Queues take turns too, unless one has a higher priority.
//!
//! When a queue of activities stands still because the workers are full, its first instances [offer](crate::offers)
//! their activities to the other processes. A queue that moves is left alone: claims of two processes on one instance
//! make its turns start over.

use crate::{
    flow::{FairQueue, Lane, Position},
    hub::{Hub, locked},
    limits::Permits,
    runner::Signal,
    tables::slot_of,
    workers::{Kind, Reservation},
};
use outrigger_work::RETRY_DELAY;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex},
};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Work up to this size is bounded by its number alone.
pub(crate) const SMALL_BYTES: usize = 64 << 10;
/// The total size of large turns in flight and of large activities on their way to a worker. Each exists in several
/// copies meanwhile.
const LARGE_BYTES_MAX: usize = 32 << 20;

/// How many instances of a queue offer their activities at a time.
const OFFERING_MAX: usize = 256;

/// A share of a memory budget, returned on drop.
pub(crate) type Memory = OwnedSemaphorePermit;

/// A memory budget. No holder counts as more than a quarter of it, so that none blocks all others.
pub(crate) struct Budget {
    free: Arc<Semaphore>,
    share_max: usize,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes)), share_max: bytes / 4 }
    }

    pub(crate) fn try_take(&self, bytes: usize) -> Option<Memory> {
        Arc::clone(&self.free).try_acquire_many_owned(bytes.min(self.share_max) as u32).ok()
    }

    async fn take(&self, bytes: usize) -> Option<Memory> {
        Arc::clone(&self.free).acquire_many_owned(bytes.min(self.share_max) as u32).await.ok()
    }
}

/// The work that shares a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Class {
    pub(crate) kind: Kind,
    /// The name of the workflow or activity.
    pub(crate) name: String,
    is_large: bool,
}

impl Class {
    pub(crate) fn new(kind: Kind, name: &str, bytes: usize) -> Self {
        Self { kind, name: name.to_owned(), is_large: bytes > SMALL_BYTES }
    }
}

/// The right to run one turn or activity: a worker has room for it, and all limits allow it.
pub(crate) struct Ticket {
    pub(crate) class: Class,
    pub(crate) reservation: Reservation,
    pub(crate) memory: Option<Memory>,
    _permits: Option<Permits>,
}

impl Ticket {
    /// For a replay that [checks](crate::check) code. It does no work of the app, so only the room of the workers limits it.
    pub(crate) fn for_replay(class: Class, reservation: Reservation) -> Self {
        Self { class, reservation, memory: None, _permits: None }
    }
}

/// The queues of one app in one process.
pub(crate) struct Admission {
    queues: Mutex<BTreeMap<Class, Queue>>,
    /// By kind, held by the queue that gets the next free capacity of the workers. Queues take it in turn.
    next_in_line: [tokio::sync::Mutex<()>; 2],
    /// Notified when a queue may no longer be outranked.
    ranks_changed: Notify,
    memory: Budget,
}

#[derive(Default)]
struct Queue {
    /// Instances, with the size of their work.
    waiting: FairQueue<(Arc<str>, usize)>,
    /// The one for which a ticket is being acquired.
    head: Option<Position>,
    /// Whether it waits for room at the workers, and not for a limit of its own.
    is_contending: bool,
    /// The same instances, and whether each has been asked to offer the work that it has queued.
    ids: HashMap<Arc<str>, bool>,
}

impl Default for Admission {
    fn default() -> Self {
        let memory = Budget::new(LARGE_BYTES_MAX);
        Self {
            queues: Mutex::default(),
            next_in_line: Default::default(),
            ranks_changed: Notify::new(),
            memory,
        }
    }
}

impl Hub {
    /// A ticket, if there is one without waiting. It passes instances that are queued only if `is_served`: an instance
    /// whose turn in the queue has come may use all capacity that is free.
    pub(crate) fn try_ticket(
        &self,
        class: &Class,
        bytes: usize,
        is_served: bool,
    ) -> Option<Ticket> {
        let Admission { queues, next_in_line, memory, .. } = &self.admission;
        let others_wait = || {
            next_in_line[class.kind as usize].try_lock().is_err()
                || locked(queues).contains_key(class)
        };
        if !is_served && others_wait() || !self.limits().global(class.kind, &class.name).is_empty()
        {
            return None;
        }
        let memory = if class.is_large { Some(memory.try_take(bytes)?) } else { None };
        let reservation = self.workers.try_reserve(class)?;
        Some(Ticket { class: class.clone(), reservation, memory, _permits: None })
    }

    /// Queues the instance, unless it is queued already. Its runner is sent a ticket when its turn has come. Unless it
    /// `was_asked` to offer this work, it may be later.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        class: Class,
        lane: Lane,
        (instance, bytes): (&str, usize),
        was_asked: bool,
    ) {
        let mut queues = locked(&self.admission.queues);
        let queue = queues.entry(class).or_insert_with_key(|class| {
            let hub = Arc::clone(self);
            let class = class.clone();
            let serving = async move { hub.until_stopped(Box::pin(hub.serve_queue(&class))).await };
            drop(self.world().spawn("workflow queue", Box::pin(serving)));
            Queue::default()
        });
        let instance: Arc<str> = instance.into();
        if queue.ids.insert(Arc::clone(&instance), was_asked).is_none() {
            if queue.waiting.highest_priority().is_some_and(|highest| highest < lane.priority) {
                self.admission.ranks_changed.notify_waiters();
            }
            queue.waiting.push(lane, (instance, bytes));
        }
    }

    /// Hands out tickets until the queue is empty.
    async fn serve_queue(self: &Arc<Self>, class: &Class) {
        let Some(mut next) = self.admission.advance(class, false) else { return };
        loop {
            let (instance, bytes) = next;
            // The next owner of the slot queues the instance again.
            let is_ours = self.slot(slot_of(&instance)).is_some() || self.is_offered(&instance);
            let ticket = tokio::select! {
                biased;
                ticket = self.ticket(class, bytes), if is_ours => ticket,
                () = self.offer_while_full(class), if is_ours && class.kind == Kind::Activity => None,
                else => None,
            };
            let has_failed = is_ours && ticket.is_none();
            if has_failed {
                self.world().sleep(RETRY_DELAY).await;
            }
            let following = self.admission.advance(class, !has_failed);
            if let Some(ticket) = ticket {
                self.signal(&instance, Signal::Ticket(ticket));
            }
            let Some(following) = following else { return };
            next = following;
        }
    }

    /// Has the first instances of the queue offer their activities whenever the workers have no room. It never ends.
    async fn offer_while_full(self: &Arc<Self>, class: &Class) {
        loop {
            self.world().sleep(self.ownership.lease / 8).await;
            let is_full = self.workers.try_reserve(class).is_none();
            if !is_full || !self.members(&self.app).await.is_ok_and(|all| all.len() > 1) {
                continue;
            }
            let (taken, asked) = self.admission.next_to_offer(class, |id| self.is_offered(id));
            for instance in taken {
                // It queues again if it has more activities.
                self.wake_in_turn(&instance, false).await;
            }
            asked.iter().for_each(|instance| self.signal(instance, Signal::Offer(class.clone())));
        }
    }

    /// Waits for a ticket. `None` if a permit could not be acquired, or has become void.
    async fn ticket(self: &Arc<Self>, class: &Class, bytes: usize) -> Option<Ticket> {
        let limits = self.limits();
        let kind = class.kind;
        let global = limits.global(kind, &class.name);
        let mut permits = None;
        if !global.is_empty() {
            // A process whose workers are busy leaves the permits to the others.
            drop(self.reserve(class).await);
            permits = Some(self.permits(kind, &global).await?);
        }
        let memory = if class.is_large { self.admission.memory.take(bytes).await } else { None };
        let is_workerless = || (permits.is_some() && self.workers.count() == 0).then_some(());
        let reservation = tokio::select! {
            biased;
            reservation = self.reserve(class) => reservation,
            // The workers have left meanwhile, and those of other processes need the permits.
            () = self.workers.when(is_workerless) => return None,
        };
        let is_valid = permits.as_ref().is_none_or(|held| held.session.is_alive());
        is_valid.then(|| Ticket { class: class.clone(), reservation, memory, _permits: permits })
    }

    /// Waits for room at the workers. It leaves the room to queues with a higher priority.
    async fn reserve(&self, class: &Class) -> Reservation {
        let admission = &self.admission;
        let _contender = Contender::new(admission, class);
        loop {
            // Created before the check, so that no change in between is missed.
            let ranks_changed = admission.ranks_changed.notified();
            if admission.is_outranked(class) {
                ranks_changed.await;
                continue;
            }
            let _first = admission.next_in_line[class.kind as usize].lock().await;
            let room_or_rival = || match admission.is_outranked(class) {
                true => Some(None),
                false => self.workers.try_reserve(class).map(Some),
            };
            if let Some(reservation) = self.workers.when(room_or_rival).await {
                return reservation;
            }
        }
    }
}

/// Marks a queue as waiting for room at the workers, until it is dropped.
struct Contender<'a>(&'a Admission, &'a Class);

impl<'a> Contender<'a> {
    fn new(admission: &'a Admission, class: &'a Class) -> Self {
        admission.set_contending(class, true);
        Self(admission, class)
    }
}

impl Drop for Contender<'_> {
    fn drop(&mut self) {
        self.0.set_contending(self.1, false);
        self.0.ranks_changed.notify_waiters();
    }
}

impl Admission {
    fn set_contending(&self, class: &Class, is_contending: bool) {
        if let Some(queue) = locked(&self.queues).get_mut(class) {
            queue.is_contending = is_contending;
        }
    }

    /// Whether work with a higher priority than any of `class` waits for the same room.
    fn is_outranked(&self, class: &Class) -> bool {
        let queues = locked(&self.queues);
        let own = queues.get(class).and_then(|queue| queue.waiting.highest_priority());
        queues.iter().any(|(other, queue)| {
            other.kind == class.kind
                && queue.is_contending
                && queue.waiting.highest_priority() > own
        })
    }

    /// Removes the instances whose offers have been taken, except for the head, which waits for a ticket. Returns those,
    /// and the instances that are to make offers now.
    fn next_to_offer(
        &self,
        class: &Class,
        has_offers: impl Fn(&str) -> bool,
    ) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
        let mut queues = locked(&self.queues);
        let mut taken = Vec::new();
        let mut asked = Vec::new();
        let Some(Queue { waiting, ids, head, .. }) = queues.get_mut(class) else {
            return (taken, asked);
        };
        let mut removed = Vec::new();
        for (at, (position, (id, _))) in waiting.iter().enumerate() {
            if at - removed.len() >= OFFERING_MAX {
                break;
            }
            if ids.insert(Arc::clone(id), true) != Some(true) {
                asked.push(Arc::clone(id));
            } else if Some(position) != *head && !has_offers(id) {
                ids.remove(id);
                removed.push(position);
            }
        }
        taken.extend(removed.into_iter().filter_map(|position| Some(waiting.remove(position)?.0)));
        (taken, asked)
    }

    /// The head of the queue, after its previous head if that `is_served`. An empty queue is removed.
    fn advance(&self, class: &Class, is_served: bool) -> Option<(Arc<str>, usize)> {
        let mut queues = locked(&self.queues);
        let queue = queues.get_mut(class)?;
        if is_served
            && let Some((served, _)) = queue.head.and_then(|head| queue.waiting.remove(head))
        {
            queue.ids.remove(&served);
        }
        let first = queue.waiting.iter().next().map(|(position, work)| (position, work.clone()));
        let (position, head) = first.unzip();
        queue.head = position;
        if head.is_none() {
            queues.remove(class);
        }
        head
    }
}

//! Admission of turns and activities: the [`Ticket`] that lets one start, and the queues of instances that wait for one.
//!
//! A queue holds ids, so a queued instance has no runner and nothing of it is in memory. Each name has queues of its
//! own, and large work is queued apart from small, so that what waits for one limit delays nothing else.
//!
//! Within a queue, higher [priorities](crate::flow) are first and keys take turns. Queues take turns too, unless one has a higher priority.

use super::{
    budget::Budget,
    class::Class,
    fair_queue::{FairQueue, Position},
    limits::Limits,
    permits::PermitSource,
    pool::{Reservation, Ticket, Workers},
};
use crate::record::Lane;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};
use tokio::sync::Notify;

/// The total size of large turns in flight and of large activities on their way to a worker. Each exists in several
/// copies meanwhile.
const LARGE_BYTES_MAX: usize = 32 << 20;

/// How many instances of a queue offer their activities at a time.
const OFFERING_MAX: usize = 256;

/// The queues of one app in one process.
pub(crate) struct Admission {
    workers: Arc<Workers>,
    limits: Mutex<Arc<Limits>>,
    pub(crate) permits: Arc<PermitSource>,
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

impl Admission {
    pub(crate) fn new(workers: Arc<Workers>, permits: PermitSource) -> Self {
        Self {
            workers,
            limits: Mutex::default(),
            permits: Arc::new(permits),
            queues: Mutex::default(),
            next_in_line: Default::default(),
            ranks_changed: Notify::new(),
            memory: Budget::new(LARGE_BYTES_MAX),
        }
    }

    pub(crate) fn limits(&self) -> Arc<Limits> {
        Arc::clone(&self.limits.lock())
    }

    pub(crate) fn set_limits(&self, limits: Limits) {
        self.workers.set_limits([limits.turns.per_process, limits.activities.per_process]);
        *self.limits.lock() = Arc::new(limits);
    }

    /// A ticket, if there is one without waiting. It passes instances that are queued only if `is_served`: an instance
    /// whose turn in the queue has come may use all capacity that is free.
    pub(crate) fn try_ticket(
        &self,
        class: &Class,
        bytes: usize,
        is_served: bool,
    ) -> Option<Ticket> {
        let Self { queues, next_in_line, memory, .. } = self;
        let others_wait = || {
            next_in_line[class.kind as usize].try_lock().is_err()
                || queues.lock().contains_key(class)
        };
        if !is_served && others_wait() || !self.limits().global(class.kind, &class.name).is_empty()
        {
            return None;
        }
        let memory = if class.is_large { Some(memory.try_take(bytes)?) } else { None };
        let reservation = self.workers.try_reserve(class)?;
        Some(Ticket { class: class.clone(), reservation, memory, _permits: None })
    }

    /// Queues the instance, unless it is queued already. Unless it `was_asked` to offer this work, it may be later.
    ///
    /// `start_serving` is called for a new queue. It must have a task [advance](Self::advance) the queue until it is empty.
    pub(crate) fn enqueue(
        &self,
        class: Class,
        lane: Lane,
        (instance, bytes): (&str, usize),
        was_asked: bool,
        start_serving: impl FnOnce(&Class),
    ) {
        let mut queues = self.queues.lock();
        let queue = queues.entry(class).or_insert_with_key(|class| {
            start_serving(class);
            Queue::default()
        });
        let instance: Arc<str> = instance.into();
        if queue.ids.insert(Arc::clone(&instance), was_asked).is_none() {
            if queue.waiting.highest_priority().is_some_and(|highest| highest < lane.priority) {
                self.ranks_changed.notify_waiters();
            }
            queue.waiting.push(lane, (instance, bytes));
        }
    }

    /// Waits for a ticket. `None` if a permit could not be acquired, or has become void.
    pub(crate) async fn ticket(&self, class: &Class, bytes: usize) -> Option<Ticket> {
        let limits = self.limits();
        let kind = class.kind;
        let global = limits.global(kind, &class.name);
        let mut permits = None;
        if !global.is_empty() {
            // A process whose workers are busy leaves the permits to the others.
            drop(self.reserve(class).await);
            permits = Some(self.permits.permits(kind, &global).await?);
        }

        let memory = if class.is_large { self.memory.take(bytes).await } else { None };
        let is_workerless = || permits.is_some() && self.workers.count() == 0;
        let reservation = tokio::select! {
            biased;
            reservation = self.reserve(class) => reservation,
            // The workers have left meanwhile, and those of other processes need the permits.
            () = self.workers.until(is_workerless) => return None,
        };
        let is_valid = permits.as_ref().is_none_or(|held| held.session.is_alive());
        is_valid.then(|| Ticket { class: class.clone(), reservation, memory, _permits: permits })
    }

    /// Waits for room at the workers. It leaves the room to queues with a higher priority.
    async fn reserve(&self, class: &Class) -> Reservation {
        let _contender = Contender::new(self, class);
        loop {
            // Created before the check, so that no change in between is missed.
            let ranks_changed = self.ranks_changed.notified();
            if self.is_outranked(class) {
                ranks_changed.await;
                continue;
            }

            let _first = self.next_in_line[class.kind as usize].lock().await;
            let room_or_rival = || match self.is_outranked(class) {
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
        if let Some(queue) = self.queues.lock().get_mut(class) {
            queue.is_contending = is_contending;
        }
    }

    /// Whether work with a higher priority than any of `class` waits for the same room.
    fn is_outranked(&self, class: &Class) -> bool {
        let queues = self.queues.lock();
        let priority = queues.get(class).and_then(|queue| queue.waiting.highest_priority());
        queues.iter().any(|(other, queue)| {
            other.kind == class.kind
                && queue.is_contending
                && queue.waiting.highest_priority() > priority
        })
    }

    /// Removes the instances whose offers have been taken, except for the head, which waits for a ticket. Returns those,
    /// and the instances that are to make offers now.
    pub(crate) fn next_to_offer(
        &self,
        class: &Class,
        has_offers: impl Fn(&str) -> bool,
    ) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
        let mut queues = self.queues.lock();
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
    pub(crate) fn advance(&self, class: &Class, is_served: bool) -> Option<(Arc<str>, usize)> {
        let mut queues = self.queues.lock();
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

//! The actors of one type in this process. An actor has an entry while the app may have it in memory, while it has timers, and while
//! it is [visited](Visit).

use crate::{
    ports::{Activation, Report},
    shared::Shared,
    tables::{SLOTS, slot_of},
    tenure::Tenure,
};
use outrigger_kernel::{Mono, World};
use outrigger_work::Slots;
use parking_lot::{Mutex, MutexGuard};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::OwnedMutexGuard;
use tokio_util::sync::DropGuard;

/// A type that this process has hosted.
pub(crate) struct ActorType {
    pub(crate) shared: Arc<Shared>,
    pub(crate) name: String,
    pub(crate) stored: String,
    pub(crate) slots: Slots,
    partitions: Vec<Mutex<Partition>>,
}

/// The actors of one slot.
#[derive(Default)]
pub(crate) struct Partition {
    /// The latest ownership of the slot, which may be closed.
    pub(crate) tenure: Option<Arc<Tenure>>,
    pub(crate) actors: BTreeMap<Arc<str>, Actor>,
}

#[derive(Default)]
pub(crate) struct Actor {
    /// Whether the app may have it in memory. Its activation is stored then.
    pub(crate) is_known: bool,
    /// The ownership under which it was activated and writes.
    pub(crate) tenure: Option<Arc<Tenure>>,
    /// Whether what the app has cached may differ from the store.
    pub(crate) is_stale: bool,
    /// [`Shared::app_generation`] when the app last showed that it has the actor; 0 if it has not.
    pub(crate) confirmed: u32,
    pub(crate) fencing: Fencing,
    /// Tells its activations apart.
    pub(crate) activations: u8,
    pub(crate) used_at: Mono,
    pub(crate) busy: Option<Box<Busy>>,
    pub(crate) rare: Option<Box<Rare>>,
}

/// Whether an activation has written the actor's fence; see `api/fence.rs`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Fencing {
    #[default]
    Due,
    Done,
    /// It has read state without that.
    Failed,
}

impl Actor {
    /// Lets it read and write under `tenure`.
    pub(crate) fn begin_activation(&mut self, tenure: &Arc<Tenure>) {
        self.tenure = Some(Arc::clone(tenure));
        self.fencing = Fencing::Due;
        self.activations = self.activations.wrapping_add(1);
    }
}

/// What few actors have.
#[derive(Default)]
pub(crate) struct Rare {
    /// When a turn may have ended while its handler went on.
    pub(crate) cut_off_at: Option<Mono>,
    /// Each with a number that tells it from earlier ones of its name. It runs until its guard is dropped.
    pub(crate) timers: BTreeMap<String, (u64, DropGuard)>,
}

/// What an actor has only while it is visited.
#[derive(Default)]
pub(crate) struct Busy {
    pub(crate) visitors: u32,
    /// How many of them wait for a turn.
    pub(crate) waiting: u32,
    pub(crate) turn: Option<OpenTurn>,
    pub(crate) turn_lock: Arc<tokio::sync::Mutex<()>>,
    /// Held by a write for as long as it may take effect.
    pub(crate) write_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Actor {
    pub(crate) fn busy(&mut self) -> &mut Busy {
        self.busy.get_or_insert_default()
    }

    pub(crate) fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    pub(crate) fn timer_count(&self) -> u32 {
        self.rare.as_ref().map_or(0, |rare| rare.timers.len() as u32)
    }

    pub(crate) fn turn(&self) -> Option<&OpenTurn> {
        self.busy.as_ref()?.turn.as_ref()
    }

    pub(crate) fn is_of(&self, tenure: &Arc<Tenure>) -> bool {
        self.tenure.as_ref().is_some_and(|current| Arc::ptr_eq(current, tenure))
    }
}

/// Keeps the entry of an actor.
pub(crate) struct Visit {
    pub(crate) actor_type: Arc<ActorType>,
    pub(crate) slot: u32,
    pub(crate) id: Arc<str>,
}

impl Visit {
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut Actor) -> T) -> T {
        let actors = &mut self.actor_type.partition(self.slot).actors;
        // `entry` would take a share in the id, although the entry is there for all but the first call.
        match actors.get_mut(&*self.id) {
            Some(actor) => change(actor),
            None => change(actors.entry(Arc::clone(&self.id)).or_default()),
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let mut partition = self.actor_type.partition(self.slot);
        let Some(actor) = partition.actors.get_mut(&self.id) else { return };
        actor.busy().visitors -= 1;
        if actor.busy.take_if(|busy| busy.visitors == 0).is_some()
            && !actor.is_known
            && actor.timer_count() == 0
        {
            partition.actors.remove(&self.id);
        }
    }
}

impl ActorType {
    pub(crate) fn new(shared: &Arc<Shared>, name: &str) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::clone(shared),
            name: name.to_owned(),
            stored: shared.stored(name),
            slots: shared.slots(name),
            partitions: (0..SLOTS).map(|_| Mutex::default()).collect(),
        })
    }

    pub(crate) fn world(&self) -> &dyn World {
        self.shared.world()
    }

    pub(crate) fn partition(&self, slot: u32) -> MutexGuard<'_, Partition> {
        self.partitions[slot as usize].lock()
    }

    /// The ownership of a slot, while it starts turns.
    pub(crate) fn tenure(&self, slot: u32) -> Option<Arc<Tenure>> {
        self.partition(slot).tenure.clone().filter(|tenure| !tenure.closed.is_cancelled())
    }

    pub(crate) fn visit(self: &Arc<Self>, id: &str) -> Visit {
        let visit = Visit { actor_type: Arc::clone(self), slot: slot_of(id), id: id.into() };
        visit.with(|actor| actor.busy().visitors += 1);
        visit
    }

    /// What `select` makes of the actors of a slot.
    pub(crate) fn select<T>(
        &self,
        slot: u32,
        mut select: impl FnMut(&Arc<str>, &Actor) -> Option<T>,
    ) -> Vec<T> {
        self.partition(slot).actors.iter().filter_map(|(id, actor)| select(id, actor)).collect()
    }

    /// Counts the active actors, and describes up to `limit` of them: those with the longest turns first.
    pub(crate) fn report(&self, limit: usize) -> Report {
        let mut report = Report::default();
        let mut idle = Vec::new();
        let now = self.world().mono();
        for partition in &self.partitions {
            for (id, actor) in &partition.lock().actors {
                let waiting = actor.busy.as_ref().map_or(0, |busy| busy.waiting);
                let timers = actor.timer_count();
                report.waiting += waiting;
                report.timers += timers;
                report.active += u32::from(actor.tenure.is_some());

                let described = |turn: &str, since| Activation {
                    id: (**id).to_owned(),
                    turn: turn.to_owned(),
                    for_ms: now.since(since).as_millis() as u64,
                    waiting,
                    timers,
                };
                match actor.turn() {
                    Some(turn) if limit > 0 => {
                        report.actors.push(described(&turn.what, turn.since))
                    }
                    None if actor.tenure.is_some() && idle.len() < limit => {
                        idle.push(described("", actor.used_at))
                    }
                    _ => {}
                }
            }
        }

        report.actors.sort_by_key(|actor| std::cmp::Reverse(actor.for_ms));
        report.actors.extend(idle);
        report.actors.truncate(limit);
        report
    }
}

/// The turn that an actor has.
pub(crate) struct OpenTurn {
    /// What it runs, in words.
    pub(crate) what: String,
    pub(crate) since: Mono,
    pub(crate) chain: String,
    pub(crate) tenure: Arc<Tenure>,
    /// Whether it began after its tenure had closed.
    pub(crate) is_late: bool,
    /// How many `Turn`s share it.
    pub(crate) depth: u32,
    pub(crate) _lock: OwnedMutexGuard<()>,
}

//! The replicated state machine: the map as of the last applied entry, and the sequencer.
//!
//! On a follower the sequencer follows the applied plans. On the leader it is ahead by the batch in flight, and is rewound when
//! that batch is lost.

use crate::{
    Blocking,
    log::Log,
    messages::{Proposal, SnapshotHead, Verdict},
    planted::{self, Bug},
    records::{Applied, Batch, Entry, Payload, encode},
};
use bytes::Bytes;
use outrigger_kernel::{Mono, Wall, World};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, ReadError, Transaction, Value,
    clock::{SteadyClock, TrackedClock},
    replica::{CommitIds, ReplicaMap, ReplicaView},
    sequencer::{self, Latest, Plan, Sequencer},
    watch::Registry,
};
use parking_lot::Mutex;
use std::{
    io, mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::watch;

/// Maximum number of expiry steps in one batch.
const STEPS_MAX: usize = 64;
/// Maximum number of expiries in memory; later ones are loaded as their time approaches.
const EXPIRIES_MAX: usize = if cfg!(test) { 20_000 } else { 200_000 };

pub(crate) struct Machine {
    state: Mutex<MachineState>,
    /// The state that readers see. It changes only under the lock of `state`.
    pub(crate) view: watch::Sender<Arc<dyn ReplicaView>>,
    pub(crate) registry: Registry,
    /// The last revision that is in the view and has woken its watches.
    notified: watch::Sender<u64>,
    pub(crate) map: Arc<dyn ReplicaMap>,
    /// Held for a checkpoint, a compaction, a lookup of expiries and the installation of a snapshot.
    pub(crate) disk_work: tokio::sync::Mutex<()>,
    /// On the leader: whether so many other voters have a full disk that the rest is no majority.
    pub(crate) are_others_full: AtomicBool,
    pub(crate) log: Log,
    pub(crate) blocking: Blocking,
    /// The time that the nodes agree on; see `clock.rs`.
    pub(crate) time: TrackedClock,
    /// Whether the options have named a clock, which is then trusted instead.
    has_custom_clock: bool,
    clock: SteadyClock,
    pub(crate) world: Arc<dyn World>,
}

struct MachineState {
    sequencer: Sequencer,
    applied: Applied,
    /// The plans of the batch in flight, and the term in which they were decided.
    in_flight: Vec<Plan>,
    term: u64,
}

impl Machine {
    pub(crate) fn new(
        map: Arc<dyn ReplicaMap>,
        log: Log,
        head: SnapshotHead,
        blocking: Blocking,
        world: Arc<dyn World>,
        custom_clock: Option<Arc<dyn World>>,
    ) -> Self {
        let has_custom_clock = custom_clock.is_some();
        let world = custom_clock.unwrap_or(world);
        Self {
            time: TrackedClock::default(),
            has_custom_clock,
            clock: SteadyClock::from(head.last.time),
            state: Mutex::new(MachineState::new(head, world.mono())),
            view: watch::Sender::new(map.view()),
            registry: Registry::default(),
            notified: watch::Sender::new(map.view().revision()),
            disk_work: tokio::sync::Mutex::default(),
            are_others_full: AtomicBool::new(false),
            map,
            log,
            blocking,
            world,
        }
    }

    pub(crate) fn view(&self) -> Arc<dyn ReplicaView> {
        self.view.borrow().clone()
    }

    pub(crate) fn last(&self) -> Committed {
        self.view.borrow().last()
    }

    pub(crate) fn applied(&self) -> Applied {
        self.state.lock().applied.clone()
    }

    pub(crate) fn known_time(&self) -> Option<Wall> {
        let time = if self.has_custom_clock {
            self.world.wall()
        } else {
            self.time.now(self.world.uptime())?
        };
        Some(self.clock.follow(time, &*self.world))
    }

    /// The cluster's time. While that is unknown, it stands still.
    pub(crate) fn now(&self) -> Wall {
        self.known_time().unwrap_or_else(|| self.last().time)
    }

    /// Waits until `revision` is applied, so that a watch made afterwards is not woken by it.
    pub(crate) async fn reach(&self, revision: u64) {
        drop(self.notified.subscribe().wait_for(|last| *last >= revision).await);
    }

    /// Whether the view may show a key that has expired by `now`.
    pub(crate) fn is_due(&self, now: Wall) -> bool {
        let state = self.state.lock();
        // Steps of expiry come first in a batch, and are the only plans without an id.
        let expires = state.in_flight.first().is_some_and(|plan| plan.id.is_none());
        (expires && self.last().time < now)
            || state.sequencer.next_due().is_some_and(|due| due <= now)
    }

    /// Prepares the sequencer for leading. Every entry in the log must be applied.
    pub(crate) fn lead(&self) -> io::Result<()> {
        self.state.lock().rewind(&*self.map.view())
    }

    /// Sequences commits. The verdicts hold once the batch is committed in `term` or, if there is no batch, once
    /// leadership is confirmed.
    pub(crate) fn decide(
        &self,
        term: u64,
        proposals: Vec<Proposal>,
    ) -> io::Result<(Option<Batch>, Vec<Verdict>)> {
        let mut state = self.state.lock();
        let now = self.now();
        let mono = self.world.mono();
        let view = self.view();
        let mut draft = Draft { view: &*view, plans: Vec::new() };
        while draft.plans.len() < STEPS_MAX
            && let Some(step) =
                state.sequencer.advance(now, mono, &*view).map_err(io::Error::other)?
        {
            draft.plans.push(step);
        }

        let decide = |Proposal { transaction, after }| {
            if transaction.id.is_some_and(|id| state.sequencer.answered(&id).is_none()) {
                if after < view.revision() && !state.sequencer.remembers_after(after) {
                    return Verdict::Forgotten;
                }
                if let Some(reason) = self.lacks_room(&transaction, mono) {
                    return Verdict::Refused { error: CommitError::Full(reason) };
                }
            }
            match state.sequencer.sequence(mono, transaction, &draft) {
                Ok(plan) => {
                    let committed = plan.committed;
                    if !plan.is_empty() {
                        draft.plans.push(plan);
                    }
                    Verdict::Accepted { committed }
                }
                Err(error) => Verdict::Refused { error },
            }
        };

        let verdicts = proposals.into_iter().map(decide).collect();
        let batch = (!draft.plans.is_empty()).then(|| Batch {
            after: view.revision(),
            plans: encode(&draft.plans).into_boxed_slice().into(),
        });
        state.in_flight = draft.plans;
        state.term = term;
        Ok((batch, verdicts))
    }

    /// Why the disks have no room for `transaction`, if so. Deletes are always accepted.
    fn lacks_room(&self, transaction: &Transaction, mono: Mono) -> Option<String> {
        if transaction.frees_space() {
            return None;
        }
        if self.are_others_full.load(Ordering::Relaxed) && !transaction.makes_room {
            return Some(
                "the disks of too many nodes are full; `outrigger cluster status` names them"
                    .to_owned(),
            );
        }
        self.map.lacks_room(sequencer::size(transaction).ok()?, transaction.makes_room, mono)
    }

    /// Applies a committed entry.
    pub(crate) fn apply(&self, Entry { id, payload }: Entry) -> io::Result<()> {
        let mut state = self.state.lock();
        let mut plans = Vec::new();
        match payload {
            Payload::Blank => {}
            Payload::Members { members } => {
                state.applied.members_id = Some(id);
                state.applied.members = members;
            }
            Payload::Batch { batch } => {
                plans = state.plans_of(&batch, id.term, &*self.view(), self.world.mono())?;
                self.map.apply(&plans);
                self.publish(&state);
                state.sequencer.correct_expiries(&*self.view()).map_err(io::Error::other)?;
            }
        }

        state.applied.id = Some(id);
        drop(state);
        self.registry
            .notify(plans.iter().flat_map(Plan::changed), plans.iter().flat_map(Plan::cleared));
        self.notified.send_replace(self.last().revision);
        Ok(())
    }

    fn publish(&self, _locked: &MachineState) {
        let view = self.map.view();
        self.clock.raise(view.last().time);
        self.view.send_replace(view);
    }

    /// Switches readers to the files of the last checkpoint or compaction, so that older files can be deleted.
    pub(crate) fn refresh(&self) {
        self.publish(&self.state.lock());
    }

    /// Calls `then` with the applied state, and blocks applying meanwhile.
    pub(crate) fn with_head<T>(&self, then: impl FnOnce(SnapshotHead) -> T) -> T {
        let state = self.state.lock();
        let last = self.last();
        let ids: CommitIds = state
            .sequencer
            .ids()
            .take_while(|(_, committed)| committed.revision <= last.revision)
            .collect();
        then(SnapshotHead { applied: state.applied.clone(), last, ids })
    }

    /// Restarts from a snapshot that was installed in the map. Anything may have changed, so all watches are woken.
    pub(crate) fn restart(&self, head: SnapshotHead) {
        let mut state = self.state.lock();
        let revision = head.last.revision;
        *state = MachineState::new(head, self.world.mono());
        self.publish(&state);
        drop(state);
        self.registry.notify([], [(revision, &KeyRange::all())]);
        self.notified.send_replace(revision);
    }

    /// Reads the next expiries from the map, if few are left in memory.
    pub(crate) async fn look_up_expiries(&self) -> io::Result<()> {
        let (from, view) = {
            let MachineState { sequencer, in_flight, .. } = &mut *self.state.lock();
            let is_reached = sequencer.horizon().is_some_and(|at| at.0 <= sequencer.time().0 + 1);
            if sequencer.expiries() >= EXPIRIES_MAX / 2 && !is_reached {
                return Ok(());
            }
            let Some(from) = sequencer.fill() else { return Ok(()) };
            for change in in_flight.iter().flat_map(|plan| &plan.changes) {
                if let Some(at) = change.value.as_ref().and_then(|value| value.expires_at) {
                    sequencer.restore_expiry(&change.key, at);
                }
            }
            (from, self.view())
        };

        let (expiries, horizon) =
            self.blocking.run(move || view.expiries(from).map_err(io::Error::other)).await?;
        let sequencer = &mut self.state.lock().sequencer;
        expiries.iter().for_each(|(at, key)| sequencer.restore_expiry(key, *at));
        sequencer.end_filling(horizon);
        Ok(())
    }
}

impl MachineState {
    fn new(SnapshotHead { applied, last, ids }: SnapshotHead, mono: Mono) -> Self {
        let mut sequencer = Sequencer::new(last.revision, last.time);
        ids.into_iter().for_each(|(id, committed)| sequencer.remember(id, committed, mono));
        // No expiry is known before the first lookup.
        sequencer.end_filling(Some((Wall::default(), Bytes::new())));
        Self { sequencer, applied, in_flight: Vec::new(), term: 0 }
    }

    fn rewind(&mut self, view: &dyn ReplicaView) -> io::Result<()> {
        let lost = mem::take(&mut self.in_flight);
        if planted::is(Bug::KeepLostBatch) && !lost.is_empty() {
            return Ok(());
        }
        self.sequencer.rewind(&lost, view.last(), view).map_err(io::Error::other)
    }

    /// The plans of a committed batch, with the sequencer brought up to them.
    fn plans_of(
        &mut self,
        batch: &Batch,
        term: u64,
        view: &dyn ReplicaView,
        mono: Mono,
    ) -> io::Result<Vec<Plan>> {
        if batch.after != view.revision() {
            let revision = view.revision();
            return Err(io::Error::other(format!(
                "a batch of {batch} does not follow revision {revision}"
            )));
        }

        while self.sequencer.expiries() > EXPIRIES_MAX {
            self.sequencer.forget_latest_expiry();
        }
        if !self.in_flight.is_empty() {
            if self.term == term {
                return Ok(mem::take(&mut self.in_flight));
            }
            self.rewind(view)?;
        }

        let plans = batch.decode()?;
        plans.iter().for_each(|plan| self.sequencer.follow(plan, mono));
        Ok(plans)
    }
}

/// The applied state with the plans of the batch that is being decided.
struct Draft<'a> {
    view: &'a dyn Latest,
    plans: Vec<Plan>,
}

impl Latest for Draft<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Value>, ReadError> {
        for plan in self.plans.iter().rev() {
            if let Ok(at) = plan.changes.binary_search_by(|change| change.key[..].cmp(key)) {
                return Ok(plan.changes[at].value.clone());
            }
            if plan.clears.iter().any(|range| range.contains(key)) {
                return Ok(None);
            }
        }
        self.view.get(key)
    }
}

//! [`Tally`]: the outcomes of this instance in the current round.

use crate::{counts::Source, tables::Counts};
use outrigger_calls::{CallWatch, WorkKind};
use outrigger_kernel::{Mono, World};
use outrigger_server::observation::{Observation, Observer, Outcome};
use outrigger_work::Tracker;
use parking_lot::{Mutex, MutexGuard};
use std::{fmt, sync::Arc, time::Duration};

/// The first outcomes of an instance of the new version are not timed, up to this number and for this long: it is warming up.
const WARM_UP: (u64, Duration) = (100, Duration::from_secs(20));

pub(crate) struct Tally {
    world: Arc<dyn World>,
    state: Mutex<Tallied>,
}

#[derive(Debug, Default)]
struct Tallied {
    /// `None` without a running rollout.
    round: Option<u64>,
    is_new: bool,
    counts: Counts,
    /// What has begun in this rollout and not ended: where it counts, and when it began.
    open: Tracker<(Source, Mono)>,
    /// How many there have been in all rounds, and when the first was.
    all: (u64, Option<Mono>),
}

impl fmt::Debug for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(f)
    }
}

impl Tally {
    pub(crate) fn new(world: &Arc<dyn World>) -> Arc<Self> {
        Arc::new(Self { world: Arc::clone(world), state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, Tallied> {
        self.state.lock()
    }

    pub(crate) fn watch(self: &Arc<Self>, kind: WorkKind) -> Arc<dyn CallWatch> {
        Arc::new(KindWatch { tally: Arc::clone(self), kind })
    }

    /// Begins anew if the round is another. `is_new` is whether this instance has the new version.
    pub(crate) fn set_round(&self, round: Option<u64>, is_new: bool) {
        let mut state = self.state();
        if state.round != round {
            // Work that hangs goes on hanging in the next round.
            let open =
                if round.is_some() { std::mem::take(&mut state.open) } else { Tracker::default() };
            *state = Tallied { round, is_new, open, all: state.all, counts: Counts::default() };
        }
    }

    /// The round and its outcomes.
    pub(crate) fn read(&self) -> (u64, Counts) {
        let state = self.state();
        let now = self.world.mono();
        let mut counts = state.counts.clone();
        for (source, began) in state.open.select(|work| Some(*work)) {
            counts.change(source, |outcomes| outcomes.record_open(now.since(began)));
        }
        (state.round.unwrap_or(0), counts)
    }

    fn record(&self, source: Source, took: Duration, has_failed: bool) {
        let Tallied { round: Some(_), is_new, counts, all, .. } = &mut *self.state() else {
            return;
        };
        let now = self.world.mono();
        all.0 += 1;
        let is_warm =
            !*is_new || all.0 > WARM_UP.0 || now.since(*all.1.get_or_insert(now)) > WARM_UP.1;
        // A workflow mostly waits for others.
        let is_timed = is_warm && source != Source::Work(WorkKind::Workflows);
        counts.change(source, |outcomes| {
            outcomes.record(self.world.wall(), is_timed.then_some(took), has_failed)
        });
    }
}

/// Counts one kind of work.
struct KindWatch {
    tally: Arc<Tally>,
    kind: WorkKind,
}

impl CallWatch for KindWatch {
    fn begin(&self) -> Box<dyn Send + Sync> {
        Box::new(self.tally.state().open.add((Source::Work(self.kind), self.tally.world.mono())))
    }

    fn end(&self, took: Duration, has_failed: bool) {
        self.tally.record(Source::Work(self.kind), took, has_failed);
    }

    fn of_kind(&self, kind: WorkKind) -> Option<Arc<dyn CallWatch>> {
        self.tally.state().round.map(|_| self.tally.watch(kind))
    }
}

/// There are 256 hashes, so that a report stays small.
fn hashed(topic: &str) -> Source {
    Source::Event((outrigger_resilience::sticky_key(topic.as_bytes()) % 256) as u32)
}

impl Observer for Tally {
    fn observe(&self, it: &Observation<'_>) {
        // Only the old version gets later attempts, and an event that has expired takes no time.
        if it.attempts <= 1 && it.count > 0 && !it.took.is_zero() {
            self.record(hashed(it.target.1), it.took, matches!(it.outcome, Outcome::Failed(_)));
        }
    }

    fn begin_delivery(&self, topic: &str) -> Option<Box<dyn Send + Sync>> {
        let state = self.state();
        state.round.map(|_| Box::new(state.open.add((hashed(topic), self.world.mono()))) as _)
    }
}

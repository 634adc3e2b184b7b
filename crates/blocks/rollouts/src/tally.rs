//! [`Tally`]: the outcomes of this instance in the current round.

use crate::{counts::Source, tables::Counts};
use outrigger_calls::{CallWatch, WorkKind};
use outrigger_kernel::{Mono, World};
use outrigger_server::observation::{Observation, Observer, Outcome};
use outrigger_work::Tracker;
use parking_lot::Mutex;
use std::{fmt, sync::Arc, time::Duration};

/// The first outcomes of an instance of the new version are not timed, up to this number and for this long: it is warming up.
const WARM_UP_OUTCOMES: u64 = 100;
const WARM_UP_TIME: Duration = Duration::from_secs(20);

pub(crate) struct Tally {
    world: Arc<dyn World>,
    state: Mutex<RoundState>,
}

#[derive(Debug, Default)]
struct RoundState {
    /// `None` without a running rollout.
    round: Option<u64>,
    is_new: bool,
    counts: Counts,
    /// What has begun in this rollout and not ended: where it counts, and when it began.
    open: Tracker<(Source, Mono)>,
    warm_up: WarmUp,
}

/// How far an instance has come in warming up, over all rounds.
#[derive(Clone, Copy, Debug, Default)]
struct WarmUp {
    outcomes: u64,
    began: Option<Mono>,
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

    pub(crate) fn watch(self: &Arc<Self>, kind: WorkKind) -> Arc<dyn CallWatch> {
        Arc::new(KindWatch { tally: Arc::clone(self), kind })
    }

    /// Begins anew if the round is another. `is_new` is whether this instance has the new version.
    pub(crate) fn set_round(&self, round: Option<u64>, is_new: bool) {
        let mut state = self.state.lock();
        if state.round != round {
            // Work that hangs goes on hanging in the next round.
            let open =
                if round.is_some() { std::mem::take(&mut state.open) } else { Tracker::default() };
            *state = RoundState {
                round,
                is_new,
                open,
                warm_up: state.warm_up,
                counts: Counts::default(),
            };
        }
    }

    /// The round and its outcomes.
    pub(crate) fn read(&self) -> (u64, Counts) {
        let state = self.state.lock();
        let now = self.world.mono();
        let mut counts = state.counts.clone();
        for (source, began) in state.open.select(|work| Some(*work)) {
            counts.change(source, |outcomes| outcomes.record_open(now.since(began)));
        }
        (state.round.unwrap_or(0), counts)
    }

    fn record(&self, source: Source, took: Duration, has_failed: bool) {
        let RoundState { round: Some(_), is_new, counts, warm_up, .. } = &mut *self.state.lock()
        else {
            return;
        };
        let now = self.world.mono();
        warm_up.outcomes += 1;
        let is_warm = !*is_new
            || warm_up.outcomes > WARM_UP_OUTCOMES
            || now.since(*warm_up.began.get_or_insert(now)) > WARM_UP_TIME;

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
        Box::new(
            self.tally.state.lock().open.add((Source::Work(self.kind), self.tally.world.mono())),
        )
    }

    fn end(&self, took: Duration, has_failed: bool) {
        self.tally.record(Source::Work(self.kind), took, has_failed);
    }

    fn of_kind(&self, kind: WorkKind) -> Option<Arc<dyn CallWatch>> {
        self.tally.state.lock().round.map(|_| self.tally.watch(kind))
    }
}

/// There are 256 hashes, so that a report stays small.
fn hashed(topic: &str) -> Source {
    Source::Event((outrigger_resilience::sticky_key(topic.as_bytes()) % 256) as u32)
}

impl Observer for Tally {
    fn observe(&self, delivery: &Observation<'_>) {
        // Only the old version gets later attempts, and an event that has expired takes no time.
        if delivery.attempts <= 1 && delivery.count > 0 && !delivery.took.is_zero() {
            let (_, topic) = delivery.target;
            self.record(
                hashed(topic),
                delivery.took,
                matches!(delivery.outcome, Outcome::Failed(_)),
            );
        }
    }

    fn begin_delivery(&self, topic: &str) -> Option<Box<dyn Send + Sync>> {
        let state = self.state.lock();
        state.round.map(|_| Box::new(state.open.add((hashed(topic), self.world.mono()))) as _)
    }
}

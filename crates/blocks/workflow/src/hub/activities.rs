//! The activities that this process has in flight.
//!
//! An activity counts as in flight until its runner has taken its [`Report`]. So at any moment a runner knows of each
//! activity that this process has started: either it is in flight, or the runner has its result.

use crate::workers::REFUSALS_MAX;
use foldhash::fast::RandomState;
use outrigger_proto::workflows::HistoryEvent;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};

/// The maximum number of oversized activities whose refusals are counted.
const OVERSIZED_MAX: usize = 1_024;

/// The run id and number of each activity of one instance.
type OfInstance = BTreeSet<(String, i32)>;

/// The activities that this process has started.
#[derive(Default)]
pub(crate) struct Activities {
    /// By instance, those in flight.
    in_flight: Mutex<HashMap<String, OfInstance, RandomState>>,
    /// By execution id, how often a worker has closed its stream over an oversized activity.
    refusals: Mutex<HashMap<String, u32>>,
    /// Held by the activity that runs in isolation, since it has often lost its worker.
    pub(crate) isolation: tokio::sync::Mutex<()>,
}

/// The end of an activity on one worker.
pub(crate) struct Report {
    pub(crate) run: String,
    pub(crate) number: i32,
    /// `None` if the activity must be started again.
    pub(crate) result: Option<HistoryEvent>,
    /// Whether an earlier report has given this attempt up.
    pub(crate) is_late: bool,
    /// Whether no worker has begun the activity. A result then says that no worker of this process knows it.
    pub(crate) is_unknown: bool,
}

impl Activities {
    /// The numbers of the run's activities that are in flight.
    pub(crate) fn in_flight(&self, instance: &str, run: &str) -> BTreeSet<i32> {
        let in_flight = self.in_flight.lock();
        let of_instance = in_flight.get(instance).into_iter().flatten();
        of_instance.filter(|(of, _)| of == run).map(|(_, number)| *number).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.in_flight.lock().is_empty()
    }

    /// Records that an activity of `instance` is on its way to a worker.
    pub(crate) fn started(&self, instance: &str, run: String, number: i32) {
        self.in_flight.lock().entry(instance.to_owned()).or_default().insert((run, number));
    }

    /// Records that the runner of `instance` has taken `report`.
    pub(crate) fn reported(&self, instance: &str, report: &Report) {
        let mut in_flight = self.in_flight.lock();
        if !report.is_late
            && let Some(of_instance) = in_flight.get_mut(instance)
        {
            of_instance.remove(&(report.run.clone(), report.number));
            if of_instance.is_empty() {
                in_flight.remove(instance);
            }
        }
    }

    /// Counts a refusal of an oversized activity. Returns whether it is the last one.
    pub(crate) fn is_too_large(&self, execution: &str) -> bool {
        let mut refusals = self.refusals.lock();
        if refusals.len() >= OVERSIZED_MAX {
            refusals.clear();
        }
        let count = refusals.entry(execution.to_owned()).or_default();
        *count += 1;
        *count >= REFUSALS_MAX
    }
}

//! How often an app's stream has ended while it had an event, so that an event that ends it every time does not do so for ever.
//!
//! A deploy ends a stream too, with all the events that it has fetched ahead, so this never uses up their retries. The count is kept
//! here and not by the group, since a subscription ends with its last stream.

use crate::delivery::CRASHES_MAX;
use foldhash::fast::RandomState;
use outrigger_work::LoopBackoff;
use parking_lot::Mutex;
use std::{collections::HashMap, time::Duration};

/// From this many interruptions on, an event is a suspect: it is sent alone, after a pause.
const SUSPECT_FROM: u32 = 2;
/// The first pause, which doubles, and the longest.
const PAUSE: LoopBackoff = LoopBackoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Most events that are remembered. Those that another instance has handled stay until then.
const REMEMBERED_MAX: usize = 10_000;

/// The counts of one app, by delivery id.
#[derive(Debug, Default)]
pub(super) struct Interruptions(Mutex<HashMap<String, u32, RandomState>>);

/// An event that may be what ends the streams.
#[derive(Clone, Copy, Debug)]
pub(super) struct Suspect(u32);

impl Interruptions {
    /// Counts one interruption of each of the events `ids`.
    pub(super) fn add(&self, ids: impl Iterator<Item = String>) {
        let mut counts = self.0.lock();
        if counts.len() >= REMEMBERED_MAX {
            counts.clear();
        }
        ids.for_each(|id| *counts.entry(id).or_default() += 1);
    }

    pub(super) fn suspect(&self, id: &str) -> Option<Suspect> {
        self.0.lock().get(id).copied().filter(|times| *times >= SUSPECT_FROM).map(Suspect)
    }

    /// Forgets an event for which the app has given a verdict.
    pub(super) fn forget(&self, id: &str) {
        self.0.lock().remove(id);
    }
}

impl Suspect {
    /// Whether it has ended the stream as often, while it was alone, as an event may crash an app.
    pub(super) fn is_poison(self) -> bool {
        self.0 >= SUSPECT_FROM + CRASHES_MAX
    }

    pub(super) fn pause(self) -> Duration {
        PAUSE.after(self.0 - SUSPECT_FROM + 1)
    }

    pub(super) fn reason(self) -> String {
        format!("the app has ended its stream {} times while it had this event", self.0)
    }
}

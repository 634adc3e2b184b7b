//! A lock-free cache of metric handles for the hottest paths.
//!
//! A family finds a metric under a lock that every core has to touch; at tens of thousands of requests a second that
//! costs more than the recording. Here the table is replaced whole when it grows, which it does a few dozen times in the
//! life of a process, and readers only read.

use super::{
    kinds::{AtomicCounter, AtomicHistogram},
    labels::LabelValue,
};
use arc_swap::ArcSwap;
use foldhash::fast::RandomState;
use std::{collections::HashMap, fmt, hash::Hash, sync::Arc, time::Duration};

/// The maximum number of entries in a table. Further metrics are looked up in their family each time.
const ENTRIES_MAX: usize = 1_000;

/// A copy-on-write map from keys to metric handles.
pub struct Handles<K, V>(ArcSwap<HashMap<K, Arc<V>, RandomState>>);

impl<K, V> Default for Handles<K, V> {
    fn default() -> Self {
        Self(ArcSwap::default())
    }
}

impl<K: Clone + Eq + Hash, V> Handles<K, V> {
    /// Calls `act` with the value of `key`, which `make` creates if it is missing.
    pub fn with(&self, key: K, make: impl FnOnce() -> V, act: impl FnOnce(&V)) {
        let table = self.0.load();
        if let Some(value) = table.get(&key) {
            return act(value);
        }

        let is_full = table.len() >= ENTRIES_MAX;
        drop(table);
        let value = Arc::new(make());
        act(&value);
        if is_full {
            return;
        }
        self.0.rcu(|table| {
            let mut table = HashMap::clone(table);
            table.insert(key.clone(), Arc::clone(&value));
            table
        });
    }
}

impl<K, V> fmt::Debug for Handles<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Handles({})", self.0.load().len())
    }
}

/// A static string, identified by its address: the same text at two addresses has two entries that lead to one metric.
pub(crate) type StaticStrId = usize;

/// The address of a static string.
pub(crate) fn static_str_id(word: &'static str) -> StaticStrId {
    word.as_ptr().addr()
}

/// The metrics that record a served HTTP request.
#[derive(Debug)]
pub(crate) struct HttpHandles {
    pub(crate) requests: AtomicCounter,
    pub(crate) responses: AtomicCounter,
    pub(crate) latency: AtomicHistogram,
    pub(crate) request_bytes: AtomicHistogram,
    pub(crate) response_bytes: AtomicHistogram,
}

/// The metrics that record an HTTP call of the app.
#[derive(Debug)]
pub(crate) struct AppCallHandles {
    pub(crate) timed: TimedHandles,
    pub(crate) sent_bytes: AtomicHistogram,
    pub(crate) received_bytes: AtomicHistogram,
}

/// The metrics that record an operation on a component.
#[derive(Debug)]
pub(crate) struct OperationHandles {
    pub(crate) count: AtomicCounter,
    pub(crate) latency: AtomicHistogram,
    /// The component's name, whose address is part of the key: kept, so that no other name can take the address.
    pub(crate) _name: Arc<str>,
}

/// The metrics of a call to another app: the caller's, and the callee's if it runs in this process.
#[derive(Debug)]
pub(crate) struct CallHandles {
    pub(crate) counters: Vec<AtomicCounter>,
    pub(crate) latencies: Vec<AtomicHistogram>,
}

/// The most labels of an operation whose metrics are cached.
pub(crate) const TIMED_LABELS_MAX: usize = 4;

/// The metrics that record any other operation.
#[derive(Debug)]
pub struct TimedHandles {
    /// How many there were.
    pub count: AtomicCounter,
    /// How long they took.
    pub latency: AtomicHistogram,
}

impl TimedHandles {
    /// Counts an operation and records its latency.
    pub fn record(&self, took: Duration) {
        self.count.add(1);
        self.latency.observe(took);
    }
}

/// The tables of one app.
#[derive(Debug, Default)]
pub(crate) struct HandleTables {
    /// By method, path and status.
    pub(crate) http: Handles<(StaticStrId, StaticStrId, u16), HttpHandles>,
    /// By method, path and status.
    pub(crate) app_calls: Handles<(StaticStrId, StaticStrId, u16), AppCallHandles>,
    /// By the path of the method, and the status.
    pub(crate) grpc: Handles<(StaticStrId, tonic::Code), TimedHandles>,
    /// By target, method, status and the number of apps started so far, since the target may be the next.
    pub(crate) calls: Handles<(String, StaticStrId, u16, u32), CallHandles>,
    /// By component, operation and success.
    pub(crate) components: Handles<(usize, StaticStrId, bool), OperationHandles>,
    /// By the ids of the two families, and the labels.
    pub(crate) timed: Handles<([usize; 2], [Option<LabelValue>; TIMED_LABELS_MAX]), TimedHandles>,
}

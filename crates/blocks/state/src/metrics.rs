//! The metrics of state stores. The names are those that existing dashboards query.

use outrigger_server::metrics::{
    AppMetrics, AtomicCounter, AtomicHistogram, Declared, LabelNames, LabelValue, OPERATION,
    OperationFamilies, of_component,
};

const CACHE: LabelNames<1> = of_component(["component"]);
const CACHE_READS: LabelNames<2> = of_component(["component", "result"]);
const QUERIES: LabelNames<2> = of_component(["component", "access"]);

outrigger_server::families! {
    state: Counters<3> = "dapr_component_state_count", OPERATION, "Operations on state stores";
    state_latency: Histograms<3> = "dapr_component_state_latencies", OPERATION, latency_ms, "Operations on state stores, in milliseconds";
    queries: Counters<2> = "outrigger_state_queries", QUERIES, "Queries of state stores, by access: index or scan";
    cache_reads: Counters<2> = "outrigger_state_cache_reads", CACHE_READS, "Reads of a cached store, by result: hit, miss or bypass";
    cache_loads: Counters<1> = "outrigger_state_cache_loads", CACHE, "Keys that a cache has loaded or refreshed";
    cache_age: Histograms<1> = "outrigger_state_cache_age", CACHE, latency_ms, "The age of the values of cache hits, which bounds their staleness, in milliseconds";
}

pub(crate) static GAUGES: [Declared; 2] = [
    Declared {
        name: "outrigger_state_cache_pending_writes",
        kind: "gauge",
        labels: &["app_id", "component"],
        help: "Writes of a write-back cache that its store may not have yet",
    },
    Declared {
        name: "outrigger_state_index_ready",
        kind: "gauge",
        labels: &["app_id", "component", "index"],
        help: "1 if queries can use an index that a state store declares, and 0 until then",
    },
];
pub(crate) static PENDING_WRITES: &Declared = &GAUGES[0];
pub(crate) static INDEX_READY: &Declared = &GAUGES[1];

/// Counts a query of `component`.
pub(crate) fn count_query(metrics: &AppMetrics, component: &str, has_used_index: bool) {
    let families: &Families = metrics.families();
    let access = if has_used_index { "index" } else { "scan" };
    families.queries.of(metrics.labels(), [LabelValue::shared(component), access.into()]).add(1);
}

/// The series of one cache.
#[derive(Debug)]
pub(crate) struct CacheMetrics {
    pub(crate) hits: AtomicCounter,
    pub(crate) misses: AtomicCounter,
    pub(crate) bypasses: AtomicCounter,
    pub(crate) loads: AtomicCounter,
    pub(crate) age: AtomicHistogram,
}

impl CacheMetrics {
    pub(crate) fn of(metrics: &AppMetrics, component: &str) -> Self {
        let families: &Families = metrics.families();
        let app = metrics.labels();
        let name = || LabelValue::shared(component);
        let [hits, misses, bypasses] = ["hit", "miss", "bypass"]
            .map(|result| families.cache_reads.of(app, [name(), result.into()]));
        let loads = families.cache_loads.of(app, [name()]);
        let age = families.cache_age.of(app, [name()]);
        Self { hits, misses, bypasses, loads, age }
    }
}

/// The families that record the operations on a component.
pub(crate) const OPERATIONS: OperationFamilies = |metrics| {
    let families: &Families = metrics.families();
    (&families.state, &families.state_latency)
};

//! Prometheus metrics: recording them, and rendering the text format.
//!
//! One [`Metrics`] per process, one [`AppMetrics`] per app in it; the app's id is a label of every number, so that ten
//! apps in one process read like ten sidecars. There are no globals: ten nodes in one test do not see each other.
//!
//! Recording is a look-up under a read lock and one or two atomic additions; it allocates only the first time it sees a
//! combination of labels.

mod base;
mod families;
mod handles;
mod kinds;
mod labels;
mod paths;
pub mod policies;
mod reports;
mod samples;
mod spellings;
#[cfg(test)]
mod tests;

pub(crate) use base::DECLARED;
pub use families::{
    Counters, Declared, FamilySet, Gauges, Histograms, MetricFamily, OPERATION, Registrar,
    of_component, plain,
};
pub use handles::{Handles, TimedHandles};
pub use kinds::{AtomicCounter, AtomicGauge, AtomicHistogram, Bounds};
pub use labels::{AppLabels, LabelNames, LabelValue};
pub use paths::BadPathPattern;
pub use reports::{ClusterReport, EngineReport, FolderReport, NodesReport, StoreReport};
pub use samples::Sample;
pub(crate) use samples::write_samples;

use crate::{
    observation::{EdgeKind, Observation, Observer},
    outages::Outages,
    request::shown_path,
    type_map::TypeMap,
};
use arc_swap::ArcSwapOption;
use base::Families;
use handles::{HandleTables, static_str_id};
use http::{Method, StatusCode};
use outrigger_calls::{CallWatch, WatchedWork, WorkKind};
use outrigger_kernel::World;
use parking_lot::RwLock;
use paths::HttpLabels;
use prometheus_client::registry::Registry;
use reports::Source;
use spellings::{category, status_label, verb};
use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::sync::Notify;

/// All metrics of this process.
pub struct Metrics {
    registrar: RwLock<Registrar>,
    families: Families,
    /// What blocks keep for the whole process, such as their families.
    of_blocks: TypeMap,
    store: Source<StoreReport>,
    nodes: Source<NodesReport>,
    /// What is unavailable, for the gauge and for `healthz`.
    pub(crate) outages: Outages,
    next_app: AtomicU32,
    apps: RwLock<HashMap<String, AppLabels>>,
}

impl Metrics {
    /// An empty set of metrics. `latency_buckets_ms` replaces the default bounds of latencies; `version` is this build's.
    #[must_use]
    pub fn new(latency_buckets_ms: Option<&[f64]>, version: &'static str) -> Arc<Self> {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(reports::Process { version }));
        let store = Source::default();
        let nodes = Source::default();
        registry.register_collector(Box::new(store.clone()));
        registry.register_collector(Box::new(nodes.clone()));
        let outages = Outages::default();
        registry.register_collector(Box::new(outages.clone()));

        let next_app = AtomicU32::new(0);
        let apps = RwLock::default();
        let mut registrar =
            Registrar::new(registry, latency_buckets_ms.unwrap_or(families::LATENCY_MS));
        let families = Families::register(&mut registrar);
        let registrar = RwLock::new(registrar);
        let of_blocks = TypeMap::default();
        Arc::new(Self { registrar, families, of_blocks, store, nodes, outages, next_app, apps })
    }

    /// Sets the source of the store's metrics, which is called at every scrape. Only the first call has an effect.
    pub fn follow_store(&self, source: impl Fn() -> Option<StoreReport> + Send + Sync + 'static) {
        self.store.follow(Box::new(source));
    }

    /// The current figures of the data folder; `None` where there is none.
    pub(crate) fn folder(&self) -> Option<FolderReport> {
        self.store.report()?.folder
    }

    /// Sets the source of the metrics of other processes, which is called at every scrape. Only the first call has an
    /// effect.
    pub fn follow_nodes(&self, source: impl Fn() -> Option<NodesReport> + Send + Sync + 'static) {
        self.nodes.follow(Box::new(source));
    }

    /// The place of the process's one value of type `T`.
    pub fn part<T: Send + Sync + 'static>(&self) -> &OnceLock<T> {
        self.of_blocks.cell()
    }

    /// The metrics of one app.
    #[must_use]
    pub fn for_app(self: &Arc<Self>, app_id: &str, namespace: &str) -> AppMetrics {
        // Counted under the lock, so that a reader that has seen the new count also finds the app.
        let mut apps = self.apps.write();
        let app = AppLabels::new(self.next_app.fetch_add(1, Ordering::Release), app_id, namespace);
        apps.insert(app_id.to_owned(), app.clone());
        drop(apps);
        let tables = Arc::default();
        let config = Arc::default();
        AppMetrics { node: Arc::clone(self), app, tables, config, troubled: Arc::default() }
    }

    /// Records a call from another process on the side of its callee.
    pub fn relayed(&self, call: &outrigger_calls::Relayed<'_>) {
        let apps = self.apps.read();
        let Some(callee) = apps.get(call.callee) else { return };
        let method = verb(call.method);
        let status = call.status.as_u16();
        let (counters, latency) = self.received(callee, &call.caller.into(), method, status);
        counters.iter().for_each(|counter| counter.add(1));
        latency.observe(call.took);
    }

    /// The metrics of a call on the side of its callee.
    fn received(
        &self,
        callee: &AppLabels,
        caller: &Arc<str>,
        method: &'static str,
        status: u16,
    ) -> ([kinds::AtomicCounter; 3], kinds::AtomicHistogram) {
        let families = &self.families;
        let labels = || [method.into(), "invoke".into(), status.into()];
        let counters = [
            families.invoke_received.of(callee, [caller.into(), "unary".into()]),
            families.invoke_answered.of(callee, [caller.into(), status.into()]),
            families.client_completed.of(callee, labels()),
        ];
        (counters, families.client_latency.of(callee, labels()))
    }

    /// Everything in the Prometheus text format, version 0.0.4.
    #[must_use]
    pub fn text(&self) -> String {
        let mut encoded = String::with_capacity(16 * 1024);
        let registrar = self.registrar.read();
        if prometheus_client::encoding::text::encode_registry(&mut encoded, &registrar.registry)
            .is_err()
        {
            return String::new();
        }
        drop(registrar);

        // Counters are registered as "unknown" to keep their names; their type is restored here.
        let mut text = String::with_capacity(encoded.len());
        for line in encoded.lines() {
            match line.strip_suffix(" unknown") {
                Some(head) if head.starts_with("# TYPE ") => {
                    text.push_str(head);
                    text.push_str(" counter");
                }
                _ => text.push_str(line),
            }
            text.push('\n');
        }
        text
    }
}

/// Media type of [`Metrics::text`].
pub const TEXT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

/// The metrics of one app. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AppMetrics {
    node: Arc<Metrics>,
    app: AppLabels,
    tables: Arc<HandleTables>,
    config: Arc<MetricsConfig>,
    /// Notified when a callee has failed, or a breaker may have changed its phase.
    pub(crate) troubled: Arc<Notify>,
}

struct WorkWatch(Arc<dyn CallWatch>);

impl std::fmt::Debug for WorkWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WorkWatch")
    }
}

/// The metrics settings of the app's configuration.
#[derive(Debug, Default)]
struct MetricsConfig {
    http: ArcSwapOption<HttpLabels>,
    no_error_codes: AtomicBool,
    observer: OnceLock<Arc<dyn Observer>>,
    delivery_observer: OnceLock<Arc<dyn Observer>>,
    work_watch: OnceLock<WorkWatch>,
}

/// Finds the families that count the operations on one kind of component, and record their latency.
pub type OperationFamilies = fn(&AppMetrics) -> (&Counters<3>, &Histograms<3>);

/// A completed HTTP request.
pub struct Served<'a> {
    /// Its method.
    pub method: &'a Method,
    /// The template of its path.
    pub path: &'static str,
    /// The status of the response.
    pub status: StatusCode,
    /// The size of the request's body, if known.
    pub request_bytes: Option<u64>,
    /// The size of the response's body, if known.
    pub response_bytes: Option<u64>,
    /// The time until the response.
    pub took: Duration,
}

impl AppMetrics {
    /// The metrics of the whole process.
    #[must_use]
    pub fn node(&self) -> &Arc<Metrics> {
        &self.node
    }

    /// The families of a block.
    #[must_use]
    pub fn families<F: FamilySet>(&self) -> &F {
        let registrar = || self.node.registrar.write();
        self.node.of_blocks.cell().get_or_init(|| F::register(&mut registrar()))
    }

    /// The labels that name the app.
    #[must_use]
    pub fn labels(&self) -> &AppLabels {
        &self.app
    }

    /// Applies the metrics settings of a configuration.
    ///
    /// # Errors
    /// Describes the invalid settings, which are ignored.
    pub fn configure(&self, metrics: &outrigger_resources::Metrics) -> Result<(), BadPathPattern> {
        let silent = metrics.record_error_codes == Some(false);
        self.config.no_error_codes.store(silent, Ordering::Relaxed);
        self.config.http.store(HttpLabels::new(metrics)?.map(Arc::new));
        Ok(())
    }

    /// Sets the observer of the app's operations. Only the first call has an effect.
    pub fn observe_with(&self, observer: Arc<dyn Observer>) {
        self.config.observer.get_or_init(|| observer);
    }

    /// Tells that observer that the app is a gateway.
    pub fn note_gateway(&self) {
        if let Some(observer) = self.config.observer.get() {
            observer.note_gateway();
        }
    }

    /// Sets a second observer, of deliveries only. Only the first call has an effect.
    pub fn observe_deliveries_with(&self, observer: Arc<dyn Observer>) {
        self.config.delivery_observer.get_or_init(|| observer);
    }

    /// Tells that observer that the first attempt of a delivery begins. It lasts until the result is dropped.
    #[must_use]
    pub fn begin_delivery(&self, topic: &str) -> Option<Box<dyn Send + Sync>> {
        self.config.delivery_observer.get()?.begin_delivery(topic)
    }

    /// Sets the watch of the work that blocks hand to the app. Only the first call has an effect.
    pub fn watch_work_with(&self, watch: Arc<dyn CallWatch>) {
        self.config.work_watch.get_or_init(|| WorkWatch(watch));
    }

    /// Tells that watch that work begins. `None` while nothing is counted.
    #[must_use]
    pub fn begin_work(
        &self,
        kind: WorkKind,
        world: &Arc<dyn outrigger_kernel::World>,
    ) -> Option<WatchedWork> {
        WatchedWork::begin(&*self.config.work_watch.get()?.0, kind, world)
    }

    /// Reports an operation to the observer. The path of a call is replaced by the pattern of `pathMatching` that it matches.
    pub fn observe(&self, observation: &Observation<'_>) {
        if observation.kind == EdgeKind::Delivery {
            self.config
                .delivery_observer
                .get()
                .into_iter()
                .for_each(|observer| observer.observe(observation));
        }

        let Some(observer) = self.config.observer.get() else { return };
        let labels = (observation.kind == EdgeKind::Call).then(|| self.config.http.load());
        let labels = labels.as_ref().and_then(|labels| labels.as_ref());
        match labels.and_then(|labels| labels.pattern(observation.operation)) {
            Some(operation) => {
                let path = Some(observation.operation);
                observer.observe(&Observation { operation, path, ..*observation });
            }
            None => observer.observe(observation),
        }
    }

    /// Records a request. `raw_path` is its own path, and not that of its route.
    pub(crate) fn http_served(&self, served: &Served<'_>, raw_path: &str) {
        let method = verb(served.method);
        let status = served.status.as_u16();
        let make = |method: LabelValue, path: LabelValue| {
            let families = &self.node.families;
            let app = &self.app;
            let response = || [method.clone(), path.clone(), status.into()];
            handles::HttpHandles {
                requests: families.http_requests.of(app, response()),
                responses: families.http_responses.of(app, response()),
                latency: families.http_latency.of(app, response()),
                request_bytes: families.http_request_bytes.of(app, []),
                response_bytes: families.http_response_bytes.of(app, []),
            }
        };

        let record = |metrics: &handles::HttpHandles| {
            metrics.requests.add(1);
            metrics.responses.add(1);
            metrics.latency.observe(served.took);
            metrics.request_bytes.observe_bytes(served.request_bytes);
            metrics.response_bytes.observe_bytes(served.response_bytes);
        };
        if let Some(labels) = &*self.config.http.load() {
            let method = if labels.has_methods { method } else { "" };
            return record(&make(method.into(), labels.path(served.path, &shown_path(raw_path))));
        }
        let key = (static_str_id(method), static_str_id(served.path), status);
        self.tables.http.with(key, || make(method.into(), served.path.into()), record);
    }

    /// Records an HTTP call of the app.
    pub fn app_called(&self, served: &Served<'_>) {
        let families = &self.node.families;
        let app = &self.app;
        let method = verb(served.method);
        let status = served.status.as_u16();
        let labels = || [method.into(), served.path.into(), status.into()];
        let make = || handles::AppCallHandles {
            timed: TimedHandles {
                count: families.client_completed.of(app, labels()),
                latency: families.client_latency.of(app, labels()),
            },
            sent_bytes: families.client_sent_bytes.of(app, []),
            received_bytes: families.client_received_bytes.of(app, []),
        };

        let key = (static_str_id(method), static_str_id(served.path), status);
        self.tables.app_calls.with(key, make, |metrics| {
            metrics.timed.record(served.took);
            metrics.sent_bytes.observe_bytes(served.request_bytes);
            metrics.received_bytes.observe_bytes(served.response_bytes);
        });
    }

    /// Counts an operation and records its latency.
    pub fn timed<const N: usize>(
        &self,
        count: &Counters<N>,
        latency: &Histograms<N>,
        labels: [LabelValue; N],
        took: Duration,
    ) {
        let make = || TimedHandles {
            count: count.of(&self.app, labels.clone()),
            latency: latency.of(&self.app, labels.clone()),
        };
        let record = |metrics: &TimedHandles| metrics.record(took);
        if N > handles::TIMED_LABELS_MAX {
            return record(&make());
        }
        let key = ([count.id(), latency.id()], std::array::from_fn(|at| labels.get(at).cloned()));
        self.tables.timed.with(key, make, record);
    }

    /// Records a health probe of the app.
    pub fn probed(&self, healthy: bool, took: Duration) {
        let families = &self.node.families;
        let status = if healthy { 200_u16 } else { 500 };
        self.timed(&families.probes, &families.probe_latency, [status.into()], took);
    }

    pub(crate) fn grpc_served(&self, method: &'static str, code: tonic::Code, took: Duration) {
        let families = &self.node.families;
        let labels = || [method.into(), status_label(code).into()];
        let make = || TimedHandles {
            count: families.grpc_completed.of(&self.app, labels()),
            latency: families.grpc_latency.of(&self.app, labels()),
        };
        self.tables.grpc.with((static_str_id(method), code), make, |metrics| metrics.record(took));
    }

    /// Records a gRPC call of the app.
    pub fn grpc_called(&self, method: &'static str, code: tonic::Code, took: Duration) {
        let families = &self.node.families;
        let labels = [method.into(), status_label(code).into()];
        self.timed(&families.grpc_client_completed, &families.grpc_client_latency, labels, took);
    }

    /// Runs an operation on a component and records it.
    pub async fn counted<T, E>(
        &self,
        world: &dyn World,
        component: (OperationFamilies, &Arc<str>),
        operation: &'static str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let started = world.mono();
        let result = work.await;
        self.component_operation(component, operation, result.is_ok(), world.mono().since(started));
        result
    }

    /// Records an operation on a component.
    pub fn component_operation(
        &self,
        (families, name): (OperationFamilies, &Arc<str>),
        operation: &'static str,
        ok: bool,
        took: Duration,
    ) {
        let make = || {
            let (count, latency) = families(self);
            let app = &self.app;
            let labels = || [name.into(), operation.into(), ok.into()];
            let count = count.of(app, labels());
            let latency = latency.of(app, labels());
            handles::OperationHandles { count, latency, _name: Arc::clone(name) }
        };

        let key = (name.as_ptr().addr(), static_str_id(operation), ok);
        self.tables.components.with(key, make, |metrics| {
            metrics.count.add(1);
            metrics.latency.observe(took);
        });
    }

    /// Records that a component was loaded and is ready.
    pub fn component_ready(&self, component: &str) {
        self.node.families.component_loaded.of(&self.app, []).add(1);
        self.node.families.component_init.of(&self.app, [LabelValue::shared(component)]).add(1);
    }

    /// Records that a component of this type could not be initialised and is left out.
    pub(crate) fn component_failed(&self, component: &str, name: &str) {
        let labels = [LabelValue::shared(component), LabelValue::shared(name), "init".into()];
        self.node.families.component_init_failed.of(&self.app, labels).add(1);
    }

    /// Records a call to another app, on its side too when it runs in this process.
    pub(crate) fn invoked(
        &self,
        target: &str,
        method: &Method,
        status: StatusCode,
        took: Duration,
    ) {
        let method = verb(method);
        let status = status.as_u16();
        let make = || {
            let families = &self.node.families;
            let app = &self.app;
            let name = LabelValue::shared(target);
            let mut counters = vec![
                families.invoke_sent.of(app, [name.clone(), "unary".into()]),
                families
                    .invoke_answer_received
                    .of(app, [name.clone(), status.into(), "unary".into()]),
            ];

            let mut latencies = vec![families.invoke_latency.of(app, [name, status.into()])];
            let apps = self.node.apps.read();
            if let Some(callee) = apps.get(target) {
                let (more, latency) = self.node.received(callee, app.name(), method, status);
                counters.extend(more);
                latencies.push(latency);
            }
            handles::CallHandles { counters, latencies }
        };

        let apps = self.node.next_app.load(Ordering::Acquire);
        let key = (target.to_owned(), static_str_id(method), status, apps);
        self.tables.calls.with(key, make, |metrics| {
            metrics.counters.iter().for_each(|counter| counter.add(1));
            metrics.latencies.iter().for_each(|latency| latency.observe(took));
        });
    }

    /// Counts an error of the API `api`, as allow and deny lists name it.
    pub fn failed(&self, api: &'static str, code: &'static str) {
        if self.config.no_error_codes.load(Ordering::Relaxed) {
            return;
        }
        self.node.families.errors.of(&self.app, [category(api, code).into(), code.into()]).add(1);
    }
}

pub(crate) fn code_label(code: tonic::Code) -> &'static str {
    match code {
        tonic::Code::Ok => "OK",
        tonic::Code::Cancelled => "CANCELLED",
        tonic::Code::Unknown => "UNKNOWN",
        tonic::Code::InvalidArgument => "INVALID_ARGUMENT",
        tonic::Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        tonic::Code::NotFound => "NOT_FOUND",
        tonic::Code::AlreadyExists => "ALREADY_EXISTS",
        tonic::Code::PermissionDenied => "PERMISSION_DENIED",
        tonic::Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        tonic::Code::FailedPrecondition => "FAILED_PRECONDITION",
        tonic::Code::Aborted => "ABORTED",
        tonic::Code::OutOfRange => "OUT_OF_RANGE",
        tonic::Code::Unimplemented => "UNIMPLEMENTED",
        tonic::Code::Internal => "INTERNAL",
        tonic::Code::Unavailable => "UNAVAILABLE",
        tonic::Code::DataLoss => "DATA_LOSS",
        tonic::Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

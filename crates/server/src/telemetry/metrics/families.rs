//! Metric families: how they are declared and registered, and the limits on their labels.

use super::{
    kinds::{AtomicCounter, AtomicGauge, AtomicHistogram, Bounds},
    labels::{AppLabels, LabelNames, LabelSet, LabelValue},
};
use parking_lot::Mutex;
use prometheus_client::{
    encoding::EncodeMetric,
    metrics::{
        TypedMetric,
        family::{Family, MetricConstructor},
    },
    registry::Registry,
};
use std::{collections::HashSet, fmt, sync::Arc};

/// Default bounds of latencies, in milliseconds.
pub(crate) const LATENCY_MS: &[f64] = &[
    1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 13.0, 16.0, 20.0, 25.0, 30.0, 40.0, 50.0, 65.0, 80.0,
    100.0, 130.0, 160.0, 200.0, 250.0, 300.0, 400.0, 500.0, 650.0, 800.0, 1000.0, 2000.0, 5000.0,
    10_000.0, 20_000.0, 50_000.0, 100_000.0,
];

const SIZE_BYTES: &[f64] = &[
    1024.0,
    2048.0,
    4096.0,
    16_384.0,
    65_536.0,
    262_144.0,
    1_048_576.0,
    4_194_304.0,
    16_777_216.0,
    67_108_864.0,
    268_435_456.0,
    1_073_741_824.0,
    4_294_967_296.0,
];

const RATIO: &[f64] = &[0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.99, 1.0, 1.5, 2.0];

/// The maximum number of values of one label in a family; `SERIES_MAX` limits the combinations. Further user-chosen
/// values (topics, app ids) are aggregated as `other`, so that no caller can fill the memory or a scrape.
const VALUES_MAX: usize = 200;
const SERIES_MAX: usize = 2_000;

/// A family of metrics of one kind, by `N` labels and those of the app.
#[derive(Clone, Debug)]
pub struct MetricFamily<K, const N: usize> {
    family: Family<LabelSet<N>, K, Bounds>,
    known: Arc<Mutex<SeenLabels>>,
    names: &'static LabelNames<N>,
}

/// A family of counters with `N` labels.
pub type Counters<const N: usize> = MetricFamily<AtomicCounter, N>;
/// A family of gauges with `N` labels.
pub type Gauges<const N: usize> = MetricFamily<AtomicGauge, N>;
/// A family of histograms with `N` labels.
pub type Histograms<const N: usize> = MetricFamily<AtomicHistogram, N>;

impl<K: Clone + EncodeMetric + TypedMetric + fmt::Debug + Send + Sync + 'static, const N: usize>
    MetricFamily<K, N>
where
    Bounds: MetricConstructor<K>,
{
    /// Registers a family. Histograms have `bounds`.
    pub fn register(
        registrar: &mut Registrar,
        (name, help): (&str, &str),
        names: &'static LabelNames<N>,
        bounds: Option<Arc<[f64]>>,
    ) -> Self {
        let family = Family::new_with_constructor(Bounds(bounds.unwrap_or_default()));
        registrar.registry.register(name, help, family.clone());
        let seen_labels = SeenLabels { values: vec![HashSet::new(); N], series: 0 };
        Self { family, known: Arc::new(Mutex::new(seen_labels)), names }
    }

    /// A number that no other family has. It is an address, which is not used again: the node keeps its families for good.
    pub(super) fn id(&self) -> usize {
        Arc::as_ptr(&self.known).addr()
    }

    /// The metric with these labels.
    pub fn of(&self, app: &AppLabels, values: [LabelValue; N]) -> K {
        let set = LabelSet { app: app.clone(), names: self.names, values };
        if let Some(metric) = self.family.get(&set) {
            return metric.clone();
        }

        let mut known = self.known.lock();
        let mut set = known.bounded(set);
        if let Some(metric) = self.family.get(&set) {
            return metric.clone();
        }
        if known.series < SERIES_MAX {
            known.series += 1;
        } else {
            set.values.iter_mut().for_each(|value| replace_with_other(value, |_| true));
        }
        self.family.get_or_create_owned(&set)
    }
}

/// The label values that a family has seen so far.
#[derive(Debug)]
struct SeenLabels {
    /// The user-chosen values of each label.
    values: Vec<HashSet<Arc<str>>>,
    /// The number of label combinations.
    series: usize,
}

impl SeenLabels {
    /// The set with `other` in place of values beyond the limit.
    fn bounded<const N: usize>(&mut self, mut set: LabelSet<N>) -> LabelSet<N> {
        for (value, known) in set.values.iter_mut().zip(&mut self.values) {
            replace_with_other(value, |text| {
                let has_room = known.contains(text) || known.len() < VALUES_MAX;
                if has_room {
                    known.insert(Arc::clone(text));
                }
                !has_room
            });
        }
        set
    }
}

/// Replaces a user-chosen value with `other` if `is_over_limit` returns `true` for it.
fn replace_with_other(value: &mut LabelValue, is_over_limit: impl FnOnce(&Arc<str>) -> bool) {
    if let LabelValue::Shared(text) = value
        && is_over_limit(text)
    {
        *value = LabelValue::Static("other");
    }
}

/// Labels beside the app's id.
#[must_use]
pub const fn plain<const N: usize>(names: [&'static str; N]) -> LabelNames<N> {
    LabelNames { namespace: false, names }
}

/// Labels beside the app's id and namespace.
#[must_use]
pub const fn of_component<const N: usize>(names: [&'static str; N]) -> LabelNames<N> {
    LabelNames { namespace: true, names }
}

/// The labels of operations on a component.
pub const OPERATION: LabelNames<3> = of_component(["component", "operation", "success"]);

/// A family as the reference lists it.
#[derive(Clone, Copy, Debug)]
pub struct Declared {
    /// The metric's name.
    pub name: &'static str,
    /// `counter`, `gauge` or `histogram`.
    pub kind: &'static str,
    /// The labels beside those of the app.
    pub labels: &'static [&'static str],
    /// What it measures.
    pub help: &'static str,
}

/// The families of one block, which [`families!`](crate::families) declares.
pub trait FamilySet: Send + Sync + 'static {
    /// Registers the families.
    fn register(registrar: &mut Registrar) -> Self;
}

/// The registry of a process, and the bucket bounds that histograms choose from.
#[derive(Debug)]
pub struct Registrar {
    pub(super) registry: Registry,
    /// Bounds for durations.
    pub latency_ms: Arc<[f64]>,
    /// Bounds for sizes.
    pub size_bytes: Arc<[f64]>,
    /// Bounds for shares of a limit.
    pub ratio: Arc<[f64]>,
}

impl Registrar {
    pub(super) fn new(registry: Registry, latency_ms: &[f64]) -> Self {
        Self {
            registry,
            latency_ms: latency_ms.into(),
            size_bytes: SIZE_BYTES.into(),
            ratio: RATIO.into(),
        }
    }
}

/// Declares the struct `Families` and the list `DECLARED`. A line is `field: Counters<2> = "name", LABELS, "help";`, for a
/// histogram with a field of [`Registrar`] after the labels.
#[macro_export]
macro_rules! families {
    (@kind Counters) => { "counter" };
    (@kind Gauges) => { "gauge" };
    (@kind Histograms) => { "histogram" };
    ($($field:ident: $kind:ident<$n:literal> = $name:literal, $labels:ident $(, $bounds:ident)?, $help:literal;)*) => {
        #[derive(Debug)]
        pub(crate) struct Families {
            $(pub(crate) $field: $crate::metrics::$kind<$n>,)*
        }

        impl $crate::metrics::FamilySet for Families {
            fn register(registrar: &mut $crate::metrics::Registrar) -> Self {
                Self {
                    $($field: {
                        let bounds = [$(registrar.$bounds.clone())?].into_iter().next();
                        $crate::metrics::$kind::register(registrar, ($name, $help), &$labels, bounds)
                    },)*
                }
            }
        }

        pub(crate) const DECLARED: &[$crate::metrics::Declared] = &[$($crate::metrics::Declared {
            name: $name,
            kind: $crate::families!(@kind $kind),
            labels: &$labels.names,
            help: $help,
        }),*];
    };
}

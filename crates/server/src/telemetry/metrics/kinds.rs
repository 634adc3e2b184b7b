//! Lock-free counter, gauge and histogram.

use outrigger_kernel::whole_micros;
use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::{MetricType, TypedMetric, family::MetricConstructor},
};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// A counter. Unlike the library's it keeps the exact name it is registered under: half of the names that dashboards know
/// do not end in `_total`.
#[derive(Clone, Debug, Default)]
pub struct AtomicCounter(Arc<AtomicU64>);

impl AtomicCounter {
    /// Adds `n`.
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }
}

impl TypedMetric for AtomicCounter {
    // The text writer turns "unknown" into "counter": see `super::text`.
    const TYPE: MetricType = MetricType::Unknown;
}

impl EncodeMetric for AtomicCounter {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_gauge(&self.0.load(Ordering::Relaxed))
    }
    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// A gauge.
#[derive(Clone, Debug, Default)]
pub struct AtomicGauge(Arc<AtomicU64>);

impl AtomicGauge {
    /// Sets the value.
    pub fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }
}

impl TypedMetric for AtomicGauge {
    const TYPE: MetricType = MetricType::Gauge;
}

impl EncodeMetric for AtomicGauge {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_gauge(&self.0.load(Ordering::Relaxed))
    }
    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// A histogram. Its counts are atomics, so that observing never waits.
#[derive(Clone, Debug)]
pub struct AtomicHistogram(Arc<Buckets>);

#[derive(Debug)]
struct Buckets {
    bounds: Arc<[f64]>,
    counts: Box<[AtomicU64]>,
    /// Thousandths, so that the sum can be an integer.
    sum_milli: AtomicU64,
}

impl AtomicHistogram {
    fn new(bounds: Arc<[f64]>) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self(Arc::new(Buckets { bounds, counts, sum_milli: AtomicU64::new(0) }))
    }

    /// Records a duration, in milliseconds.
    pub fn observe(&self, took: Duration) {
        self.observe_milli(whole_micros(took));
    }

    /// Records the length of a body, where it is known.
    pub(crate) fn observe_bytes(&self, bytes: Option<u64>) {
        if let Some(bytes) = bytes {
            self.observe_milli(bytes.saturating_mul(1000));
        }
    }

    /// Records `part` as a share of `whole`, rounded up to thousandths.
    pub fn observe_ratio(&self, part: usize, whole: usize) {
        self.observe_milli((part as u64).saturating_mul(1000).div_ceil(whole.max(1) as u64));
    }

    /// Records a value given in thousandths.
    fn observe_milli(&self, milli: u64) {
        let value = lossy(milli) / 1000.0;
        let bucket = self.0.bounds.partition_point(|bound| *bound < value);
        if let Some(count) = self.0.counts.get(bucket) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.0.sum_milli.fetch_add(milli, Ordering::Relaxed);
    }
}

/// Counts beyond 2^53 lose their last digits, which do not matter.
#[expect(clippy::cast_precision_loss, reason = "a metric of 16 digits is precise enough")]
fn lossy(n: u64) -> f64 {
    n as f64
}

impl TypedMetric for AtomicHistogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for AtomicHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let counts = self.0.counts.iter().map(|count| count.load(Ordering::Relaxed));
        let bounds = self.0.bounds.iter().copied().chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(counts).collect();
        let count = buckets.iter().map(|(_, n)| n).sum();
        let sum = lossy(self.0.sum_milli.load(Ordering::Relaxed)) / 1000.0;
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }
    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// Constructs metrics; histograms get these bucket bounds.
#[derive(Clone, Debug)]
pub struct Bounds(pub Arc<[f64]>);

impl MetricConstructor<AtomicCounter> for Bounds {
    fn new_metric(&self) -> AtomicCounter {
        AtomicCounter::default()
    }
}

impl MetricConstructor<AtomicGauge> for Bounds {
    fn new_metric(&self) -> AtomicGauge {
        AtomicGauge::default()
    }
}

impl MetricConstructor<AtomicHistogram> for Bounds {
    fn new_metric(&self) -> AtomicHistogram {
        AtomicHistogram::new(Arc::clone(&self.0))
    }
}

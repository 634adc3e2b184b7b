//! Metrics that are collected at every scrape: of the store, of the other processes and hosts, and of this process.

use crate::{HostStatus, peer_status::ClusterNode};
use outrigger_coordination::nodes::Skew;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The metrics of storage.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoreReport {
    /// The data folder, where there is one.
    pub folder: Option<FolderReport>,
    /// Every state store of every app: app, component, and durability (`flush`, `relaxed`, or `memory` if nothing is
    /// persisted).
    pub components: Vec<(String, String, &'static str)>,
}

/// The metrics of the data folder.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FolderReport {
    /// Whether this process holds the data folder, rather than sharing another process's.
    pub holds: bool,
    /// Whether the store has failed permanently.
    pub failed: bool,
    /// Bytes on disk, as far as this process knows.
    pub disk_bytes: u64,
    /// Free bytes of the file system, if the data is in the folder.
    pub free_bytes: Option<u64>,
    /// The engine's metrics; only if this process holds the folder.
    pub engine: Option<EngineReport>,
    /// Instead of `engine`, if the folder is a node of a cluster.
    pub cluster: Option<ClusterReport>,
}

/// The metrics of a cluster node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterReport {
    /// The members, as this node has last seen them.
    pub nodes: Vec<ClusterNode>,
    /// Whether the node is the leader.
    pub is_leader: bool,
    /// Whether the node is in contact with a leader, or is a leader with a majority.
    pub has_leader: bool,
    /// The Raft term.
    pub term: u64,
    /// The last revision that it has applied.
    pub revision: u64,
    /// How many voters the cluster has.
    pub voters: u64,
    /// The moving average of the duration of a log sync.
    pub sync_time: Duration,
}

/// The counters of an engine since it was opened, and the sizes of its parts.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct EngineReport {
    /// Commits that changed something.
    pub commits: u64,
    /// Flushes of the log that a commit waited for.
    pub flushes: u64,
    /// Bytes written into the log.
    pub log_bytes_written: u64,
    /// Bytes written to preallocate log segments.
    pub log_bytes_prepared: u64,
    /// Bytes written into the index.
    pub index_bytes_written: u64,
    /// The number of checkpoints, which bring the index up to date with the log.
    pub checkpoints: u64,
    /// The size of the log on disk.
    pub log_bytes: u64,
    /// The size of the index on disk.
    pub index_bytes: u64,
    /// Bytes of changes in memory that are in the log but not yet in the index.
    pub recent_bytes: u64,
    /// Bytes of queued commits.
    pub queued_bytes: u64,
    /// The time since the last checkpoint.
    pub checkpoint_age: Duration,
}

/// The membership metrics of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodesReport {
    /// The node's incarnation number, which identifies one start.
    pub incarnation: u64,
    /// The number of other nodes.
    pub others: usize,
    /// The number of other nodes that are suspected to have failed.
    pub suspected: usize,
    /// How often another node has been suspected since this node learned of it.
    pub suspicions: u64,
    /// How often this node found that it had been paused, that its clock was set, or that its heartbeats reach no other
    /// process.
    pub doubts: u64,
    /// How many stamps from other machines were refused for being too far in the future.
    pub stamps_refused: u64,
    /// The clock skew of the other nodes relative to this one.
    pub skew: Option<Skew>,
    /// The hosts whose apps are called from here.
    pub hosts: Vec<HostStatus>,
}

type ReportFn<T> = dyn Fn() -> Option<T> + Send + Sync;

/// The callback that produces a report, once it is set.
pub(super) struct Source<T>(Arc<OnceLock<Box<ReportFn<T>>>>);

impl<T> Source<T> {
    /// Sets the callback. Only the first call has an effect.
    pub(super) fn follow(&self, source: Box<ReportFn<T>>) {
        drop(self.0.set(source));
    }

    pub(super) fn report(&self) -> Option<T> {
        self.0.get().and_then(|source| source())
    }
}

impl<T> Default for Source<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for Source<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for Source<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source")
    }
}

/// A metric without labels: name suffix, help text and value.
type PlainMetric<N> = (&'static str, &'static str, N);

fn gauges(
    encoder: &mut DescriptorEncoder<'_>,
    prefix: &str,
    rows: &[PlainMetric<f64>],
) -> fmt::Result {
    rows.iter().try_for_each(|(name, help, value)| {
        let name = format!("{prefix}{name}");
        let metric = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
        ConstGauge::new(*value).encode(metric)
    })
}

/// The names end in `_total`, which the library would add to the value's line alone: see `super::text`.
fn counters(
    encoder: &mut DescriptorEncoder<'_>,
    prefix: &str,
    rows: &[PlainMetric<f64>],
) -> fmt::Result {
    rows.iter().try_for_each(|(name, help, count)| {
        let name = format!("{prefix}{name}_total");
        let metric = encoder.encode_descriptor(&name, help, None, MetricType::Unknown)?;
        ConstGauge::new(*count).encode(metric)
    })
}

impl Collector for Source<StoreReport> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(report) = self.report() else { return Ok(()) };
        if let Some(folder) = &report.folder {
            folder.encode(&mut encoder)?;
        }

        let help = "The failure that an acknowledged write to a state store survives: flush (a power cut), relaxed (the end of the process), memory (nothing).";
        let name = "outrigger_state_store_info";
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (app, component, durability) in &report.components {
            let labels =
                [("app_id", app.as_str()), ("component", component), ("durability", durability)];
            ConstGauge::new(1_i64).encode(metric.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

impl FolderReport {
    fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        const PREFIX: &str = "outrigger_store_";
        let held = "Whether this process holds the data folder (1) or shares what another process holds (0).";
        let rows = [
            ("held", held, f64::from(self.holds)),
            ("failed", "Whether the store has stopped for good.", f64::from(self.failed)),
            ("disk_bytes", "Bytes of the store on disk.", number(self.disk_bytes)),
        ];
        gauges(encoder, PREFIX, &rows)?;
        if let Some(free) = self.free_bytes {
            gauges(
                encoder,
                PREFIX,
                &[("free_bytes", "Free bytes of the file system of the store.", number(free))],
            )?;
        }

        if let Some(node) = &self.cluster {
            let rows = [
                ("is_leader", "Whether this node leads.", f64::from(node.is_leader)),
                (
                    "has_leader",
                    "Whether this node is in contact with a leader.",
                    f64::from(node.has_leader),
                ),
                ("term", "The Raft term, which grows with every election.", number(node.term)),
                (
                    "revision",
                    "The last revision that this node has applied.",
                    number(node.revision),
                ),
                ("voters", "Nodes that count for a majority.", number(node.voters)),
                (
                    "sync_seconds",
                    "Moving average of a sync of the log.",
                    node.sync_time.as_secs_f64(),
                ),
            ];
            gauges(encoder, "outrigger_cluster_", &rows)?;
        }

        let Some(engine) = &self.engine else { return Ok(()) };
        let recent = "Changes in the log and not yet in the index, in memory.";
        let age = "The time since the last checkpoint.";
        let rows = [
            ("log_bytes", "The size of the log on disk.", number(engine.log_bytes)),
            ("index_bytes", "The size of the index on disk.", number(engine.index_bytes)),
            ("recent_bytes", recent, number(engine.recent_bytes)),
            ("queued_bytes", "Bytes of queued commits.", number(engine.queued_bytes)),
            ("checkpoint_age_seconds", age, engine.checkpoint_age.as_secs_f64()),
        ];
        gauges(encoder, PREFIX, &rows)?;

        let prepared = "Bytes written to preallocate log segments.";
        let rows = [
            ("commits", "Commits that changed something.", number(engine.commits)),
            ("flushes", "Flushes of the log that a commit waited for.", number(engine.flushes)),
            ("log_written_bytes", "Bytes written into the log.", number(engine.log_bytes_written)),
            ("log_prepared_bytes", prepared, number(engine.log_bytes_prepared)),
            (
                "index_written_bytes",
                "Bytes written into the index.",
                number(engine.index_bytes_written),
            ),
            (
                "checkpoints",
                "Checkpoints, which bring the index up to date with the log.",
                number(engine.checkpoints),
            ),
        ];
        counters(encoder, PREFIX, &rows)
    }
}

impl Collector for Source<NodesReport> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        const PREFIX: &str = "outrigger_node_";
        let Some(report) = self.report() else { return Ok(()) };
        let count = |count: usize| number(u64::try_from(count).unwrap_or(u64::MAX));
        let incarnation = "The number of this process among all starts on this data folder.";
        let suspected =
            "Other processes that are suspected to have failed, and are skipped by calls.";
        let rows = [
            ("incarnation", incarnation, number(report.incarnation)),
            ("others", "Other processes that share the data folder.", count(report.others)),
            ("others_suspected", suspected, count(report.suspected)),
        ];
        gauges(&mut encoder, PREFIX, &rows)?;
        if let Some(skew) = report.skew {
            let help = "The median of how far the clocks of other processes are ahead of this one.";
            gauges(&mut encoder, PREFIX, &[("clock_skew_seconds", help, seconds(skew))])?;
        }

        let skews = report.hosts.iter().filter_map(|host| Some((&*host.address, host.skew?)));
        let skews: Vec<(&str, Skew)> = skews.collect();
        if !skews.is_empty() {
            let name = "outrigger_host_clock_skew_seconds";
            let help = "How far the clock of another host is ahead of this one.";
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (address, skew) in skews {
                ConstGauge::new(seconds(skew))
                    .encode(family.encode_family(&[("host", address)])?)?;
            }
        }

        let pauses_help = "Times that this process was paused, had its clock set, or its heartbeats reached no other process.";
        let refused = "Stamps from other machines refused as too far in the future: one of the clocks is wrong.";
        let rows = [
            ("suspicions", "Times that another process fell silent.", number(report.suspicions)),
            ("self_suspicions", pauses_help, number(report.doubts)),
            ("stamps_refused", refused, number(report.stamps_refused)),
        ];
        counters(&mut encoder, PREFIX, &rows)
    }
}

/// How far a clock is ahead, in seconds.
fn seconds(skew: Skew) -> f64 {
    let ahead = skew.ahead_ms.clamp(i32::MIN.into(), i32::MAX.into());
    f64::from(i32::try_from(ahead).unwrap_or_default()) / 1e3
}

/// Exact up to 2^53, which no disk reaches.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float, and no disk has so many bytes")]
fn number(count: u64) -> f64 {
    count as f64
}

/// Process metrics, read at every scrape. Those that the system does not report are left out.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) version: &'static str,
}

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let usage = outrigger_platform::own_usage();
        let found = [
            ("resident_memory_bytes", "Resident memory.", usage.resident_bytes),
            ("virtual_memory_bytes", "Virtual memory.", usage.virtual_bytes),
            ("start_time_seconds", "The start of the process, in Unix time.", usage.start_seconds),
            ("threads", "Threads.", usage.threads),
            ("open_fds", "Open file descriptors.", usage.open_files),
        ];
        let found = found.into_iter().filter_map(|(name, help, value)| Some((name, help, value?)));
        gauges(&mut encoder, "process_", &found.collect::<Vec<_>>())?;

        let busy = usage.cpu_seconds.map(|busy| ("cpu_seconds", "User and system CPU time.", busy));
        counters(&mut encoder, "process_", busy.as_slice())?;
        let name = "outrigger_build_info";
        let help = "The version that runs.";
        let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(1_i64).encode(metric.encode_family(&[("version", self.version)])?)
    }
}

//! Trace export: spans go to collectors in batches, and a request never waits for that.
//!
//! ```text
//!   request ends -> span -> bounded queue -> one task -> batches of 512 or one second -> OTLP, Zipkin, the log
//!                             \ full: dropped and counted
//! ```
//!
//! Nothing is exported, and no task runs, unless that is configured ([`targets`]).

mod error;
mod otlp;
mod target;
mod transport;
mod zipkin;

use crate::logging::NOTICE;
use arc_swap::ArcSwapOption;
use error::ExportError;
use futures_util::future::join_all;
use otlp::Otlp;
use outrigger_calls::OutboundClient;
use outrigger_command::failure::Failure;
use outrigger_kernel::{Deadline, World, whole_micros, within};
use outrigger_server::trace::{FinishedSpan, NoTelemetry, SpanStatus, TelemetrySink};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
pub use target::{Collector, Target, UnsupportedExport, sampling, targets};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use zipkin::Zipkin;

/// Spans waiting for export. At a thousand requests a second that is four seconds of a collector that does not answer.
const QUEUE_SPANS_MAX: usize = 4096;
const BATCH_SPANS_MAX: usize = 512;
const BATCH_WAIT: Duration = Duration::from_secs(1);

/// The exporters of a process. Apps that name the same targets share one.
#[derive(Debug, Default)]
pub struct Exporters(Mutex<Vec<Arc<Exporter>>>);

impl Exporters {
    /// The sink of an app that names `targets`. An app that names none follows the first app before it that does, so that its
    /// spans are not missing from that app's traces.
    ///
    /// # Errors
    /// When an address or a header of a target is invalid.
    pub fn sink_for(
        &self,
        targets: Vec<Target>,
        world: &Arc<dyn World>,
        outbound: &Arc<OutboundClient>,
    ) -> Result<Arc<dyn TelemetrySink>, Failure> {
        let mut exporters = self.0.lock();
        if let Some(running) =
            exporters.iter().find(|exporter| targets.is_empty() || exporter.targets == targets)
        {
            return Ok(Arc::clone(running) as _);
        }
        if targets.is_empty() {
            return Ok(Arc::new(NoTelemetry));
        }
        let started = Exporter::start(targets, world, outbound)?;
        exporters.push(Arc::clone(&started));
        Ok(started)
    }

    /// Stops accepting spans, and waits at most `timeout` until the queued ones are exported.
    pub async fn close(&self, timeout: Duration, world: &dyn World) {
        let exporters = self.0.lock().clone();
        join_all(exporters.iter().map(|exporter| exporter.close(timeout, world))).await;
    }
}

/// The telemetry sink that exports spans.
#[derive(Debug)]
struct Exporter {
    targets: Vec<Target>,
    /// `None` once it is closed.
    queue: ArcSwapOption<mpsc::Sender<FinishedSpan>>,
    dropped: Arc<AtomicU64>,
    /// Cancelled when the last span was exported.
    done: CancellationToken,
}

impl Exporter {
    fn start(
        targets: Vec<Target>,
        world: &Arc<dyn World>,
        outbound: &Arc<OutboundClient>,
    ) -> Result<Arc<Self>, Failure> {
        let senders = targets.iter().cloned().map(|target| Sender::new(target, world, outbound));
        let senders = senders
            .map(|sender| Ok(Destination { sender: sender?, has_failed: false }))
            .collect::<Result<_, Failure>>()?;
        let (queue, spans) = mpsc::channel(QUEUE_SPANS_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let done = CancellationToken::new();
        let task = Task { senders, world: Arc::clone(world), dropped: Arc::clone(&dropped) };
        let ended = done.clone().drop_guard();
        let run = async move {
            task.run(spans).await;
            drop(ended);
        };
        drop(world.spawn("trace export", Box::pin(run)));
        Ok(Arc::new(Self { targets, queue: ArcSwapOption::from_pointee(queue), dropped, done }))
    }

    async fn close(&self, timeout: Duration, world: &dyn World) {
        drop(self.queue.swap(None));
        let _ = within(world, Deadline::after(world, timeout), self.done.cancelled()).await;
    }
}

impl TelemetrySink for Exporter {
    fn span(&self, span: FinishedSpan) {
        let queue = self.queue.load();
        if queue.as_ref().is_none_or(|queue| queue.try_send(span).is_err()) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The client for one export target.
enum Sender {
    Otlp(Otlp),
    Zipkin(Zipkin),
    Log,
}

impl Sender {
    fn new(
        target: Target,
        world: &Arc<dyn World>,
        outbound: &Arc<OutboundClient>,
    ) -> Result<Self, Failure> {
        let http_context = (Arc::clone(world), Arc::clone(outbound));
        Ok(match target {
            Target::OtlpGrpc(collector) => Self::Otlp(Otlp::grpc(&collector, outbound)?),
            Target::OtlpHttp(collector) => Self::Otlp(Otlp::http(&collector, http_context)?),
            Target::Zipkin(url) => Self::Zipkin(Zipkin::new(&url, http_context)?),
            Target::Log => Self::Log,
        })
    }

    /// Exports the spans of one app.
    async fn send(&mut self, app_id: &Arc<str>, spans: &[FinishedSpan]) -> Result<(), ExportError> {
        match self {
            Self::Otlp(collector) => collector.send(app_id, spans).await,
            Self::Zipkin(zipkin) => zipkin.send(app_id, spans).await,
            Self::Log => {
                spans.iter().for_each(log);
                Ok(())
            }
        }
    }
}

/// Logs a span as a notice, so that it appears at every log level, including the `warn` of `run`.
fn log(span: &FinishedSpan) {
    tracing::info!(
        target: NOTICE,
        scope = "dapr.runtime.trace",
        app_id = &*span.app_id,
        trace_id = %format_args!("{:032x}", span.context.trace_id),
        span_id = %format_args!("{:016x}", span.context.span_id),
        parent_id = %format_args!("{:016x}", span.parent.unwrap_or_default()),
        duration_us = whole_micros(span.duration),
        error = match &span.status {
            SpanStatus::Unset => None,
            SpanStatus::Error(reason) => Some(&**reason),
        },
        "span {}",
        span.name
    );
}

struct Destination {
    sender: Sender,
    /// Whether its last export failed, so that an unreachable collector is reported only once.
    has_failed: bool,
}

struct Task {
    senders: Vec<Destination>,
    world: Arc<dyn World>,
    dropped: Arc<AtomicU64>,
}

impl Task {
    async fn run(mut self, mut spans: mpsc::Receiver<FinishedSpan>) {
        let mut batch = Vec::with_capacity(BATCH_SPANS_MAX);
        while spans.recv_many(&mut batch, BATCH_SPANS_MAX).await > 0 {
            let full = Deadline::after(&*self.world, BATCH_WAIT);
            while batch.len() < BATCH_SPANS_MAX {
                let room = BATCH_SPANS_MAX - batch.len();
                let more = spans.recv_many(&mut batch, room);
                if !matches!(within(&*self.world, full, more).await, Ok(1..)) {
                    break;
                }
            }
            self.export(std::mem::take(&mut batch)).await;
        }
    }

    async fn export(&mut self, batch: Vec<FinishedSpan>) {
        let mut by_app: BTreeMap<Arc<str>, Vec<FinishedSpan>> = BTreeMap::new();
        for span in batch {
            by_app.entry(Arc::clone(&span.app_id)).or_default().push(span);
        }

        for (app_id, spans) in by_app {
            let count = spans.len();
            for Destination { sender, has_failed } in &mut self.senders {
                match sender.send(&app_id, &spans).await {
                    Ok(()) => *has_failed = false,
                    Err(error) if *has_failed => {
                        tracing::debug!(count, %error, "spans were not exported")
                    }
                    Err(error) => {
                        *has_failed = true;
                        tracing::warn!(
                            count,
                            %error,
                            "spans were not exported; further failures are not repeated here"
                        );
                    }
                }
            }
        }

        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::warn!(
                dropped,
                "spans were dropped: they come faster than the collector takes them"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::log;
    use crate::logging::directives;
    use outrigger_server::trace::{FinishedSpan, SpanKind, SpanStatus, Started, Trace};
    use outrigger_sim::SimWorld;
    use std::{io::Read, sync::Arc, time::Duration};
    use tracing_subscriber::EnvFilter;

    #[tokio::test]
    async fn spans_for_the_log_are_seen_at_the_level_of_run() {
        let world = SimWorld::new(1);
        let span = FinishedSpan {
            name: "GetState".into(),
            kind: SpanKind::Server,
            app_id: "shop".into(),
            context: Trace::root(&*world, 1.0).context,
            parent: None,
            start: Started::now(&*world).wall(),
            duration: Duration::ZERO,
            attributes: Vec::new(),
            status: SpanStatus::Unset,
            links: Vec::new(),
        };

        let file = tempfile::NamedTempFile::new().unwrap();
        let writer = Arc::new(file.reopen().unwrap());
        let filter = EnvFilter::new(directives("warn"));
        let logger = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer);
        tracing::subscriber::with_default(logger.finish(), || log(&span));

        let mut seen = String::new();
        file.reopen().unwrap().read_to_string(&mut seen).unwrap();
        assert!(seen.contains("span GetState"), "{seen:?}");
    }
}

//! Takes the observations of the apps of one process, and writes their counts to the store in the background.
//!
//! Counting is a look-up under the app's lock, and allocates only for an edge that is new in the interval.

use crate::{
    absent_callees,
    counts::{NAME_BYTES_MAX, add_latency, push_name, push_without_ids},
    history::{self, FINEST, Increments},
    messages::{Span, SpanOutcome},
    naming::{FAILING_EDGES_MAX, Naming, OPERATIONS_MAX, OTHER, TARGETS_MAX, merge_edges},
    objective::{Objective, objectives},
    spans::Spans,
    tables::{Edge, Example},
};
use foldhash::fast::RandomState;
use outrigger_kernel::{Deadline, Mono, StorageName, Wall, World, whole_micros, within};
use outrigger_keyspace::{Level, Space};
use outrigger_server::observation::{EdgeKind, Observation, Observer, Outcome};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    fmt,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::Notify;

/// How often the counts of the apps are collected.
const TICK_MS: u64 = 2_000;
/// Each process adds this to the pause between its commits, so that all together make five a second.
const PAUSE_PER_PROCESS: Duration = Duration::from_millis(200);
/// How often old counts are removed while new ones are written.
const TRIM_INTERVAL: Duration = Duration::from_secs(60);
/// How often the SLOs are read while counts are written, and how long that may take.
const OBJECTIVES_INTERVAL: Duration = Duration::from_secs(10);
const OBJECTIVES_TIMEOUT: Duration = Duration::from_secs(1);
/// The most edges that wait in memory for a store that is unavailable. Beyond that, the oldest are dropped.
const UNWRITTEN_EDGES_MAX: usize = 20_000;
/// The duration from which a span counts as slow.
const SLOW: Duration = Duration::from_secs(1);
/// The longest cause of a failure that is kept.
const CAUSE_BYTES_MAX: usize = 300;
const TRACE_ID_IN_TRACEPARENT: Range<usize> = 3..35;

/// The recorder of one process.
pub(crate) struct Recorder {
    pub(crate) space: Space,
    pub(crate) spans: Spans,
    /// The room in the store.
    pub(crate) history_bytes: u64,
    /// The operations whose counts were dropped.
    pub(crate) dropped: AtomicU64,
    apps: Mutex<Vec<Arc<Counter>>>,
    /// Notified by the first observation of an interval.
    observed: Notify,
    unwritten: Mutex<Increments>,
    /// The SLOs as last read. The edges that they need keep their names.
    objectives: Mutex<Arc<[Objective]>>,
    /// Held during a commit, so that the last flush waits for it.
    writing: tokio::sync::Mutex<()>,
    /// One instant on both clocks, from which spans get their microseconds.
    anchor: Mutex<(Wall, Mono)>,
}

/// The counts of one app since they were last collected.
#[derive(Debug, Default)]
struct Counter {
    is_gateway: AtomicBool,
    app: StorageName,
    edges: Mutex<CountedEdges>,
}

#[derive(Debug, Default)]
struct CountedEdges {
    /// By a key made of kind, target and operation.
    by_key: HashMap<String, Edge, RandomState>,
    /// Where such keys are built, so that a look-up allocates nothing.
    key_buffer: String,
}

#[derive(Debug)]
struct AppObserver {
    recorder: Arc<Recorder>,
    counter: Arc<Counter>,
}

impl Recorder {
    pub(crate) fn new(space: Space, history_bytes: u64) -> Arc<Self> {
        let anchor = Mutex::new((space.world().wall(), space.world().mono()));
        Arc::new(Self {
            space,
            spans: Spans::default(),
            history_bytes,
            dropped: AtomicU64::new(0),
            apps: Mutex::default(),
            observed: Notify::new(),
            unwritten: Mutex::default(),
            objectives: Mutex::default(),
            writing: tokio::sync::Mutex::default(),
            anchor,
        })
    }

    /// The observer for `app`.
    pub(crate) fn observer(self: &Arc<Self>, app: StorageName) -> Arc<dyn Observer> {
        let counter = Arc::new(Counter { app, ..Counter::default() });
        self.apps.lock().push(Arc::clone(&counter));
        Arc::new(AppObserver { recorder: Arc::clone(self), counter })
    }

    fn world(&self) -> &dyn World {
        &**self.space.world()
    }

    /// Collects and writes counts for ever. `processes` tells how many share the store.
    pub(crate) async fn run(&self, processes: impl Fn() -> u32) {
        let world = self.world();
        let mut next_write = Mono(0);
        let mut next_trim = Mono(0);
        let mut next_read = Mono(0);
        self.observed.notified().await;
        loop {
            if world.mono() >= next_read {
                next_read = world.mono().plus(OBJECTIVES_INTERVAL);
                self.read_objectives().await;
            }

            // Counts are collected just after an even second, so that they belong to one interval of the history.
            world.sleep(Duration::from_millis(TICK_MS - self.space.now().0 % TICK_MS + 1)).await;
            let is_idle = !self.collect(self.space.now().0.saturating_sub(TICK_MS / 2));
            self.spans.note_thinning(self.now_us());
            self.spans.tick(is_idle);
            if self.unwritten.lock().is_empty() {
                self.observed.notified().await;
            } else if world.mono() >= next_write {
                // Instances of one app write the same rows.
                world.sleep(Duration::from_millis(world.random() % 400)).await;
                let is_written = self.write().await;
                next_write = world.mono().plus(PAUSE_PER_PROCESS * processes());
                if is_written && world.mono() >= next_trim {
                    next_trim = world.mono().plus(TRIM_INTERVAL);
                    if let Err(error) = history::trim(&self.space, self.history_bytes).await {
                        tracing::debug!(%error, "old counts were not removed");
                    }
                }
            }
        }
    }

    /// Without the store, the SLOs that were last read remain.
    async fn read_objectives(&self) {
        let reading = async {
            let snapshot = self.space.snapshot(Level::Local).await.ok()?;
            objectives(&*snapshot).await.ok()
        };
        let deadline = Deadline::after(self.world(), OBJECTIVES_TIMEOUT);
        if let Ok(Some(objectives)) = within(self.world(), deadline, Box::pin(reading)).await {
            *self.objectives.lock() = objectives.into();
        }
    }

    fn objectives(&self) -> Arc<[Objective]> {
        Arc::clone(&self.objectives.lock())
    }

    /// Writes what has been counted so far.
    pub(crate) async fn flush(&self) {
        self.collect(self.space.now().0);
        self.write().await;
    }

    /// Moves the counts of the apps to the interval of `time_ms`. Returns whether there were any.
    fn collect(&self, time_ms: u64) -> bool {
        let mut unwritten = self.unwritten.lock();
        let mut has_counts = false;
        for counter in self.apps.lock().iter() {
            let taken = std::mem::take(&mut counter.edges.lock().by_key);
            if !taken.is_empty() {
                let mut edges: Vec<Edge> = taken.into_values().collect();
                edges.sort_by(|a, b| {
                    (a.kind, &a.target, &a.operation).cmp(&(b.kind, &b.target, &b.operation))
                });
                merge_edges(
                    unwritten.entry((FINEST.start_of(time_ms), counter.app.clone())).or_default(),
                    &edges,
                    Naming { app: &counter.app, objectives: &self.objectives() },
                );
                has_counts = true;
            }
        }

        while unwritten.values().map(Vec::len).sum::<usize>() > UNWRITTEN_EDGES_MAX {
            self.count_dropped(unwritten.pop_first().iter().map(|(_, edges)| edges));
        }
        has_counts
    }

    /// Commits the collected counts. After a failure they wait for the next time, unless they may have been written.
    async fn write(&self) -> bool {
        let _writing = self.writing.lock().await;
        let mut increments = std::mem::take(&mut *self.unwritten.lock());
        absent_callees::attribute(&self.space, &mut increments).await;

        let objectives = &self.objectives();
        let Err(error) = history::add(&self.space, &increments, objectives).await else {
            return true;
        };
        tracing::debug!(%error, "counts were not written");
        if error.is_uncertain() {
            self.count_dropped(increments.values());
        } else {
            let mut unwritten = self.unwritten.lock();
            for (key, edges) in increments {
                let (_, app) = &key;
                let naming = Naming { app, objectives };
                merge_edges(unwritten.entry(key.clone()).or_default(), &edges, naming);
            }
        }
        false
    }

    fn count_dropped<'a>(&self, rows: impl Iterator<Item = &'a Vec<Edge>>) {
        self.dropped.fetch_add(rows.flatten().map(|edge| edge.counts.total()).sum(), Relaxed);
    }

    /// The time in microseconds since 1970.
    pub(crate) fn now_us(&self) -> u64 {
        let wall_now = self.world().wall();
        let mono_now = self.world().mono();
        let mut anchor = self.anchor.lock();
        let from = |(wall, mono): (Wall, Mono)| wall.0 * 1_000 + whole_micros(mono_now.since(mono));
        // The wall clock may have been set.
        if from(*anchor).abs_diff(wall_now.0 * 1_000) > 5_000 {
            *anchor = (wall_now, mono_now);
        }
        from(*anchor)
    }
}

impl AppObserver {
    /// A call with its own path, if the pattern that stands for it would hide it from an SLO.
    fn with_watched_path<'a>(&self, observed: &Observation<'a>) -> Option<Observation<'a>> {
        let operation = observed
            .path
            .filter(|path| path.trim_matches('/') != observed.operation.trim_matches('/'))?;
        let with_path = Observation { operation, path: None, ..*observed };
        let objectives = self.recorder.objectives();
        let [mut target, mut path, mut pattern] = Default::default();
        push_target(&mut target, observed);
        push_operation(&mut path, &with_path);
        push_operation(&mut pattern, observed);

        let misses = |slo: &Objective| {
            let watches =
                |operation| slo.watches(&self.counter.app, observed.kind, &target, operation);
            watches(&path) && !watches(&pattern)
        };
        objectives.iter().any(misses).then_some(with_path)
    }
}

impl Observer for AppObserver {
    fn note_gateway(&self) {
        self.counter.is_gateway.store(true, Relaxed);
    }

    fn observe(&self, observed: &Observation<'_>) {
        let Self { recorder, counter } = self;
        let unmatched = self.with_watched_path(observed);
        let observed = unmatched.as_ref().unwrap_or(observed);
        let is_slow = observed.took >= SLOW && observed.kind != EdgeKind::Workflow;
        let is_notable = is_slow
            || observed.call.was_resent_unsafely
            || !matches!(observed.outcome, Outcome::Ok);
        let ring =
            observed.trace.and_then(|trace| recorder.spans.admit(trace.trace_id, is_notable));
        if let Some(ring) = ring {
            recorder.spans.push(ring, span(&counter.app, observed, recorder.now_us()));
        }

        let CountedEdges { by_key: edges, key_buffer: key } = &mut *counter.edges.lock();
        if edges.is_empty() {
            recorder.observed.notify_one();
        }

        // Beyond the limits, first the operation and then the target lose their names.
        let mut names = *observed;
        let named_max = if matches!(observed.outcome, Outcome::Ok) {
            OPERATIONS_MAX
        } else {
            FAILING_EDGES_MAX
        };
        for limit in [named_max, TARGETS_MAX, usize::MAX] {
            key.clear();
            key.push(char::from(b'0' + names.kind as u8));
            push_target(key, &names);
            let split = key.len();
            key.push('\n');
            push_operation(key, &names);
            if let Some(edge) = edges.get_mut(key.as_str()) {
                return count(edge, observed, ring.is_some(), &recorder.space);
            }

            let target = &key[1..split];
            let operation = &key[split + 1..];
            let is_watched = || {
                let naming = Naming { app: &counter.app, objectives: &recorder.objectives() };
                naming.keeps(edges.len(), observed.kind, target, operation)
            };
            if edges.len() < limit || is_watched() {
                let is_partial =
                    edges.len() >= OPERATIONS_MAX && operation != OTHER && !is_watched();
                let target = target.to_owned();
                let operation = operation.to_owned();
                let shared_prefix = observed.shared_prefix.map(ToOwned::to_owned);
                let mut edge = Edge {
                    kind: observed.kind.into(),
                    target,
                    operation,
                    shared_prefix,
                    is_partial,
                    is_of_gateway: observed.kind == EdgeKind::Call
                        && counter.is_gateway.load(Relaxed),
                    location: observed.location.map(ToOwned::to_owned),
                    ..Edge::default()
                };
                edge.counts.first_ms = recorder.space.now().0;
                return count(
                    edges.entry(key.clone()).or_insert(edge),
                    observed,
                    ring.is_some(),
                    &recorder.space,
                );
            }
            let target = if limit == named_max { names.target } else { ("", OTHER) };
            names = Observation { target, method: "", operation: OTHER, ..names };
        }
    }
}

fn push_target(out: &mut String, observed: &Observation<'_>) {
    let (prefix, name) = observed.target;
    if !prefix.is_empty() {
        push_name(out, prefix);
        out.push('/');
    }
    push_name(out, name);
}

fn push_operation(out: &mut String, observed: &Observation<'_>) {
    if !observed.method.is_empty() {
        push_name(out, observed.method);
        out.push_str(if observed.operation.starts_with('/') { " " } else { " /" });
    }
    match observed.kind {
        // The name of a gRPC method has no ids, and neither has a pattern.
        EdgeKind::Call if observed.method.is_empty() || observed.path.is_some() => {
            push_name(out, observed.operation)
        }
        EdgeKind::Call | EdgeKind::Job => {
            push_without_ids(out, observed.operation, observed.kind == EdgeKind::Call)
        }
        _ => push_name(out, observed.operation),
    }
}

fn count(edge: &mut Edge, observed: &Observation<'_>, has_span: bool, space: &Space) {
    let counts = &mut edge.counts;
    let count = u64::from(observed.count);
    if count == 0 {
        return;
    }
    let example =
        || Example { time_ms: space.now().0, cause: cause(observed), trace_id: trace_id(observed) };
    let has_failed = matches!(observed.outcome, Outcome::Failed(_));
    if has_failed && counts.failed_in_a_row == 0 {
        counts.failing_since_ms = space.now().0;
    }
    counts.failed_in_a_row = if has_failed { counts.failed_in_a_row + count } else { 0 };

    // An event is handled when it is acknowledged, so its latency includes its wait.
    let is_ok = matches!(observed.outcome, Outcome::Ok);
    let latency = if is_ok { observed.took.saturating_add(observed.waited) } else { observed.took };
    counts.note_shortest(whole_micros(latency));

    let histogram = match observed.outcome {
        Outcome::Ok => &mut counts.ok,
        Outcome::Degraded(_) => {
            if has_span || counts.last_degraded.is_none() {
                // A substitute that a feature flag asks for is no sign of trouble.
                counts.last_degraded =
                    if observed.call.is_switched_off { None } else { Some(example()) };
            }
            &mut counts.degraded
        }
        Outcome::Failed(_) => {
            // An example is of most use if its trace can be opened.
            if has_span || counts.last_failure.is_none() {
                counts.last_failure = Some(example());
            }
            &mut counts.failed
        }
    };
    add_latency(histogram, whole_micros(latency), count);
    counts.longest_us = counts.longest_us.max(whole_micros(latency));
    if !observed.continues_trace {
        counts.untraced += count;
    }

    if observed.kind == EdgeKind::Call {
        counts.retries += u64::from(observed.attempts.saturating_sub(1));
        counts.untimed += u64::from(observed.call.has_no_timeout);
        counts.unresolved += u64::from(observed.call.is_namespace_guessed);
    }

    if observed.call.was_resent_unsafely {
        counts.resent += 1;
        counts.last_resent = Some(example());
    }
}

fn cause(observed: &Observation<'_>) -> String {
    let (Outcome::Failed(cause) | Outcome::Degraded(cause)) = observed.outcome else {
        return String::new();
    };
    let cause = cause.to_string();
    cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)].to_owned()
}

fn trace_id(observed: &Observation<'_>) -> String {
    let Some(trace) = observed.trace else { return String::new() };
    // A formatter costs twice as much.
    str::from_utf8(&trace.traceparent()[TRACE_ID_IN_TRACEPARENT]).unwrap_or_default().to_owned()
}

fn span(app: &StorageName, observed: &Observation<'_>, now_us: u64) -> Span {
    let mut subject = String::new();
    let mut parent_instance = String::new();
    // These two are made of several pieces, and would grow with each.
    let (prefix, name) = observed.target;
    let target_bytes = prefix.len() + "/".len() + name.len();
    let mut target = String::with_capacity(target_bytes.min(NAME_BYTES_MAX));
    let operation_bytes = observed.method.len() + " /".len() + observed.operation.len();
    let mut operation = String::with_capacity(operation_bytes.min(NAME_BYTES_MAX));
    push_target(&mut target, observed);
    push_operation(&mut operation, observed);
    push_name(&mut subject, observed.subject);
    push_name(&mut parent_instance, observed.parent_instance);
    Span {
        trace_id: trace_id(observed),
        app: app.as_str().to_owned(),
        kind: observed.kind,
        target,
        operation,
        subject,
        parent_instance,
        start_us: now_us.saturating_sub(whole_micros(observed.took)),
        duration_us: whole_micros(observed.took),
        outcome: match observed.outcome {
            Outcome::Ok => SpanOutcome::Ok,
            Outcome::Degraded(_) => SpanOutcome::Degraded,
            Outcome::Failed(_) => SpanOutcome::Failed,
        },
        cause: cause(observed),
        attempts: observed.attempts,
        decision: observed.call.decision.unwrap_or_default().to_owned(),
        unchecked_attempts: observed.call.unchecked_attempts,
        depth: 0,
        is_parent_guessed: false,
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Recorder")
    }
}

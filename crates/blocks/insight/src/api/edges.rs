//! Sums of the stored counts: by edge, by app, and over time.

use super::selection::{Range, Selection, server};
use crate::{
    history,
    messages::{AppTraffic, EdgeList, Figures, LastFailure, Point, Series, ShownEdge},
    recorder::Recorder,
    tables::{Counts, Edge, Example},
};
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::clock::rfc3339;
use std::collections::{BTreeMap, BTreeSet};

/// The most parts into which the rates of an app are split.
const PARTS_MAX: u64 = 30;
/// How long counts take to reach the store, on average. Rates leave that time out.
const DELAY_MS: u64 = 1_200;

/// Calls `visit` with the start of the interval, the app and the edge, for all selected counts. Returns the time of the
/// first count in `range`, selected or not.
async fn read(
    space: &Space,
    range: Range,
    selection: Selection<'_>,
    mut visit: impl FnMut(u64, &StorageName, &Edge) + Send,
) -> Result<Option<u64>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut first_ms = None::<u64>;
    let selected = |start_ms, app: &StorageName, edge: &Edge| {
        first_ms = Some(first_ms.unwrap_or(u64::MAX).min(edge.counts.first_ms));
        if edge.counts.total() > 0 && selection.has_edge(app, edge) {
            visit(start_ms, app, edge);
        }
    };
    history::read(&*snapshot, range.step, (range.from_ms, range.to_ms), selected).await?;
    Ok(first_ms)
}

/// Sums of edges, by app, kind, target and operation.
#[derive(Default)]
struct Sums(BTreeMap<(StorageName, i32, String, String), Edge>);

impl Sums {
    fn add(&mut self, app: &StorageName, edge: &Edge, operation: &str) {
        let key = (app.clone(), edge.kind, edge.target.clone(), operation.to_owned());
        let new =
            || Edge { operation: operation.to_owned(), counts: Counts::default(), ..edge.clone() };
        let sum = self.0.entry(key).or_insert_with(new);
        sum.merge(edge);
    }
}

/// The sum of each operation in `range`, with its app.
pub(super) async fn operations(
    space: &Space,
    range: Range,
) -> Result<Vec<(StorageName, Edge)>, StoreFault> {
    let mut sums = Sums::default();
    read(space, range, Selection::default(), |_, app, edge| sums.add(app, edge, &edge.operation))
        .await?;
    Ok(sums.0.into_iter().map(|((app, ..), edge)| (app, edge)).collect())
}

/// The apps that serve an edge of `app`. A gateway serves what it passes on, and no app serves a call of an outside service.
fn servers<'a>(app: &'a StorageName, edge: &'a Edge) -> impl Iterator<Item = &'a str> {
    let callee = if edge.is_outside() { None } else { server(app, edge.kind(), &edge.target) };
    let gateway = edge.is_of_gateway.then_some(app.as_str());
    callee.into_iter().chain(gateway)
}

pub(super) async fn list(
    recorder: &Recorder,
    range: Range,
    selection: Selection<'_>,
    by_operation: bool,
) -> Result<EdgeList, StoreFault> {
    let mut sums = Sums::default();
    let mut served = BTreeMap::<String, (Counts, BTreeMap<u64, u64>)>::new();
    let add = |start_ms, app: &StorageName, edge: &Edge| {
        sums.add(app, edge, if by_operation { &edge.operation } else { "" });
        for server in servers(app, edge) {
            let (counts, totals) = served.entry(server.to_owned()).or_default();
            counts.merge(&edge.counts);
            *totals.entry(start_ms).or_default() += edge.counts.total();
        }
    };
    // A system that is younger than the range would otherwise show a fraction of its rates.
    let first_ms = read(&recorder.space, range, selection, add).await?.unwrap_or_default();

    // Only the sums know all outside services: the counts of a single interval may not say so.
    let known_apps: BTreeSet<_> =
        sums.0.iter().flat_map(|((app, ..), edge)| servers(app, edge)).collect();
    served.retain(|name, _| known_apps.contains(name.as_str()));

    let from_ms = first_ms.clamp(range.from_ms, range.to_ms);
    let end_ms = range.to_ms.min(recorder.space.now().0.saturating_sub(DELAY_MS));
    let length_ms = end_ms.saturating_sub(from_ms);
    let start_ms = range.step.start_of(from_ms);
    let step_ms = range.step.step_ms();
    let part_ms =
        end_ms.saturating_sub(start_ms).div_ceil(PARTS_MAX).next_multiple_of(step_ms).max(step_ms);
    let apps = served.into_iter().map(|(app, (counts, totals))| {
        let rate = |part: u64| {
            let length_ms = (part + part_ms).min(end_ms).saturating_sub(part.max(from_ms));
            per_second(totals.range(part..part + part_ms).map(|(_, total)| total).sum(), length_ms)
        };
        // The part that has just begun is too short to tell a rate.
        let parts = (0..PARTS_MAX)
            .map(|index| start_ms + index * part_ms)
            .take_while(|part| part + part_ms / 2 < end_ms);
        AppTraffic { app, figures: figures(&counts, length_ms), rates: parts.map(rate).collect() }
    });

    let edges = sums.0.into_iter().map(|((app, ..), edge)| ShownEdge {
        app: app.into(),
        kind: edge.kind(),
        figures: figures(&edge.counts, length_ms),
        last_failure: edge.counts.last_failure.map(LastFailure::from),
        target: edge.target,
        operation: edge.operation,
    });
    Ok(EdgeList {
        from: rfc3339(Wall(from_ms)),
        to: rfc3339(Wall(range.to_ms)),
        is_recording: recorder.history_bytes > 0,
        edges: edges.collect(),
        apps: apps.collect(),
    })
}

pub(super) async fn series(
    space: &Space,
    range: Range,
    selection: Selection<'_>,
) -> Result<Series, StoreFault> {
    let mut sums = BTreeMap::<u64, Counts>::new();
    read(space, range, selection, |start_ms, _, edge| {
        sums.entry(start_ms).or_default().merge(&edge.counts)
    })
    .await?;

    let step_ms = range.step.step_ms();
    let end_ms = space.now().0.saturating_sub(DELAY_MS);
    // An interval that has just begun is too short to tell a rate.
    let starts = (0..)
        .map(|index| range.from_ms + index * step_ms)
        .take_while(|start| *start < range.to_ms && start + 4_000 < end_ms);
    let point = |time_ms: u64| Point {
        time_ms,
        figures: figures(&sums.remove(&time_ms).unwrap_or_default(), step_ms.min(end_ms - time_ms)),
    };
    Ok(Series { step_seconds: range.step.seconds, points: starts.map(point).collect() })
}

fn per_second(count: u64, length_ms: u64) -> f64 {
    (count as f64 * 1e7 / length_ms.max(1_000) as f64).round() / 1e4
}

fn figures(counts: &Counts, length_ms: u64) -> Figures {
    Figures {
        total: counts.total(),
        failed: counts.failed.iter().sum(),
        degraded: counts.degraded.iter().sum(),
        retries: counts.retries,
        rate: per_second(counts.total(), length_ms),
        p50_ms: counts.percentile_ms(0.5),
        p99_ms: counts.percentile_ms(0.99),
    }
}

impl From<Example> for LastFailure {
    fn from(Example { time_ms, cause, trace_id }: Example) -> Self {
        Self { time: rfc3339(Wall(time_ms)), cause, trace_id }
    }
}

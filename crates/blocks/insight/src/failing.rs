//! The edges whose operations keep failing, openly or behind a fallback, as problems. They need no SLO.

use crate::{
    history::{self, HOURS, MINUTES, Resolution},
    tables::{Counts, Edge, Example},
    traces::title,
};
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Level, Snapshot, Space, StoreFault};
use outrigger_server::{
    observation::EdgeKind,
    problems::{Apps, ListedProblem, Severity, most_urgent},
};
use std::collections::BTreeMap;

/// Fewer failures are not reported.
const FAILURES_MIN: u64 = 5;
/// How far back failures in a row are counted, so that an edge with little traffic has enough.
const IN_A_ROW_MS: u64 = 6 * 3_600_000;
/// How far back the share of failures is taken. Failures in a row are listed at least this long after the last.
const WINDOW_MS: u64 = 5 * 60_000;
/// An edge that also has successes is reported if one operation in this many fails, and the last did so this recently.
const ONE_IN: u64 = 4;
const RECENT_MS: u64 = 30_000;

/// App, kind, target and operation.
type Name = (StorageName, EdgeKind, String, String);
type Sums = BTreeMap<Name, Counts>;

pub(crate) async fn problems(space: &Space, apps: &Apps) -> Result<Vec<ListedProblem>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let Wall(now_ms) = space.now();
    let (mut long, _) = sums(&*snapshot, apps, HOURS, now_ms.saturating_sub(IN_A_ROW_MS)).await?;
    if long.is_empty() {
        return Ok(Vec::new());
    }

    let (mut recent, totals) =
        sums(&*snapshot, apps, MINUTES, now_ms.saturating_sub(WINDOW_MS)).await?;
    recent.extend(scattered(&recent, &totals));
    // An hour runs out of names for its edges before a minute does.
    let last_ms = |counts: &Counts| counts.last_failure.as_ref().map(|last| last.time_ms);
    for (name, counts) in &recent {
        if last_ms(counts) > long.get(name).and_then(last_ms) {
            long.insert(name.clone(), counts.clone());
        }
    }

    let degraded: Vec<_> = recent.iter().filter_map(|edge| degraded(edge, now_ms)).collect();
    let failing = long.iter().filter_map(|(key @ (app, kind, target, operation), long)| {
        let recent = recent.remove(key).unwrap_or_default();
        let last = long.last_failure.as_ref()?;
        let failed = recent.failed.iter().sum::<u64>();
        let total = recent.total();
        let in_a_row = long.failed_in_a_row;
        let quiet_ms = now_ms.saturating_sub(last.time_ms);
        let usual_pause_ms = last.time_ms.saturating_sub(long.failing_since_ms) / in_a_row.max(1);

        // Where failures and successes alternate, a few failures in a row are chance.
        let is_down = in_a_row >= failed.saturating_sub(in_a_row).clamp(FAILURES_MIN, 100);
        let (severity, how, since_ms, figures) =
            if is_down && quiet_ms <= WINDOW_MS.max(2 * usual_pause_ms) {
                (
                    Severity::Error,
                    "keeps failing",
                    long.failing_since_ms,
                    format!("{in_a_row} in a row"),
                )
            } else if failed >= FAILURES_MIN && failed * ONE_IN >= total && quiet_ms <= RECENT_MS {
                (Severity::Warning, "often fails", recent.first_ms, format!("{failed} of {total}"))
            } else {
                return None;
            };

        let what = format!("{}, which {how}", title(app, *kind, target, operation));
        let problem = ListedProblem::new(severity, "edge-failing", app, what)
            .since(Wall(since_ms))
            .cause(format!("{figures} have failed; the last: {}", last.cause));
        Some(problem.next(trace_command(last)).about("target", target))
    });
    Ok(most_urgent(failing.chain(degraded).collect()))
}

/// By callee: the sum of the paths that have too few failures to be listed, as when each has the name of a user. All other
/// calls in `totals` count as successes.
fn scattered(recent: &Sums, totals: &BTreeMap<Name, u64>) -> Sums {
    let bad = |counts: &Counts| counts.failed.iter().chain(&counts.degraded).sum::<u64>();
    let mut sums = Sums::new();
    for ((app, kind, target, _), counts) in recent {
        if *kind == EdgeKind::Call && bad(counts) < FAILURES_MIN {
            sums.entry(whole(app, *kind, target)).or_default().merge(counts);
        }
    }

    for (name, sum) in &mut sums {
        let total = totals.get(name).copied().unwrap_or_default();
        sum.ok = vec![total.saturating_sub(bad(sum))];
        sum.failed_in_a_row = if sum.failed.iter().sum::<u64>() == total { total } else { 0 };
        sum.failing_since_ms = sum.first_ms;
    }
    sums.retain(|_, sum| bad(sum) >= FAILURES_MIN);
    sums
}

fn whole(app: &StorageName, kind: EdgeKind, target: &str) -> Name {
    (app.clone(), kind, target.to_owned(), "on many paths".to_owned())
}

/// The problem of an edge whose calls often get a substitute.
fn degraded((name, recent): (&Name, &Counts), now_ms: u64) -> Option<ListedProblem> {
    let (app, kind, target, operation) = name;
    let last = recent.last_degraded.as_ref()?;
    let count = recent.degraded.iter().sum::<u64>();
    let total = recent.total();
    let goes_on = count == total || now_ms.saturating_sub(last.time_ms) <= RECENT_MS;
    (count >= FAILURES_MIN && count * ONE_IN >= total && goes_on).then(|| {
        let what = format!("{}, and gets substitutes", title(app, *kind, target, operation));
        ListedProblem::new(Severity::Warning, "edge-degraded", app, what)
            .since(Wall(recent.first_ms))
            .cause(format!("{count} of {total} responses are degraded; the last: {}", last.cause))
            .next(trace_command(last))
            .about("target", target)
    })
}

fn trace_command(example: &Example) -> String {
    format!(
        "outrigger trace {}",
        if example.trace_id.is_empty() { "--failed" } else { &example.trace_id }
    )
}

/// The counts since `from_ms`. Those of an edge begin with its first interval that has a failure. Also the number of
/// operations on each [`whole`] target.
async fn sums(
    snapshot: &dyn Snapshot,
    apps: &Apps,
    step: Resolution,
    from_ms: u64,
) -> Result<(Sums, BTreeMap<Name, u64>), StoreFault> {
    let mut sums = Sums::new();
    let mut totals = BTreeMap::new();
    let add = |_, app: &StorageName, edge: &Edge| {
        // Jobs and input bindings report their failures themselves.
        if apps.contains(app) && !matches!(edge.kind(), EdgeKind::Job | EdgeKind::Trigger) {
            *totals.entry(whole(app, edge.kind(), &edge.target)).or_default() +=
                edge.counts.total();
            let key = (app.clone(), edge.kind(), edge.target.clone(), edge.operation.clone());
            if edge.counts.has_trouble() || sums.contains_key(&key) {
                sums.entry(key).or_default().merge(&edge.counts);
            }
        }
    };
    history::read(snapshot, step, (step.start_of(from_ms), u64::MAX), add).await?;
    Ok((sums, totals))
}

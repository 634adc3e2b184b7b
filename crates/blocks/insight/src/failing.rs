//! The edges whose operations keep failing, as problems. They need no SLO.

use crate::{
    history::{self, MINUTES},
    tables::{Counts, Edge},
    traces::title,
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::{
    observation::EdgeKind,
    problems::{Apps, ListedProblem, Severity, most_urgent},
};
use std::collections::BTreeMap;

/// How far back the counts are read.
const WINDOW_MS: u64 = 5 * 60_000;
/// Fewer failures are not reported.
const FAILURES_MIN: u64 = 5;
/// An edge that also has successes is reported if one operation in this many fails, and the last did so this recently.
const ONE_IN: u64 = 4;
const RECENT_MS: u64 = 30_000;

pub(crate) async fn problems(space: &Space, apps: &Apps) -> Result<Vec<ListedProblem>, StoreFault> {
    let (snapshot, Wall(now_ms)) = (space.snapshot(Level::Linearizable).await?, space.now());
    // The sums begin with the first minute that has a failure.
    let mut sums = BTreeMap::<_, Counts>::new();
    let add = |_, app: &str, edge: &Edge| {
        // Jobs and input bindings report their failures themselves.
        if apps.contains(app) && !matches!(edge.kind(), EdgeKind::Job | EdgeKind::Trigger) {
            let key = (app.to_owned(), edge.kind(), edge.target.clone(), edge.operation.clone());
            if edge.counts.last_failure.is_some() || sums.contains_key(&key) {
                sums.entry(key).or_default().merge(&edge.counts);
            }
        }
    };
    let range = (MINUTES.start_of(now_ms.saturating_sub(WINDOW_MS)), now_ms + 1);
    history::read(&*snapshot, MINUTES, range, add).await?;
    let found = sums.iter().filter_map(|((app, kind, target, operation), counts)| {
        let (failed, last) = (counts.failed.iter().sum::<u64>(), counts.last_failure.as_ref()?);
        let is_recent = now_ms.saturating_sub(last.time_ms) <= RECENT_MS;
        // Where failures and successes alternate, a few failures in a row are chance.
        let is_down = counts.failed_in_a_row
            >= FAILURES_MIN.max(failed.saturating_sub(counts.failed_in_a_row).min(100));
        let (severity, how) = match failed >= FAILURES_MIN && failed * ONE_IN >= counts.total() {
            _ if is_down => (Severity::Error, "keeps failing"),
            true if is_recent => (Severity::Warning, "often fails"),
            _ => return None,
        };
        let what = format!("{}, which {how}", title(app, *kind, target, operation));
        let problem = ListedProblem::new(severity, "edge-failing", app, what)
            .since(Wall(counts.first_ms))
            .cause(format!("{failed} of {} have failed; the last: {}", counts.total(), last.cause));
        Some(problem.next("outrigger trace --failed").about("target", target))
    });
    Ok(most_urgent(found.collect()))
}

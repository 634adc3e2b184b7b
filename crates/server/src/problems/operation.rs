//! Gathers the problems of all blocks and all processes into one list.

use crate::{
    host::{Host, registry_view::local_hosts},
    metrics::{Declared, Sample},
    problem::{ListedProblem, ProblemList, Severity},
    roles::diagnostics::Apps,
};
use futures_util::future::join_all;
use outrigger_kernel::{Deadline, within};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The most problems in a list.
const LISTED_MAX: usize = 500;
/// How long a block may take to read its problems from the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) const GAUGE: Declared = Declared {
    name: "outrigger_problems",
    kind: "gauge",
    labels: &["app_id", "kind", "severity"],
    help: "Problems that `outrigger doctor` lists, of the apps of this process and of those that run nowhere",
};

/// The problems that only this process knows of.
pub(super) fn of_process(host: &Arc<Host>) -> Vec<ListedProblem> {
    let of_app = |host: &Arc<Host>| {
        host.blocks.diagnostics().flat_map(|block| block.own_problems(host)).collect::<Vec<_>>()
    };
    local_hosts(host).iter().flat_map(of_app).collect()
}

/// The problems that the store shows. A block that cannot tell says so, since silence would read as health.
pub(super) async fn stored(host: &Arc<Host>, apps: &Apps) -> Vec<ListedProblem> {
    let timeout = if host.is_store_unavailable() { Duration::ZERO } else { STORE_TIMEOUT };
    let deadline = Deadline::after(&*host.world, timeout);
    let mut names = Vec::new();
    let mut readings = Vec::new();
    for block in host.blocks.iter() {
        let Some(diagnostics) = block.roles().diagnostics else { continue };
        names.push(block.describe().name);
        readings.push(within(&*host.world, deadline, diagnostics.stored_problems(host, apps)));
    }

    let mut problems = Vec::new();
    let mut unchecked = Vec::new();
    let mut cause = String::new();
    for (name, answer) in names.into_iter().zip(join_all(readings).await) {
        cause = match answer {
            Ok(Ok(of_block)) => {
                problems.extend(of_block);
                continue;
            }
            Ok(Err(fault)) => fault.to_string(),
            Err(_) => "the store does not answer in time".to_owned(),
        };
        unchecked.push(name);
    }

    if !unchecked.is_empty() {
        let what = format!("these blocks were not checked: {}", unchecked.join(", "));
        problems.push(
            ListedProblem::new(Severity::Warning, "not-checked", "", what)
                .cause(cause)
                .next("outrigger doctor"),
        );
    }
    problems
}

/// Puts problems in order. Of those that several runtimes report, the oldest report stays.
pub(super) fn listed(mut problems: Vec<ListedProblem>, more: usize) -> ProblemList {
    problems.sort_by_cached_key(|problem| {
        (
            problem.severity,
            problem.since.is_none(),
            problem.since.clone(),
            problem.app.clone(),
            problem.what.clone(),
        )
    });

    let mut seen = BTreeSet::new();
    problems.retain(|problem| seen.insert((problem.app.clone(), problem.what.clone())));
    let more = more + problems.len().saturating_sub(LISTED_MAX);
    problems.truncate(LISTED_MAX);
    ProblemList { problems, more }
}

/// The number of problems by app, kind and severity. No other process is asked, since each is scraped itself.
pub(crate) async fn gauges(host: &Arc<Host>, apps: &Apps) -> Vec<Sample> {
    let mut problems = stored(host, apps).await;
    problems.extend(of_process(host));
    let mut counts = BTreeMap::<_, f64>::new();
    for ListedProblem { app, kind, severity, .. } in listed(problems, 0).problems {
        let severity = if severity == Severity::Error { "error" } else { "warning" };
        *counts.entry(vec![app, kind, severity.to_owned()]).or_default() += 1.0;
    }
    counts.into_iter().map(|(labels, value)| Sample { gauge: &GAUGE, labels, value }).collect()
}

//! The part of `doctor` that asks the running runtimes what is wrong in their apps.

use super::{Finding, Grade, failed, passed, warn_if_hint};
use outrigger_command::{Context, failure::Failure, running::Running, target::client_at};
use outrigger_server::{
    health::http::{HealthQuery, Healthz, ListedOutage, OutageList},
    http::Operation,
    problems::{
        ListedProblem, ProblemList, Severity,
        http::{ListOwnProblems, ListProblems},
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const GROUP: &str = "problems";
/// Timeout for what a runtime knows from its memory.
const OWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the problems of a store, for which a runtime reads it and asks the others.
const STORE_TIMEOUT: Duration = Duration::from_secs(6);

/// Reports the problems of all apps that share a store with one of `running`. `has_data` is whether one has run before.
pub(super) async fn check(
    running: Vec<Running>,
    has_data: bool,
    context: &Context,
    findings: &mut Vec<Finding>,
) {
    let mut stores = BTreeMap::<_, Vec<Running>>::new();
    for runtime in running {
        stores.entry(runtime.data_dir.clone().ok_or(runtime.pid)).or_default().push(runtime);
    }

    let mut report = Report::default();
    for runtimes in stores.values() {
        report.add_store(runtimes, context).await;
    }
    if stores.is_empty() && has_data {
        let check = "events, workflows and jobs were not checked";
        findings.push(warn_if_hint(GROUP, check, "no runtime is running here: start one"));
    } else if report.findings.is_empty() && !stores.is_empty() {
        findings.push(passed(GROUP, "the running apps have no problems"));
    }

    // A runtime lists the findings about its files, which may have been read here too.
    let of_files: Vec<&str> = findings
        .iter()
        .filter(|finding| finding.group == "resources")
        .map(|finding| &*finding.check)
        .collect();
    report
        .findings
        .retain(|problem| !of_files.iter().any(|message| problem.check.contains(message)));
    findings.append(&mut report.findings);
}

/// What tells a problem from others, with its time or its text. Between two lists, either of these may differ a little.
type Identity = (String, String, Option<String>, BTreeMap<String, String>);

#[derive(Default)]
struct Report {
    findings: Vec<Finding>,
    /// The problems of earlier lists. The nodes of a cluster have different folders, and report the same.
    seen: BTreeSet<Identity>,
}

impl Report {
    async fn add_store(&mut self, runtimes: &[Running], context: &Context) {
        let mut answer = None;
        for runtime in runtimes {
            let Some(response) = ask(runtime, Reach::Store, context).await else { continue };
            if answer.insert(response).is_ok() {
                break;
            }
        }

        match answer {
            None => return,
            Some(Ok(list)) => {
                // While the store is unavailable, its runtimes may not know of each other.
                let is_partial = |problem: &ListedProblem| {
                    matches!(&*problem.kind, "not-checked" | "store-away")
                };
                let is_complete = !list.problems.iter().any(is_partial);
                self.add(list);
                if is_complete {
                    return;
                }
            }
            Some(Err(failure)) => {
                let check = format!(
                    "the events, workflows and jobs of process {} were not checked",
                    runtimes[0].pid
                );
                let hint = format!(
                    "{failure}\nit is stopped, is of an older release, or needs DAPR_API_TOKEN"
                );
                self.findings.push(warn_if_hint(GROUP, check, hint));
            }
        }
        for runtime in runtimes {
            match ask(runtime, Reach::Process, context).await {
                Some(Ok(list)) => self.add(list),
                _ => outages(runtime, context, &mut self.findings).await,
            }
        }
    }

    fn add(&mut self, ProblemList { mut problems, more }: ProblemList) {
        let identities = |one: &ListedProblem| {
            // Each list names a runtime of its own to ask.
            let mut about = one.about.clone();
            about.remove("runtime");
            let with = |part| (one.app.clone(), one.kind.clone(), part, about.clone());
            [one.since.clone(), Some(one.what.clone())].map(with)
        };
        problems.retain(|one| !identities(one).iter().any(|identity| self.seen.contains(identity)));
        self.seen.extend(problems.iter().flat_map(identities));
        self.findings.extend(problems.iter().map(finding));
        if more > 0 {
            let hint = "they are listed once those above are mended";
            self.findings.push(warn_if_hint(
                GROUP,
                format!("there are {more} more problems"),
                hint,
            ));
        }
    }
}

/// Whose problems a runtime is asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// Those of all that share its store.
    Store,
    /// Only its own.
    Process,
}

/// The problems that `runtime` reports; `None` if it serves no app.
async fn ask(
    runtime: &Running,
    reach: Reach,
    context: &Context,
) -> Option<Result<ProblemList, Failure>> {
    let address = runtime.apps.iter().find(|app| !app.stopped)?.address();
    Some(if reach == Reach::Store {
        ListProblems::call(&client_at(address, STORE_TIMEOUT, context), []).send(GROUP).await
    } else {
        ListOwnProblems::call(&client_at(address, OWN_TIMEOUT, context), []).send(GROUP).await
    })
}

fn finding(problem: &ListedProblem) -> Finding {
    let ListedProblem { app, what, since, cause, next, .. } = problem;
    // Names and causes come from apps, and must not steer the terminal.
    let plain = |text: &str| text.trim().replace(char::is_control, " ");
    let check = if app.is_empty() { plain(what) } else { plain(&format!("{app}: {what}")) };
    // That advice is for those who see the problem elsewhere, as in the console.
    let next = if next == "outrigger doctor" { "" } else { next.as_str() };
    let lines = [("since", since.as_deref().unwrap_or("")), ("cause", cause), ("next", next)];
    let lines = lines.iter().filter(|(_, text)| !text.is_empty());
    let hint =
        lines.map(|(name, text)| format!("{name}: {}", plain(text))).collect::<Vec<_>>().join("\n");
    let grade = if problem.severity == Severity::Error { Grade::Error } else { Grade::Warning };
    Finding { group: GROUP, check, grade, hint }
}

/// Reports the outages that the health check of a runtime shows, which every release has and which needs no token.
async fn outages(runtime: &Running, context: &Context, findings: &mut Vec<Finding>) {
    let query = HealthQuery { components: Some(true).into(), ..HealthQuery::default() };
    let mut seen = BTreeSet::new();
    for app in &runtime.apps {
        let client = client_at(app.address(), OWN_TIMEOUT, context);
        // A runtime that does not answer is named among the runtimes.
        let Ok(answer) = Healthz::call(&client, []).query(&query).response().await else {
            continue;
        };
        let answer: OutageList = serde_json::from_slice(&answer.body).unwrap_or_default();
        for ListedOutage { kind, what, since, seconds, cause, .. } in answer.outages {
            let user = match &*kind {
                "store" | "disk" => format!("process {}", runtime.pid),
                _ => app.app_id.clone(),
            };
            let check = format!("{user}: {what} since {since} ({seconds} s)");
            let hint = cause.as_deref().unwrap_or("set DAPR_API_TOKEN to see the cause");
            if seen.insert((user, what)) {
                findings.push(failed(GROUP, check, hint));
            }
        }
    }
}

#[cfg(test)]
#[test]
fn doctor_does_not_advise_running_itself() {
    let hint = |next: &str| {
        finding(&ListedProblem::new(Severity::Error, "store-away", "", "away").next(next)).hint
    };
    assert_eq!(hint("outrigger doctor"), "");
    assert_eq!(hint("outrigger list"), "next: outrigger list");
}

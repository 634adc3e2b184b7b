//! The jobs that keep failing or are overdue, and the backlog of jobs, for all apps that share the store.

use crate::{
    store::app_of,
    tables::{DUE, Due, FAILED, JOBS, Job, RUNNING},
};
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{KeyRange, Level, Snapshot, Space, StoreFault};
use outrigger_server::problems::{
    Apps, HANGS_AFTER, ListedProblem, Severity, command_line, most_urgent, stored_apps,
};
use outrigger_work::{Limit, Row, Scan};
use std::collections::BTreeSet;

/// How many jobs of an app are searched for failures, and how many for delays.
const INSPECTED_MAX: Limit = Limit { rows: 1_000, bytes: 2 << 20 };
/// How many jobs of an app are counted as its backlog.
const COUNTED_MAX: Limit = Limit { rows: 10_000, bytes: 2 << 20 };
/// A job is overdue when its call has not begun this long after its time.
const OVERDUE_AFTER_MS: u64 = 60_000;
/// Fewer failures are no error, since a retry may well succeed.
const FAILURES_MIN: u32 = 3;

/// The problems of `apps`, of which those in `running` have a runtime.
pub(crate) async fn problems(
    space: &Space,
    apps: &Apps,
    running: &BTreeSet<String>,
) -> Result<Vec<ListedProblem>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let now = space.world().wall();
    let snapshot = &*snapshot;
    let mut problems = Vec::new();
    for owner in stored_apps(snapshot, &JOBS, |key| key.0).await? {
        // A cron binding has a job store of its own, and skips the times that it misses.
        let Some(app) = app_of(&owner) else { continue };
        if !apps.contains(&app) {
            continue;
        }
        let runs = running.contains(app.as_str());
        let late_ms = now.0.saturating_sub(OVERDUE_AFTER_MS);
        let mut of_jobs = Vec::new();
        let mut jobs = Scan::new(snapshot, &JOBS, JOBS.range(&(app.clone(),))).limit(INSPECTED_MAX);
        while let Some(Row { key: (_, name), value, .. }) = jobs.next().await? {
            of_jobs.extend(failing(&app, &name, &value).map(|problem| (name, problem)));
        }

        let mut late = due_by(snapshot, &app, late_ms).limit(INSPECTED_MAX).rows().await?;
        let called = being_called(snapshot, &app).limit(INSPECTED_MAX).rows().await?;
        if runs {
            of_jobs.extend(
                called.into_iter().filter_map(|row| hanging(&app, row.key.2, &row.value, now)),
            );
        } else {
            // Their calls were interrupted, and only a runtime of the app repeats them.
            late.extend(called);
        }

        let cause = if runs {
            "the app has no port, is not ready, or is busy with other jobs"
        } else {
            "the app does not run"
        };
        for Row { key: (_, due_ms, name), value, .. } in late {
            let since = value.claim.map_or(due_ms, |claim| claim.since_ms);
            let problem = ListedProblem::new(
                Severity::Error,
                "job-overdue",
                &app,
                format!("the job {name} is overdue"),
            );
            if since <= late_ms {
                of_jobs.push((name, problem.since(Wall(since)).cause(cause)));
            }
        }

        for (name, problem) in of_jobs {
            let next = if runs {
                command_line("job show", &[&name], Some(&app))
            } else {
                "outrigger list".to_owned()
            };
            problems.push(problem.next(next).about("job", name));
        }
    }
    problems.extend(failed(snapshot, apps).await?);
    Ok(most_urgent(problems))
}

/// The problems of the jobs that have ended with a failure.
async fn failed(snapshot: &dyn Snapshot, apps: &Apps) -> Result<Vec<ListedProblem>, StoreFault> {
    let mut problems = Vec::new();
    let stored = stored_apps(snapshot, &FAILED, |key| key.0).await?;
    for app in stored.into_iter().filter(|app| apps.contains(app)) {
        let mut rows = Scan::new(snapshot, &FAILED, FAILED.range(&(app,))).limit(INSPECTED_MAX);
        while let Some(Row { key: (app, name), value: last, .. }) = rows.next().await? {
            let what = format!("the job {name} has failed, and is not called again");
            let problem = ListedProblem::new(Severity::Warning, "job-failed", &app, what)
                .since(Wall(last.ended_ms))
                .cause(last.failure.unwrap_or_default());
            problems.push(problem.next(command_line("job delete", &[&name], Some(&app))));
        }
    }
    Ok(problems)
}

/// The problem of the job `name`, if its call has lasted too long.
fn hanging(
    app: &StorageName,
    name: String,
    due: &Due,
    now: Wall,
) -> Option<(String, ListedProblem)> {
    let since = due.claim.as_ref()?.since_ms;
    let what = format!("the call for the job {name} has lasted over five minutes");
    let problem = ListedProblem::new(Severity::Warning, "job-hangs", app, what).since(Wall(since));
    (Wall(since).plus(HANGS_AFTER) < now)
        .then(|| (name, problem.cause("the app has not answered, and later runs wait for that")))
}

/// The problem of a job whose last call has failed.
fn failing(app: &StorageName, name: &str, job: &Job) -> Option<ListedProblem> {
    let last = job.last.as_ref()?;
    let cause = last.failure.as_ref()?;
    let in_a_row = last.failed_in_a_row.max(last.attempt);
    let severity = if in_a_row >= FAILURES_MIN { Severity::Error } else { Severity::Warning };
    let (what, since) = match job.run.filter(|run| run.failures > 0) {
        _ if in_a_row > last.attempt => {
            (format!("the job {name} has failed {in_a_row} times in a row"), last.failing_since_ms)
        }
        Some(run) if run.failures == 1 => {
            (format!("the job {name} has failed, and is retried"), run.started_ms)
        }
        Some(run) => {
            (format!("the job {name} has failed {} times in a row", run.failures), run.started_ms)
        }
        None => (format!("the last run of the job {name} has failed"), last.ended_ms),
    };
    Some(ListedProblem::new(severity, "job-failing", app, what).since(Wall(since)).cause(cause))
}

/// The jobs of `app` that are due. Those that are being called count too, since only a running app ends or repeats a call.
pub(crate) async fn backlog(space: &Space, app: &StorageName) -> Result<u64, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let due = due_by(&*snapshot, app, space.world().wall().0).limit(COUNTED_MAX).rows().await?;
    let called = being_called(&*snapshot, app).limit(COUNTED_MAX).rows().await?;
    Ok((due.len() + called.len()) as u64)
}

type Timers<'a> = Scan<'a, (String, u64, String), Due>;

fn due_by<'a>(snapshot: &'a dyn Snapshot, app: &StorageName, time_ms: u64) -> Timers<'a> {
    let at = |time_ms: u64| DUE.start_with(&(app.clone(), time_ms));
    Scan::new(snapshot, &DUE, KeyRange::new(at(0), at(time_ms + 1)))
}

fn being_called<'a>(snapshot: &'a dyn Snapshot, app: &StorageName) -> Timers<'a> {
    Scan::new(snapshot, &DUE, DUE.range(&(app.clone(), RUNNING)))
}

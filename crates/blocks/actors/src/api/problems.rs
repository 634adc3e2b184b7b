//! Turns that hang, reminders that fail or are overdue, and the backlog of reminders.

use super::service::{MemberName, Service};
use crate::tables::{DUE, DueKey, FAILING, REMINDERS, SLOTS, STORE, TYPES};
use futures_util::future::try_join_all;
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{KeyRange, Level, Snapshot, Space, StoreFault};
use outrigger_server::{
    Host,
    problems::{Apps, HANGS_AFTER, ListedProblem, Severity, command_line, most_urgent},
};
use outrigger_work::{Limit, Row, Scan, Slots};
use std::{collections::BTreeSet, time::Duration};

/// How many types, and how many failures of each, are looked at.
const INSPECTED_MAX: Limit = Limit { rows: 1_000, bytes: 2 << 20 };
/// How many reminders of a slot are counted as backlog.
const COUNTED_MAX: usize = 200;
/// A reminder is overdue when it has not been fired this long after its time.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);
/// Fewer failures are no error, since a retry may well succeed.
const FAILURES_MIN: u32 = 3;

/// The types that `app` has hosted, or any app, each after its app.
pub(super) async fn stored_types(
    space: &Space,
    app: Option<&StorageName>,
) -> Result<Vec<(StorageName, String)>, StoreFault> {
    let range = app.map_or_else(|| TYPES.range(&()), |app| TYPES.range(&(app.clone(),)));
    let rows = Scan::new(&*space.snapshot(Level::Linearizable).await?, &TYPES, range)
        .limit(INSPECTED_MAX)
        .rows()
        .await?;
    Ok(rows.into_iter().map(|row| row.key).collect())
}

pub(crate) fn hanging_turns(host: &Host, service: &Service) -> Vec<ListedProblem> {
    let app = host.storage_name();
    let now = host.world.wall();
    let mut problems = Vec::new();
    for (actor_type, report) in service.reports(INSPECTED_MAX.rows) {
        for actor in report.actors.into_iter().filter(|actor| {
            !actor.turn.is_empty() && Duration::from_millis(actor.for_ms) > HANGS_AFTER
        }) {
            let what = format!(
                "{} of the actor {actor_type}/{} has lasted over five minutes",
                actor.turn, actor.id
            );
            let problem = ListedProblem::new(Severity::Warning, "actor-hangs", &app, what)
                .since(Wall(now.0.saturating_sub(actor.for_ms)));
            let problem = problem.cause("the app has not answered, and all other calls and reminders of the actor wait for that");
            problems.push(
                problem
                    .next(command_line("actor list", &[&actor_type], Some(&app)))
                    .about("actorType", &actor_type),
            );
        }
    }
    most_urgent(problems)
}

/// The problems of `apps`, of which those in `running` have a runtime.
pub(crate) async fn problems(
    space: &Space,
    apps: &Apps,
    running: &BTreeSet<String>,
) -> Result<Vec<ListedProblem>, StoreFault> {
    let types = stored_types(space, None).await?;
    let now = space.world().wall();
    let mut problems = Vec::new();
    for (app, stored) in types.iter().filter(|(app, _)| apps.contains(app)) {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let name = stored.rsplit('/').next().unwrap_or_default();
        let members = Slots::new(space, STORE, stored, SLOTS).status().await?.members;
        let hosts: BTreeSet<_> =
            members.iter().map(|member| MemberName::parse(&member.name).app_id).collect();

        // The type has gone to another app.
        if !hosts.is_empty() && !hosts.contains(app.name().id()) {
            continue;
        } else if hosts.len() > 1 {
            let what = format!(
                "the actor type {name} is hosted by the apps {}",
                hosts.into_iter().collect::<Vec<_>>().join(" and ")
            );
            let cause = "the keys of an actor begin with the id of its app, so it finds another state whenever it moves between them";
            problems.push(
                ListedProblem::new(Severity::Error, "actor-type-shared", app, what)
                    .cause(cause)
                    .next(command_line("actor list", &[], Some(app))),
            );
        }

        let mut found = failing(&*snapshot, app, (stored, name)).await?;
        let late = due_by(
            &*snapshot,
            stored,
            Wall(now.0.saturating_sub(OVERDUE_AFTER.as_millis() as u64)),
            1,
        )
        .await?;

        // One that has a host may be in a long turn, which is reported there.
        let is_overdue = |key: &DueKey| members.is_empty() || Wall(key.2).plus(HANGS_AFTER) < now;
        if let Some((_, _, due_ms, id, reminder)) =
            late.into_iter().filter(is_overdue).min_by_key(|key| key.2)
        {
            let cause = match members.is_empty() {
                true if !running.contains(app.as_str()) => "the app does not run",
                true => "the app is not ready, or no longer hosts the type",
                false => "its turn or an earlier one has not ended, or the app does not keep up",
            };
            let what =
                format!("reminders of the type {name} are overdue, the longest {reminder} of {id}");
            found.push((
                id,
                ListedProblem::new(Severity::Error, "reminder-overdue", app, what)
                    .since(Wall(due_ms))
                    .cause(cause),
            ));
        }

        let next = |id: &str| {
            if running.contains(app.as_str()) {
                command_line("actor reminders", &[name, id], Some(app))
            } else {
                "outrigger list".to_owned()
            }
        };
        problems.extend(
            found.into_iter().map(|(id, problem)| problem.next(next(&id)).about("actorType", name)),
        );
    }
    Ok(most_urgent(problems))
}

/// The problems of the failing reminders of a type, each after the id of its actor.
async fn failing(
    snapshot: &dyn Snapshot,
    app: &StorageName,
    (stored, name): (&str, &str),
) -> Result<Vec<(String, ListedProblem)>, StoreFault> {
    let mut found = Vec::new();
    let mut failures =
        Scan::new(snapshot, &FAILING, FAILING.range(&(stored.to_owned(),))).limit(INSPECTED_MAX);
    while let Some(Row { key, value: last, .. }) = failures.next().await? {
        let count = last.failed_in_a_row;
        let goes_on = snapshot.get(&REMINDERS.key(&key)).await?.is_some();
        let end = if goes_on {
            format!(" {count} times in a row")
        } else {
            ", and is not fired again".to_owned()
        };
        let severity =
            if goes_on && count >= FAILURES_MIN { Severity::Error } else { Severity::Warning };
        let what = format!("the reminder {} of the actor {name}/{} has failed{end}", key.2, key.1);
        let problem = ListedProblem::new(
            severity,
            if goes_on { "reminder-failing" } else { "reminder-failed" },
            app,
            what,
        );

        found.push((
            key.1,
            problem.since(Wall(last.failing_since_ms)).cause(last.failure.unwrap_or_default()),
        ));
    }
    Ok(found)
}

/// How many reminders of `app` are due; `None` if it has hosted no actors.
pub(crate) async fn backlog(space: &Space, app: &StorageName) -> Result<Option<u64>, StoreFault> {
    let mut count = None;
    for (_, stored) in stored_types(space, Some(app)).await? {
        let due = due_by(
            &*space.snapshot(Level::Linearizable).await?,
            &stored,
            space.world().wall(),
            COUNTED_MAX,
        )
        .await?;
        *count.get_or_insert(0) += due.len() as u64;
    }
    Ok(count)
}

/// Up to `rows` reminders of each slot that were due at `time`.
async fn due_by(
    snapshot: &dyn Snapshot,
    stored: &str,
    time: Wall,
    rows: usize,
) -> Result<Vec<DueKey>, StoreFault> {
    let of_slot = |slot: u32| async move {
        let at = |time_ms: u64| DUE.start_with(&(stored.to_owned(), slot, time_ms));
        Scan::new(snapshot, &DUE, KeyRange::new(at(0), at(time.0 + 1)))
            .limit(Limit { rows, ..Limit::NONE })
            .rows()
            .await
    };
    Ok(try_join_all((0..SLOTS).map(of_slot))
        .await?
        .into_iter()
        .flatten()
        .map(|row| row.key)
        .collect())
}

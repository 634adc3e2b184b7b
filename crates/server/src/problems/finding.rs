//! What the blocks share when they look for problems in the store.

use crate::{
    host::{
        Host,
        registry_view::{local_hosts, other_processes},
    },
    problem::ListedProblem,
};
use outrigger_command::output::shell_value;
use outrigger_keyspace::{Direction, KeyTuple, Record, Snapshot, StoreFault, Table};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The most problems of one app and kind that are listed one by one.
const OF_KIND_MAX: usize = 10;
/// The most apps that are looked for in a table.
const APPS_MAX: usize = 1_000;

/// The storage names of the apps that this process runs, or another one that sends heartbeats.
#[must_use]
pub fn running_apps(host: &Arc<Host>) -> BTreeSet<String> {
    let others = other_processes(host);
    let elsewhere =
        others.iter().filter(|node| !node.is_silent()).flat_map(|node| node.app_names());
    elsewhere.chain(local_hosts(host).iter().map(|host| host.storage_name().into())).collect()
}

/// The apps that have rows in `table`, whose keys begin with the part that `app_of` returns. It reads one row of each.
///
/// # Errors
/// When the store cannot be read.
pub async fn stored_apps<K: KeyTuple, V: Record>(
    snapshot: &dyn Snapshot,
    table: &Table<K, V>,
    app_of: fn(K) -> String,
) -> Result<BTreeSet<String>, StoreFault> {
    let mut apps = BTreeSet::new();
    let mut range = table.range(&());
    for _ in 0..APPS_MAX {
        let page = snapshot.scan(&range, 1, Direction::Forward).await?;
        let Some(first) = page.entries.first() else { break };
        let app = (app_of(table.decode_key(&first.key)?),);
        let next = table.range(&app).end;
        apps.insert(app.0);
        let Some(next) = next else { break };
        range.start = next;
    }
    Ok(apps)
}

/// The command line `outrigger {command} {names}`, for the app with this storage name if one is given.
#[must_use]
pub fn command_line(command: &str, names: &[&str], app: Option<&str>) -> String {
    let app = app.map(|app| format!(" -a {}", shell_value(app))).unwrap_or_default();
    let words: String = names.iter().map(|name| format!(" {}", shell_value(name))).collect();
    if names.iter().any(|name| name.starts_with('-')) {
        format!("outrigger {command}{app} --{words}")
    } else {
        format!("outrigger {command}{words}{app}")
    }
}

/// The ten most urgent problems of each app and kind, and one that counts the others.
#[must_use]
pub fn most_urgent(mut problems: Vec<ListedProblem>) -> Vec<ListedProblem> {
    problems.sort_by_cached_key(|problem| {
        (problem.severity, problem.since.is_none(), problem.since.clone())
    });
    let mut by_kind = BTreeMap::<_, Vec<_>>::new();
    for problem in problems {
        by_kind.entry((problem.app.clone(), problem.kind.clone())).or_default().push(problem);
    }

    let shortened = |((app, kind), mut of_kind): ((String, String), Vec<ListedProblem>)| {
        if of_kind.len() > OF_KIND_MAX + 1 {
            let first = &of_kind[OF_KIND_MAX];
            let what = format!("{} more problems of the kind {kind}", of_kind.len() - OF_KIND_MAX);
            let rest = ListedProblem::new(first.severity, &kind, &app, what)
                .cause(format!("the first of them: {}", first.what))
                .next(&first.next);
            of_kind.truncate(OF_KIND_MAX);
            of_kind.push(rest);
        }
        of_kind
    };
    by_kind.into_iter().flat_map(shortened).collect()
}

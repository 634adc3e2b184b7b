//! The transactions whose participants are in doubt, and hold their locks meanwhile.

use crate::{Coordinator, Decision, tables::TIMERS};
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Level, StoreFault};
use outrigger_server::{
    Host,
    problems::{Apps, ListedProblem, Severity, command_line, most_urgent, stored_apps},
};

/// How long a timer is overdue before no runtime is taken to look after it.
const UNATTENDED_AFTER_MS: u64 = 3_000;

pub(crate) async fn problems(host: &Host, apps: &Apps) -> Result<Vec<ListedProblem>, StoreFault> {
    let Some(coordinator) = host.part::<Coordinator>().get() else { return Ok(Vec::new()) };
    let space = &coordinator.0.space;
    let mut problems = Vec::new();
    let stored =
        stored_apps(&*space.snapshot(Level::Linearizable).await?, &TIMERS, |key| key.0.into())
            .await?;
    let stored = Vec::from_iter(stored.into_iter().map(StorageName::from_text));
    for app in stored.iter().filter(|app| apps.contains(app)) {
        for record in coordinator.open(app).await? {
            let open = || record.parties.iter().filter(|party| !party.is_settled);
            let (cause, next) = match open().find(|party| !party.error.is_empty()) {
                _ if record.due_ms + UNATTENDED_AFTER_MS < space.now().0 => (
                    "no runtime of the app runs: start one".to_owned(),
                    "outrigger list".to_owned(),
                ),
                Some(party) => (
                    party.error.clone(),
                    command_line("transaction show", &[&record.id], Some(app)),
                ),
                None => continue,
            };

            let decision = if record.decision() == Decision::Commit { "commit" } else { "abort" };
            let names: Vec<_> = open().map(|party| &*party.name).collect();
            let what = format!(
                "the transaction {} has yet to {decision} in {}",
                record.id,
                names.join(", ")
            );
            let problem = ListedProblem::new(Severity::Error, "transaction-in-doubt", app, what);
            problems.push(problem.since(Wall(record.began_ms)).cause(cause).next(next));
        }
    }
    Ok(most_urgent(problems))
}

/// The branches in the app's databases that have its prefix, but no record.
pub(crate) fn foreign_branches(host: &Host) -> Vec<ListedProblem> {
    let Some(coordinator) = host.part::<Coordinator>().get() else { return Vec::new() };
    let problem = |(binding, branch): &(String, String)| {
        let what = format!("{branch} is prepared in {binding}, and this store has no record of it");
        ListedProblem::new(Severity::Error, "transaction-in-doubt", &host.storage_name(), what)
            .cause("the store is a copy or was restored: unless the original still runs, commit it or roll it back by hand")
            .next("outrigger transaction list")
    };
    most_urgent(coordinator.0.foreign.borrow().iter().map(problem).collect())
}

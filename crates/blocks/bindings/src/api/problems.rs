//! The input bindings whose events the app keeps failing.

use super::BindingComponent;
use outrigger_kernel::Wall;
use outrigger_server::{
    Host,
    problems::{ListedProblem, Severity},
};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Fewer failures in a row are not reported.
const FAILURES_MIN: u64 = 3;

struct Failing {
    since: Wall,
    count: u64,
    cause: String,
}

/// By binding: its failures since the last success.
#[derive(Default)]
struct Failures(Mutex<BTreeMap<String, Failing>>);

fn failures(host: &Host) -> MutexGuard<'_, BTreeMap<String, Failing>> {
    host.part().get_or_init(Failures::default).0.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records how a call of the app for the binding `name` has ended.
pub(super) fn note(host: &Host, name: &str, failure: Option<&String>) {
    let mut all = failures(host);
    let before = all.remove(name);
    if let Some(cause) = failure.cloned() {
        let (since, count) = before.map_or((host.world.wall(), 0), |it| (it.since, it.count));
        all.insert(name.to_owned(), Failing { since, count: count + 1, cause });
    }
}

pub(crate) fn problems(host: &Host) -> Vec<ListedProblem> {
    let (mut all, components) = (failures(host), host.components.load());
    all.retain(|name, _| components.of::<BindingComponent>().contains_key(name));
    let problem = |(name, failing): (&String, &Failing)| {
        ListedProblem::new(
            Severity::Error,
            "binding-failing",
            &host.storage_name(),
            format!("the app keeps failing the events of the binding {name}"),
        )
        .since(failing.since)
        .cause(format!("{} in a row: {}", failing.count, failing.cause))
        .next("outrigger trace --failed")
        .about("target", name)
    };
    all.iter().filter(|(_, failing)| failing.count >= FAILURES_MIN).map(problem).collect()
}

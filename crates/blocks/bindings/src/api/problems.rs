//! The input bindings whose events cannot be read, or which the app keeps failing or does not answer.

use super::BindingComponent;
use outrigger_kernel::{StorageName, Wall};
use outrigger_server::{
    Host,
    problems::{HANGS_AFTER, ListedProblem, Severity, command_line},
};
use outrigger_work::{Streak, Tracked, Tracker};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;

/// Fewer failures in a row are not reported.
const FAILURES_MIN: u64 = 3;

struct FailureRun {
    since: Wall,
    count: u64,
    cause: String,
}

/// By binding: its failures since the last success.
#[derive(Default)]
struct Failures(Mutex<BTreeMap<String, FailureRun>>);

fn failures(host: &Host) -> MutexGuard<'_, BTreeMap<String, FailureRun>> {
    host.part().get_or_init(Failures::default).0.lock()
}

/// Records how a call of the app for the binding `name` has ended.
pub(super) fn note(host: &Host, name: &str, failure: Option<&String>) {
    let mut by_binding = failures(host);
    let before = by_binding.remove(name);
    if let Some(cause) = failure.cloned() {
        let (since, count) =
            before.map_or((host.world.wall(), 0), |failing| (failing.since, failing.count));
        by_binding.insert(name.to_owned(), FailureRun { since, count: count + 1, cause });
    }
}

/// Keeps the failures listed, without what the app has said about them.
pub(crate) fn forget_quotes(host: &Host) {
    for failing in failures(host).values_mut() {
        outrigger_server::quotes::ERASED.clone_into(&mut failing.cause);
    }
}

/// By binding: why its source gets no events through.
#[derive(Default)]
struct Stalls(Mutex<BTreeMap<String, Streak>>);

fn stalls(host: &Host) -> MutexGuard<'_, BTreeMap<String, Streak>> {
    host.part().get_or_init(Stalls::default).0.lock()
}

/// Records a failed try of the source of the binding `name`.
pub(super) fn note_stall(host: &Host, name: &str, cause: &str) {
    stalls(host).entry(name.to_owned()).or_default().fail(host.world.wall(), cause.to_owned());
}

/// A call of the app that has not ended.
pub(super) struct Call {
    binding: String,
    since: Wall,
}

/// Records a call of the app for the binding `name`, until the result is dropped.
pub(super) fn track(host: &Host, name: &str) -> Tracked<Call> {
    calls(host).add(Call { binding: name.to_owned(), since: host.world.wall() })
}

fn calls(host: &Host) -> &Tracker<Call> {
    host.part().get_or_init(Tracker::default)
}

pub(crate) fn problems(host: &Host) -> Vec<ListedProblem> {
    let hanging = hanging(calls(host), &host.storage_name(), host.world.wall());
    [failing(host), stalled(host), without_port(host), hanging].concat()
}

fn without_port(host: &Host) -> Vec<ListedProblem> {
    if host.app.is_some() {
        return Vec::new();
    }
    let components = host.components.load();
    components
        .of::<BindingComponent>()
        .values()
        .filter(|binding| binding.input.as_ref().is_some_and(|input| !input.source.publishes()))
        .map(|binding| format!("events of the binding {} do not get through", binding.name))
        .map(|what| ListedProblem::without_port("binding-stalled", host, what))
        .collect()
}

fn stalled(host: &Host) -> Vec<ListedProblem> {
    let app = host.storage_name();
    let problem = |(name, streak): (&String, &Streak)| {
        let (since, cause) = streak.lasting(host.world.wall())?;
        let what = format!("events of the binding {name} do not get through");
        let problem = ListedProblem::new(Severity::Error, "binding-stalled", &app, what);
        let next = command_line("metadata", &[], Some(&app));
        Some(problem.since(since).cause(cause).next(next).about("target", name))
    };
    stalls(host).iter().filter_map(problem).collect()
}

fn hanging(calls: &Tracker<Call>, app: &StorageName, now: Wall) -> Vec<ListedProblem> {
    calls.select(|Call { binding, since }| {
        (since.plus(HANGS_AFTER) <= now).then(|| {
            let what = format!("a call for the binding {binding} has lasted over five minutes");
            ListedProblem::new(Severity::Warning, "binding-hangs", app, what)
                .since(*since)
                .cause("the app has not answered")
                .next("outrigger list")
                .about("target", binding)
        })
    })
}

fn failing(host: &Host) -> Vec<ListedProblem> {
    let mut by_binding = failures(host);
    let components = host.components.load();
    by_binding.retain(|name, _| components.of::<BindingComponent>().contains_key(name));

    let problem = |(name, failing): (&String, &FailureRun)| {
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
    by_binding.iter().filter(|(_, failing)| failing.count >= FAILURES_MIN).map(problem).collect()
}

#[cfg(test)]
#[test]
fn a_call_is_a_problem_from_its_fifth_minute_until_it_ends() {
    let calls = Tracker::default();
    let call = calls.add(Call { binding: "tick".to_owned(), since: Wall(1_000) });
    let found = |now_ms| hanging(&calls, &StorageName::from_text("shop"), Wall(now_ms)).len();
    assert_eq!([found(300_999), found(301_000)], [0, 1]);
    drop(call);
    assert_eq!(found(301_000), 0);
}

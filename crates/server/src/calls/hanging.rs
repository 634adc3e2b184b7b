//! The calls of an app that have had no response for a long time. They are in no count until they end.

use crate::{
    host::Host,
    problem::{HANGS_AFTER, ListedProblem, Severity},
};
use outrigger_kernel::{Mono, StorageName, Wall};
use outrigger_work::{Tracked, Tracker};
use std::collections::BTreeMap;

const PATH_BYTES_MAX: usize = 200;

/// A call that waits for its response.
pub(super) struct Call {
    /// The callee, a line break and the start of the path, in one allocation.
    name: String,
    since: Mono,
}

/// Lists a call of `path` at `address` until the result is dropped.
pub(super) fn track(host: &Host, address: &str, path: &str, since: Mono) -> Tracked<Call> {
    // A URL may hold a secret.
    let (callee, path) = if is_url(address) { ("a URL", "") } else { (address, path) };
    let path = &path[..path.floor_char_boundary(PATH_BYTES_MAX)];
    let mut name = String::with_capacity(callee.len() + 1 + path.len());
    name.push_str(callee);
    name.push('\n');
    name.push_str(path);
    calls(host).add(Call { name, since })
}

/// Whether `address` is no name of an app or an endpoint. A URL may be percent-encoded.
pub(super) fn is_url(address: &str) -> bool {
    address.bytes().any(|byte| matches!(byte, b':' | b'%'))
}

fn calls(host: &Host) -> &Tracker<Call> {
    host.part().get_or_init(Tracker::default)
}

pub(crate) fn problems(host: &Host) -> Vec<ListedProblem> {
    by_callee(calls(host), &host.storage_name(), host.world.mono(), host.world.wall())
}

fn by_callee(
    calls: &Tracker<Call>,
    app: &StorageName,
    now: Mono,
    wall: Wall,
) -> Vec<ListedProblem> {
    let hanging = calls.select(|Call { name, since }| {
        (since.plus(HANGS_AFTER) <= now).then(|| (name.clone(), *since))
    });
    let mut callees = BTreeMap::new();
    for (name, since) in &hanging {
        let (callee, path) = name.split_once('\n').unwrap_or((name, ""));
        let (.., count) = callees.entry(callee).or_insert((*since, path, 0_u64));
        *count += 1;
    }

    let problem = |(callee, (since, path, count)): (&str, (Mono, &str, u64))| {
        let first = if path.is_empty() { String::new() } else { format!(", the first for {path}") };
        let what = format!("a call of {callee} has had no complete response for over five minutes");
        ListedProblem::new(Severity::Warning, "call-hangs", app, what)
            .since(wall.minus(now.since(since)))
            .cause(format!("{count} waiting{first}, and no timeout has ended the wait"))
            .next("outrigger list")
            .about("target", callee)
    };
    callees.into_iter().map(problem).collect()
}

#[cfg(test)]
#[test]
fn the_calls_of_one_callee_are_one_problem_from_their_fifth_minute_until_they_end() {
    let at = |ms| Mono(0).plus(std::time::Duration::from_millis(ms));
    let calls = Tracker::default();
    let waiting = [("pay", 1_000), ("pay", 2_000), ("mail", 2_000)]
        .map(|(callee, ms)| calls.add(Call { name: format!("{callee}\n/at/{ms}"), since: at(ms) }));
    let shop = StorageName::from_text("shop");
    let found = |now_ms| by_callee(&calls, &shop, at(now_ms), Wall(now_ms)).len();
    assert_eq!([found(300_999), found(301_000), found(302_000)], [0, 1, 2]);
    assert!(
        by_callee(&calls, &shop, at(302_000), Wall(302_000))[1]
            .cause
            .starts_with("2 waiting, the first for /at/1000,")
    );
    drop(waiting);
    assert_eq!(found(302_000), 0);
}

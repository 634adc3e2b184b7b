//! The versions of the runtimes that share a store, and whether an upgrade is unfinished.

pub use crate::listed_runtime::{ListedRuntime, shown};

use crate::{
    host::Host,
    listed_runtime::Release,
    problem::{ListedProblem, Severity},
};

const ORDER: &str = "one at a time, in the order of the manual's page Upgrades";
/// The most runtimes that a problem names. `doctor` and the console list all of them.
const NAMED_MAX: usize = 4;

/// The runtimes in the range of the store that `host` uses, from memory.
#[must_use]
pub fn registered(host: &Host) -> Vec<ListedRuntime> {
    let nodes = host.registry.get().map(|view| (view.read)()).unwrap_or_default();
    nodes.iter().map(|node| ListedRuntime::new(&node.instance, &node.apps)).collect()
}

/// Sets `upgrade_to` of the runtimes that are older than another. An unknown version is neither older nor newer.
pub fn mark_behind(runtimes: &mut [ListedRuntime]) {
    let releases = runtimes.iter().filter_map(|runtime| Release::parse(&runtime.version));
    let Some(newest) = releases.max() else { return };
    for runtime in runtimes {
        let is_behind = Release::parse(&runtime.version).is_some_and(|release| release < newest);
        runtime.upgrade_to = is_behind.then(|| newest.to_string());
    }
}

/// A warning if `runtimes` have different versions.
#[must_use]
pub fn unfinished_upgrade(mut runtimes: Vec<ListedRuntime>) -> Option<ListedProblem> {
    mark_behind(&mut runtimes);
    runtimes.retain(|runtime| runtime.upgrade_to.is_some());
    let first = runtimes.first()?;
    let newest = first.upgrade_to.as_ref()?;
    let mut named: Vec<String> = runtimes.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if runtimes.len() > NAMED_MAX {
        named.push(format!("and {} more", runtimes.len() - NAMED_MAX));
    }

    // Every new runtime reports this. The list keeps one report, provided that this text is the same in all.
    let what = format!("the upgrade to {newest} is unfinished");
    // The remedy comes first, because a long cause is cut.
    let named = named.join("; ");
    let cause = format!("restart the older runtimes with {newest}, {ORDER}: {named}");
    let problem = ListedProblem::new(Severity::Warning, "upgrade-unfinished", "", what);
    Some(problem.cause(cause).next("outrigger doctor").about("process", &first.process))
}

#[cfg(test)]
mod tests {
    use super::*;
    use outrigger_coordination::{App, Instance};

    /// Runtimes with the process ids 1, 2 and so on.
    fn runtimes(versions: &[&str]) -> Vec<ListedRuntime> {
        let runtime = |(pid, version): (u32, &&str)| {
            let instance = Instance { pid, version: (*version).to_owned(), ..Instance::default() };
            ListedRuntime::new(&instance, &[])
        };
        (1..).zip(versions).map(runtime).collect()
    }

    fn behind(versions: &[&str]) -> Vec<u32> {
        let mut all = runtimes(versions);
        mark_behind(&mut all);
        all.iter().filter(|it| it.upgrade_to.is_some()).map(|it| it.pid).collect()
    }

    #[test]
    fn versions_are_compared_by_their_numbers() {
        assert_eq!(behind(&["0.9.0", "0.10.0", "0.1.0"]), [1, 3]);
        assert_eq!(behind(&["0.5.10", "0.5.2"]), [2]);
        assert_eq!(behind(&["1.0.0", "1.0.0-rc.1"]), [2]);
    }

    #[test]
    fn runtimes_of_one_version_are_no_problem() {
        for versions in [["0.5.0", "0.5.0+patched"], ["0.1.0", "0.1.0"], ["0.5.0", "nightly"]] {
            assert_eq!(unfinished_upgrade(runtimes(&versions)), None, "{versions:?}");
        }
    }

    #[test]
    fn the_warning_names_the_older_runtimes() {
        let old = Instance {
            pid: 7,
            version: "0.1.0".to_owned(),
            direct_address: "10.0.0.2:4000".to_owned(),
            ..Instance::default()
        };
        let app = App { id: "shop".to_owned(), namespace: "live".to_owned(), ..App::default() };
        let mut all = runtimes(&["0.5.0"]);
        all.push(ListedRuntime::new(&old, &[app]));

        let problem = unfinished_upgrade(all).unwrap();
        assert_eq!(problem.severity, Severity::Warning);
        assert_eq!(problem.what, "the upgrade to 0.5.0 is unfinished");
        assert_eq!(
            problem.cause,
            "restart the older runtimes with 0.5.0, one at a time, in the order of the manual's page Upgrades: \
             process 7 (live/shop) at 10.0.0.2:4000 runs 0.4 or earlier"
        );
    }

    #[test]
    fn of_many_older_runtimes_the_rest_are_counted() {
        let mut versions = vec!["0.5.0"; NAMED_MAX + 2];
        versions.push("0.6.0");
        let cause = unfinished_upgrade(runtimes(&versions)).unwrap().cause;
        assert!(cause.ends_with("process 4 runs 0.5.0; and 2 more"), "{cause}");
    }
}

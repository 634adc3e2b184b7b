//! The problems that belong to no block: outages, calls that hang, resources that were left out or not reloaded, processes that are silent, and an unfinished upgrade.

use crate::{
    calls::hanging,
    health,
    host::{Host, registry_view::other_processes},
    problem::{ListedProblem, Severity},
    registry::versions,
};
use outrigger_kernel::{Wall, whole_millis};
use outrigger_work::{Tracked, Tracker};
use std::time::Duration;

/// Why a subscription or an input binding of an app without a port is not served, and the remedy.
pub const NO_PORT: &str = "the app has no port to deliver to: give it --app-port, or leave it out of the resource's scopes";

/// A clock that is further from the store's time is a problem.
const CLOCK_ERROR_MAX: Duration = Duration::from_secs(1);

impl ListedProblem {
    /// The problem of a resource that needs the app's port. It is a warning, since the resource may be meant for other apps.
    pub fn without_port(kind: &str, host: &Host, what: String) -> Self {
        Self::new(Severity::Warning, kind, &host.storage_name(), what)
            .cause(NO_PORT)
            .next("outrigger list")
    }
}

/// Lists `problem` among those of `host` until the result is dropped.
pub fn report(host: &Host, problem: ListedProblem) -> Reported {
    Reported { _listed: reported(host).add(problem) }
}

/// Keeps a problem listed.
#[derive(Debug)]
#[must_use]
pub struct Reported {
    _listed: Tracked<ListedProblem>,
}

fn reported(host: &Host) -> &Tracker<ListedProblem> {
    host.part().get_or_init(Tracker::default)
}

pub(crate) fn own_problems(host: &Host) -> Vec<ListedProblem> {
    let mut problems = health::problems(host);
    let app = host.storage_name();
    problems.extend(wrong_clock(host));
    problems.extend(versions::unfinished_upgrade(versions::registered(host)));
    problems.extend(hanging::problems(host));
    problems.extend(reported(host).select(|problem| Some(problem.clone())));
    let components = host.components.load();
    for (place, pipeline) in
        [("httpPipeline", &components.http_pipeline), ("appHttpPipeline", &components.app_pipeline)]
    {
        problems.extend(pipeline.iter().flat_map(|pipeline| pipeline.problems(&app, place)));
    }

    for ((type_name, name), why) in &components.left_out {
        let what = format!("the component {name} ({type_name}) is left out");
        let problem = ListedProblem::new(Severity::Warning, "component-left-out", &app, what);
        problems.push(problem.cause(why).next("outrigger doctor").about("target", name));
    }

    for node in other_processes(host).into_iter().filter(|node| node.is_silent()) {
        let apps = node.app_names().collect::<Vec<_>>().join(", ");
        let what = format!("process {} ({apps}) is silent", node.instance.pid);
        let silent_ms = node.status.map_or(0, |status| whole_millis(status.silence));
        let since = host.world.wall().0.saturating_sub(silent_ms);
        let (severity, cause) = match host.is_store_unavailable() {
            true => (
                Severity::Warning,
                "it may well be running: the heartbeats of other hosts pass through the store, which is away",
            ),
            false => (
                Severity::Error,
                "it sends no heartbeats: it is stopped, its host is away, or the machine is too busy",
            ),
        };

        let problem = ListedProblem::new(severity, "silent-process", "", what)
            .since(Wall(since))
            .cause(cause)
            .next("outrigger list");
        problems.push(problem.about("process", node.instance.id));
    }
    problems
}

fn wrong_clock(host: &Host) -> Option<ListedProblem> {
    let host_time = host.world.host_wall();
    let store = host.world.wall();
    if host_time.distance(store) <= CLOCK_ERROR_MAX {
        return None;
    }

    let side = if host_time > store { "ahead of" } else { "behind" };
    let what = format!(
        "the clock of the host {} is {:.0} s {side} the store's time",
        nix::unistd::gethostname().unwrap_or_default().display(),
        host_time.distance(store).as_secs_f64()
    );
    let cause = "Outrigger goes by the store's time: synchronise the host with NTP, or if its clock is right, check the store's";
    Some(
        ListedProblem::new(Severity::Warning, "clock-wrong", &host.storage_name(), what)
            .cause(cause)
            .next("outrigger clock show"),
    )
}

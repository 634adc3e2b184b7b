//! Outages, as entries of the list of problems.

use crate::{
    Host,
    outages::{Kind, State},
    problem::{ListedProblem, Severity},
};

/// The outages of the app and of its process, and the nodes that fail.
pub(crate) fn problems(host: &Host) -> Vec<ListedProblem> {
    let app = host.storage_name();
    let id = &host.app_id;
    let unavailable =
        host.outages().troubles(id).into_iter().filter(|outage| outage.state == State::Unavailable);
    unavailable
        .map(|outage| {
            let what = outage.kind.outage_sentence(&outage.name);
            let name = outrigger_command::output::shell_value(&outage.name);
            let (kind, app, next) = match outage.kind {
                Kind::Store => ("store-away", "", "outrigger doctor".to_owned()),
                Kind::Disk => ("store-full", "", "outrigger doctor".to_owned()),
                Kind::Component => {
                    ("component-away", &*app, format!("outrigger metadata -a {app}"))
                }
                Kind::Callee => ("callee-away", &*app, "outrigger list".to_owned()),
                Kind::Breaker => {
                    ("breaker-open", &*app, format!("outrigger policy status {name} -a {app}"))
                }
            };

            let problem = ListedProblem::new(Severity::Error, kind, app, what);
            problem
                .since(outage.since.wall)
                .cause(outage.cause)
                .next(next)
                .about("target", outage.name)
        })
        .chain(super::store::problems(host))
        .chain(super::app::problem(host))
        .chain(super::watchdog::problems(host))
        .collect()
}

/// Whether the runtime's store refuses writes for lack of space.
#[must_use]
pub fn is_store_full(host: &Host) -> bool {
    host.outages().troubles(&host.app_id).iter().any(|outage| outage.kind == Kind::Disk)
}

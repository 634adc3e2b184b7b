//! The metrics of actors. The names are those that existing dashboards query.

use crate::{ActorError, Cause, Reply, Request, ports::Report};
use outrigger_kernel::StorageName;
use outrigger_server::metrics::{AppMetrics, Declared, LabelNames, Sample, plain};
use std::sync::Arc;

const TYPE: LabelNames<1> = plain(["actor_type"]);
const RESULT: LabelNames<2> = plain(["actor_type", "success"]);
const REASON: LabelNames<2> = plain(["actor_type", "reason"]);

outrigger_server::families! {
    reminders: Counters<2> = "dapr_runtime_actor_reminders_fired_total", RESULT, "Calls of the app for reminders";
    timers: Counters<2> = "dapr_runtime_actor_timers_fired_total", RESULT, "Calls of the app for timers of actors";
    deactivated: Counters<1> = "dapr_runtime_actor_deactivated_total", TYPE, "Actors that were deactivated";
    not_deactivated: Counters<2> = "dapr_runtime_actor_deactivated_failed_total", REASON, "Deactivations that failed";
    rebalanced: Counters<1> = "dapr_runtime_actor_rebalanced_total", TYPE, "Actors that were deactivated because their host gave them up";
}

const fn gauge(name: &'static str, help: &'static str) -> Declared {
    Declared { name, kind: "gauge", labels: &["app_id", "actor_type"], help }
}

pub(crate) static GAUGES: [Declared; 3] = [
    gauge("outrigger_actors_active", "Actors that are active at this runtime"),
    gauge("dapr_runtime_actor_pending_actor_calls", "Calls that wait for the turn of an actor"),
    gauge("dapr_runtime_actor_timers", "Timers of actors"),
];

pub(crate) fn samples(app: &StorageName, actor_type: &str, report: &Report) -> [Sample; 3] {
    let sample = |at: usize, value: u32| Sample {
        gauge: &GAUGES[at],
        labels: vec![app.to_string(), actor_type.to_owned()],
        value: value.into(),
    };
    [sample(0, report.active), sample(1, report.waiting), sample(2, report.timers)]
}

/// Counts a request that the app has got.
pub(crate) fn asked(
    metrics: &AppMetrics,
    actor_type: &str,
    request: Request<'_>,
    result: &Result<Reply, ActorError>,
) {
    let cause = result.as_ref().err().map(ActorError::cause);
    if matches!(request, Request::Method(_)) || cause == Some(Cause::Moved) {
        return;
    }

    let families: &Families = metrics.families();
    let app = metrics.labels();
    let actor_type = &Arc::<str>::from(actor_type);
    match (request, cause) {
        (Request::Reminder(..), _) => {
            families.reminders.of(app, [actor_type.into(), cause.is_none().into()]).add(1)
        }
        (Request::Timer(_), _) => {
            families.timers.of(app, [actor_type.into(), cause.is_none().into()]).add(1)
        }
        (_, None) => families.deactivated.of(app, [actor_type.into()]).add(1),
        (_, Some(Cause::Failed)) => {
            families.not_deactivated.of(app, [actor_type.into(), "status_code".into()]).add(1)
        }
        (_, Some(_)) => {
            families.not_deactivated.of(app, [actor_type.into(), "invoke".into()]).add(1)
        }
    }

    if matches!(request, Request::Deactivate { is_moving: true }) {
        families.rebalanced.of(app, [actor_type.into()]).add(1);
    }
}

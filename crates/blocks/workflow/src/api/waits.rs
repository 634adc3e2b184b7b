//! What an instance waits for, as clients see it.

use super::messages::WorkflowWait;
use crate::{
    client::{Awaited, Wait},
    time::shown_time,
};

/// One entry of `waitsFor`.
pub(super) fn wait(Wait { what, since_us }: Wait) -> WorkflowWait {
    let time = |us: u64| (us < u64::MAX).then(|| shown_time(us));
    let of = |kind: &str| WorkflowWait {
        kind: kind.to_owned(),
        since: time(since_us),
        ..WorkflowWait::default()
    };
    match what {
        Awaited::Resume => of("resume"),
        Awaited::Turn => of("turn"),
        Awaited::Start(at) => WorkflowWait { until: time(at), ..of("start") },
        Awaited::Timer(at) => WorkflowWait { until: time(at), ..of("timer") },
        Awaited::Retry(at) => WorkflowWait { until: time(at), ..of("retry") },
        Awaited::Event { name, until_us } => {
            WorkflowWait { name, until: until_us.and_then(time), ..of("event") }
        }
        Awaited::Activity { name, app, attempt, is_running } => WorkflowWait {
            name: Some(name),
            app_id: app.map(String::from),
            attempt: Some(attempt),
            state: Some(if is_running { "running" } else { "queued" }.to_owned()),
            ..of("activity")
        },
        Awaited::Child { name, id, app } => WorkflowWait {
            name: Some(name),
            id: Some(id),
            app_id: app.map(String::from),
            ..of("child")
        },
    }
}

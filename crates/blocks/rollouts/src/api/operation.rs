//! What the routes share: naming an app, changing its rollout, and showing that.

use super::{
    codes,
    messages::{RolloutStatus, VersionOutcomes},
};
use crate::{
    counts::Kind,
    follow::{app_of, instances},
    progress::Next,
    seen::Seen,
    store::Rollouts,
    tables::{App, Rollout, Step},
};
use outrigger_calls::WorkKind;
use outrigger_kernel::{AppName, DEFAULT_NAMESPACE, Wall};
use outrigger_keyspace::StoreFault;
use outrigger_server::{
    clock::rfc3339,
    errors::{Fault, malformed},
    http::{Exchange, answer::Json},
};
use std::collections::BTreeSet;

pub(super) fn parse_app(x: &Exchange<'_>, name: &str) -> Result<App, Fault> {
    let (id, namespace) = name.split_once('.').unwrap_or((name, &x.host.namespace));
    let is_name = !id.is_empty()
        && !namespace.contains('.')
        && name.len() <= 320
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !is_name {
        return Err(malformed("an app is named by its id, or as ID.NAMESPACE"));
    }
    Ok(app_of(namespace, id))
}

pub(super) fn status_of(
    (namespace, id): &App,
    rollout: &Rollout,
    seen: &Seen,
    now: Wall,
) -> RolloutStatus {
    let time = |ms: u64| {
        if ms.is_multiple_of(60_000) {
            format!("{}m", ms / 60_000)
        } else {
            format!("{}s", ms as f64 / 1_000.0)
        }
    };

    let step = |step: &Step| {
        format!("{}%:{}", step.percent, step.duration_ms.map_or("manual".to_owned(), time))
    };
    let has_had = |kind| {
        [&seen.new, &seen.old].iter().any(|side| side.counts.of_work(kind) != Default::default())
    };
    let mut outcomes = Vec::new();
    if rollout.is_running() {
        for (side_name, side) in [("new", &seen.new), ("old", &seen.old)] {
            for (kind, kind_name) in Kind::ALL {
                let counted = match kind {
                    Kind::Work(kind) if kind == WorkKind::Calls || has_had(kind) => {
                        side.counts.of_work(kind)
                    }
                    Kind::Events => side.counts.events.clone(),
                    _ => continue,
                };
                outcomes.push(VersionOutcomes {
                    side: side_name.to_owned(),
                    ready: side.is_ready(now),
                    kind: kind_name.to_owned(),
                    count: counted.count,
                    failed: counted.failed,
                    p99_ms: counted.p99_ms(),
                });
            }
        }
    }

    let waits_for = match rollout.next(seen, now, None, false) {
        Next::Wait(what) if !what.is_empty() => Some(what),
        _ => None,
    };
    RolloutStatus {
        app: AppName::new(namespace, id).address_from(DEFAULT_NAMESPACE),
        version: rollout.version.clone(),
        phase: rollout.phase(),
        percent: rollout.percent(),
        steps: rollout.steps.iter().map(step).collect::<Vec<_>>().join(","),
        step: rollout.step + 1,
        started_at: rfc3339(Wall(rollout.started_ms)),
        since: rfc3339(Wall(rollout.since_ms)),
        waits_for,
        cause: rollout.cause.clone(),
        outcomes,
        losers: rollout.losers.clone(),
    }
}

/// Replaces the record by what `change` makes of it, and returns its status.
pub(super) async fn change(
    x: &Exchange<'_>,
    app: &App,
    change: impl Fn(Option<&(Rollout, Seen)>, Wall) -> Result<Rollout, Fault>,
) -> Result<Json<RolloutStatus>, Fault> {
    let rollouts = rollouts(x)?;
    loop {
        let stored = rollouts.read(app).await.map_err(fault)?;
        let now = rollouts.0.now();
        let new = change(stored.as_ref(), now)?;
        if let Some((old, seen)) = &stored
            && *old == new
        {
            return Ok(Json(status_of(app, old, seen, now)));
        }
        let old = stored.as_ref().map(|(old, _)| old);
        if rollouts.replace(app, old, Some(&new)).await.map_err(fault)? {
            return Ok(Json(status_of(app, &new, &Seen::default(), now)));
        }
    }
}

pub(super) fn fault(failure: StoreFault) -> Fault {
    Fault::new(&codes::STORE, format!("the rollouts cannot be reached: {failure}"))
        .of_store(&failure)
}

pub(super) fn rollouts<'a>(x: &'a Exchange<'_>) -> Result<&'a Rollouts, Fault> {
    Rollouts::of(x.host).ok_or_else(|| Fault::new(&codes::STORE, "this runtime has no store"))
}

/// The versions of `app` that have an instance.
pub(super) fn versions(x: &Exchange<'_>, app: &App) -> BTreeSet<String> {
    instances(x.host, app).into_iter().flatten().map(|instance| instance.version).collect()
}

/// The versions of `app` that have a ready instance.
pub(super) fn ready_versions(x: &Exchange<'_>, app: &App) -> BTreeSet<String> {
    let ready = instances(x.host, app).into_iter().flatten().filter(|instance| instance.is_ready);
    ready.map(|instance| instance.version).collect()
}

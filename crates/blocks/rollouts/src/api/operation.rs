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

pub(super) fn named(x: &Exchange<'_>, name: &str) -> Result<App, Fault> {
    let (id, namespace) = name.split_once('.').unwrap_or((name, &x.host.namespace));
    let is_name = !id.is_empty()
        && !namespace.contains('.')
        && name.len() <= 320
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    is_name
        .then(|| app_of(namespace, id))
        .ok_or_else(|| malformed("an app is named by its id, or as ID.NAMESPACE"))
}

pub(super) fn shown(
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
    let outcomes = [("new", &seen.new), ("old", &seen.old)]
        .into_iter()
        .filter(|_| rollout.is_running())
        .flat_map(|(side, it)| {
            let ready = it.is_ready(now);
            let of_kind = move |(kind, it): (&str, crate::tables::Outcomes)| VersionOutcomes {
                side: side.to_owned(),
                ready,
                kind: kind.to_owned(),
                count: it.count,
                failed: it.failed,
                p99_ms: it.p99_ms(),
            };
            let listed = Kind::ALL.into_iter().filter_map(move |(kind, name)| match kind {
                Kind::Work(kind) if kind == WorkKind::Calls || has_had(kind) => {
                    Some((name, it.counts.of_work(kind)))
                }
                Kind::Events => Some((name, it.counts.events.clone())),
                _ => None,
            });
            listed.map(of_kind)
        });
    RolloutStatus {
        app: AppName::new(namespace, id).address_from(DEFAULT_NAMESPACE),
        version: rollout.version.clone(),
        phase: rollout.phase(),
        percent: rollout.percent(),
        steps: rollout.steps.iter().map(step).collect::<Vec<_>>().join(","),
        step: rollout.step + 1,
        started_at: rfc3339(Wall(rollout.started_ms)),
        since: rfc3339(Wall(rollout.since_ms)),
        waits_for: if let Next::Wait(what) = rollout.next(seen, now, None, false) {
            Some(what).filter(|text| !text.is_empty())
        } else {
            None
        },
        cause: rollout.cause.clone(),
        outcomes: outcomes.collect(),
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
        let found = rollouts.read(app).await.map_err(fault)?;
        let now = rollouts.0.now();
        let new = change(found.as_ref(), now)?;
        match &found {
            Some((old, seen)) if *old == new => return Ok(Json(shown(app, old, seen, now))),
            _ if rollouts
                .replace(app, found.as_ref().map(|(it, _)| it), Some(&new))
                .await
                .map_err(fault)? =>
            {
                return Ok(Json(shown(app, &new, &Seen::default(), now)));
            }
            _ => {}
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

/// The versions of `app` that have an instance, or a ready one.
pub(super) fn versions(x: &Exchange<'_>, app: &App, must_be_ready: bool) -> BTreeSet<String> {
    let all = instances(x.host, app).into_iter().flatten();
    all.filter(|(_, is_ready)| *is_ready || !must_be_ready).map(|(it, _)| it).collect()
}

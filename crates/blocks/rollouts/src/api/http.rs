//! The routes of rollouts.

use super::{
    codes,
    messages::{NewRollout, RolloutList, RolloutStatus, VersionOutcomes},
};
use crate::{
    counts::Kind,
    follow::{app_of, instances},
    progress::Next,
    seen::Seen,
    store::{Rollouts, fault},
    tables::{App, Phase, Rollout, Step},
};
use outrigger_calls::WorkKind;
use outrigger_kernel::{AppName, DEFAULT_NAMESPACE, Wall};
use outrigger_resilience::rollout::OUTCOMES_MIN;
use outrigger_resources::spellings;
use outrigger_server::{
    clock::{lifetime, rfc3339},
    errors::{Fault, malformed},
    http::{
        Exchange, Operation, Request,
        answer::{Empty, Json},
        route::Route,
    },
    routes,
};
use std::collections::BTreeSet;

const STEPS_MAX: usize = 20;
/// The longest time of a step, of baking and of waiting.
const TIME_MAX_MS: u64 = 366 * 24 * 3_600 * 1_000;

routes! {
    /// Returns the latest rollout of an app.
    GetRollout: Read GET ALPHA1 "rollouts/{app}" {
        console: Read,
        answer: Json<RolloutStatus>,
        handler: get,
    }
    /// Lists the latest rollout of each app.
    ListRollouts: Read GET ALPHA1 "rollouts" {
        console: Read,
        answer: Json<RolloutList>,
        handler: list,
    }
    /// Ends the current step, or the baking.
    PromoteRollout: Admin POST ALPHA1 "rollouts/{app}/promote" {
        console: Write,
        answer: Json<RolloutStatus>,
        handler: promote,
    }
    /// Rolls back; also after the rollout is done, while the old version is there.
    AbortRollout: Admin POST ALPHA1 "rollouts/{app}/abort" {
        console: Write,
        answer: Json<RolloutStatus>,
        handler: abort,
    }
    /// Deletes a rollout that has ended, so that all versions get work alike.
    ForgetRollout: Admin DELETE ALPHA1 "rollouts/{app}" {
        answer: Empty,
        handler: forget,
    }
}

/// The route [`super::start::StartRollout`], for clients that send no query.
#[derive(Debug)]
pub struct StartRollout;

impl Operation for StartRollout {
    const ROUTE: Route = super::start::StartRollout::ROUTE;
    const DESCRIPTION: &'static str = super::start::StartRollout::DESCRIPTION;
    const HEADERS: &'static [&'static str] = &[];
    const MEDIA_TYPE: &'static str = super::start::StartRollout::MEDIA_TYPE;
    type Path<T: Default> = [T; 1];
    type Query = ();
    type Json<'a> = NewRollout;
    type Answer = Json<RolloutStatus>;
}

fn named(x: &Exchange<'_>, name: &str) -> Result<App, Fault> {
    let (id, namespace) = name.split_once('.').unwrap_or((name, &x.host.namespace));
    let is_name = !id.is_empty()
        && !namespace.contains('.')
        && name.len() <= 320
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it));
    is_name
        .then(|| app_of(namespace, id))
        .ok_or_else(|| malformed("an app is named by its id, or as ID.NAMESPACE"))
}

fn millis(text: &str) -> Result<u64, Fault> {
    let time = if ["0", "0s", "0m"].contains(&text.trim()) {
        Some(Default::default())
    } else {
        lifetime(text.trim()).ok().flatten()
    };
    let time =
        time.and_then(|it| u64::try_from(it.as_millis()).ok()).filter(|it| *it <= TIME_MAX_MS);
    time.ok_or_else(|| malformed(&format!("{text:.40?} is no time of up to a year, such as 10m")))
}

fn steps(text: &str) -> Result<Vec<Step>, Fault> {
    let step = |it: &str| {
        let (share, time) = it.split_once(':').ok_or_else(|| {
            malformed(&format!("{it:.40?} is no step, such as 5%:10m or 0%:manual"))
        })?;
        let percent =
            spellings::percent(share.trim()).map_err(|why| malformed(&why.to_string()))?;
        // It may be meant as a fraction of 1, which is a hundred times as much.
        if percent > 0.0 && percent < 1.0 && !share.contains('%') {
            return Err(malformed(&format!(
                "the share of the step {it:.40?} needs a percent sign: write 5% for a twentieth, or {percent}% if so little is meant"
            )));
        }
        Ok(Step {
            percent,
            duration_ms: (time.trim() != "manual").then(|| millis(time)).transpose()?,
        })
    };
    let all = text.split(',').take(STEPS_MAX + 1).map(step).collect::<Result<Vec<_>, Fault>>()?;
    let is_valid = all.len() <= STEPS_MAX
        && all.is_sorted_by(|one, next| one.percent < next.percent)
        && all.iter().all(|it| (0.0..100.0).contains(&it.percent));
    is_valid.then_some(all).ok_or_else(|| malformed("there are up to 20 steps, with rising shares below 100 %; the time at 100 % is that of bake"))
}

fn shown((namespace, id): &App, rollout: &Rollout, seen: &Seen, now: Wall) -> RolloutStatus {
    let time = |ms: u64| {
        if ms.is_multiple_of(60_000) {
            format!("{}m", ms / 60_000)
        } else {
            format!("{}s", ms as f64 / 1_000.0)
        }
    };
    let step =
        |it: &Step| format!("{}%:{}", it.percent, it.duration_ms.map_or("manual".to_owned(), time));
    let has_had = |kind| {
        [&seen.new, &seen.old].iter().any(|it| it.counts.of_work(kind) != Default::default())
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
            Some(what).filter(|it| !it.is_empty())
        } else {
            None
        },
        cause: rollout.cause.clone(),
        outcomes: outcomes.collect(),
        losers: rollout.losers.clone(),
    }
}

fn not_found(app: &App) -> Fault {
    Fault::new(&codes::NOT_FOUND, format!("{} has had no rollout", app.1))
}

/// Replaces the record by what `change` makes of it, and returns its status.
async fn change(
    x: &Exchange<'_>,
    app: &App,
    change: impl Fn(Option<&(Rollout, Seen)>, Wall) -> Result<Rollout, Fault>,
) -> Result<Json<RolloutStatus>, Fault> {
    let rollouts = Rollouts::of(x.host)?;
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

fn plan(new: NewRollout) -> Result<Rollout, Fault> {
    let version = new.version.trim().to_owned();
    let outcomes_min = new.outcomes.unwrap_or(200).into();
    if !(1..=64).contains(&version.len()) || version.contains(char::is_control) {
        return Err(malformed("a version has 1 to 64 bytes"));
    } else if outcomes_min < OUTCOMES_MIN {
        return Err(malformed(&format!(
            "versions cannot be compared by fewer than {OUTCOMES_MIN} outcomes"
        )));
    }
    Ok(Rollout {
        steps: steps(&new.steps)?,
        bake_ms: millis(new.bake.as_deref().unwrap_or("10m"))?,
        ready_within_ms: millis(new.ready_within.as_deref().unwrap_or("10m"))?,
        outcomes_min,
        slo: new.slo,
        version,
        ..Rollout::default()
    })
}

/// The versions of `app` that have an instance, or a ready one.
fn versions(x: &Exchange<'_>, app: &App, must_be_ready: bool) -> BTreeSet<String> {
    let all = instances(x.host, app).into_iter().flatten();
    all.filter(|(_, is_ready)| *is_ready || !must_be_ready).map(|(it, _)| it).collect()
}

/// Whether starting `plan` is a retry of the start of `running`. One that asks for another SLO is not: nothing would watch that SLO.
fn repeats(plan: &Rollout, running: &Rollout) -> bool {
    plan.version == running.version
        && plan.steps == running.steps
        && plan.bake_ms == running.bake_ms
        && (plan.slo.is_none() || plan.slo == running.slo)
}

pub(super) async fn start(
    x: &Exchange<'_>,
    request: Request<'_, super::start::StartRollout>,
) -> Result<Json<RolloutStatus>, Fault> {
    let app = named(x, &request.path()?[0])?;
    let skips_workflow_check = request.query().skip_workflow_check.get() == Some("true");
    let plan = Rollout { skips_workflow_check, ..plan(request.json().await?)? };
    let conflict = |why: String| Fault::new(&codes::CONFLICT, why);
    let mut old = versions(x, &app, false);
    let mut ready = versions(x, &app, true);
    old.remove(&plan.version);
    let is_deployed = ready.remove(&plan.version);
    let mut page = None;
    let mut unknown_app = None;
    if let Some(slo) = &plan.slo {
        page = Box::pin(outrigger_insight::api::slos::page_of(x.host, slo)).await?;
        unknown_app = outrigger_insight::api::slos::unknown_app_of(x.host, slo).await?;
    }
    change(x, &app, |found, now| match found.map(|(it, _)| it) {
        Some(it) if it.is_running() && repeats(&plan, it) => Ok(it.clone()),
        Some(it) if it.is_running() => Err(conflict(format!(
            "another rollout, of {}, is running: wait for it, or abort it",
            it.version
        ))),
        // It has all work already, and a loser must not get any back.
        Some(it)
            if is_deployed
                && !it.losers.contains(&plan.version)
                && old.iter().all(|one| it.losers.contains(one)) =>
        {
            Ok(match it.version == plan.version {
                true => it.clone(),
                false => Rollout {
                    phase: Phase::Done.into(),
                    losers: it.losers.clone(),
                    ..plan.after(Some(it), now)
                },
            })
        }
        _ if old.is_empty() => Err(malformed(&format!(
            "no instance of {} with another version than {} is running: start the old version, or deploy a first one without a rollout; an app of another namespace is named as ID.NAMESPACE",
            app.1, plan.version
        ))),
        _ if let Some(why) = &unknown_app => Err(malformed(why)),
        _ if let Some(page) = &page => {
            Err(conflict(format!("the SLO {} pages already: {page}; see outrigger slo show", plan.slo())))
        }
        before => {
            let mut losers = before.map(|it| it.losers.clone()).unwrap_or_default();
            // A loser that does all the work has become the old version.
            let working = if ready.is_empty() { &old } else { &ready };
            let is_alone = working.iter().all(|it| losers.contains(it));
            losers.retain(|it| *it != plan.version && !(is_alone && working.contains(it)));
            let old = old.iter().filter(|it| !losers.contains(it)).cloned().collect();
            Ok(Rollout { old, losers, ..plan.after(before, now) })
        }
    })
    .await
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetRollout>,
) -> Result<Json<RolloutStatus>, Fault> {
    let app = named(x, &request.path()?[0])?;
    change(x, &app, |found, _| found.map(|(it, _)| it.clone()).ok_or_else(|| not_found(&app))).await
}

async fn list(x: &Exchange<'_>, _: Request<'_, ListRollouts>) -> Result<Json<RolloutList>, Fault> {
    let rollouts = Rollouts::of(x.host)?;
    let mut all = Vec::new();
    for (app, _) in rollouts.all().await.map_err(fault)?.0 {
        all.extend(
            rollouts
                .read(&app)
                .await
                .map_err(fault)?
                .map(|(it, seen)| shown(&app, &it, &seen, rollouts.0.now())),
        );
    }
    Ok(Json(RolloutList { rollouts: all }))
}

async fn promote(
    x: &Exchange<'_>,
    request: Request<'_, PromoteRollout>,
) -> Result<Json<RolloutStatus>, Fault> {
    let app = named(x, &request.path()?[0])?;
    Rollouts::of(x.host)?.wait_for_workflow_check(&app).await.map_err(fault)?;
    let conflict = |why: String| Err(Fault::new(&codes::CONFLICT, why));
    change(x, &app, |found, now| match found.ok_or_else(|| not_found(&app))? {
        (it, _) if it.phase() == Phase::Done => Ok(it.clone()),
        (it, _) if it.phase() == Phase::RolledBack => {
            conflict(format!("{} was rolled back: {}", it.version, it.cause()))
        }
        (it, seen)
            if it.phase() == Phase::Waiting
                || !versions(x, &app, true).contains(&it.version)
                || !seen.new.is_ready(now) && now.since(Wall(it.since_ms)).as_secs() > 1 =>
        {
            conflict(format!("no instance of {} is ready", it.version))
        }
        (it, seen) if it.promotes_unchecked(seen) => {
            conflict(format!("{} is still replaying the open workflows: try again", it.version))
        }
        (it, seen) => Ok(it.promoted(seen, now)),
    })
    .await
}

async fn abort(
    x: &Exchange<'_>,
    request: Request<'_, AbortRollout>,
) -> Result<Json<RolloutStatus>, Fault> {
    let app = named(x, &request.path()?[0])?;
    change(x, &app, |found, now| match found.ok_or_else(|| not_found(&app))? {
        (it, _) if it.phase() == Phase::RolledBack => Ok(it.clone()),
        (it, _)
            if it.phase() == Phase::Done
                && !versions(x, &app, true).iter().any(|one| it.old.contains(one)) =>
        {
            Err(Fault::new(
                &codes::CONFLICT,
                format!(
                    "{} has won, and no version that it has replaced is ready; for another, start a rollout",
                    it.version
                ),
            ))
        }
        (it, _) => {
            let is_alone = versions(x, &app, true).into_iter().eq([it.version.clone()]);
            let more = if is_alone {
                ", but no other version is ready: start one before you stop it"
            } else {
                ""
            };
            Ok(it.rolled_back(format!("an operator aborted it{more}"), now))
        }
    })
    .await
}

async fn forget(x: &Exchange<'_>, request: Request<'_, ForgetRollout>) -> Result<Empty, Fault> {
    let app = named(x, &request.path()?[0])?;
    let rollouts = Rollouts::of(x.host)?;
    let (found, _) = rollouts.read(&app).await.map_err(fault)?.ok_or_else(|| not_found(&app))?;
    let is_deleted =
        !found.is_running() && rollouts.replace(&app, Some(&found), None).await.map_err(fault)?;
    is_deleted
        .then_some(Empty)
        .ok_or_else(|| Fault::new(&codes::CONFLICT, "the rollout is running: abort it first"))
}

#[cfg(test)]
mod tests {
    use super::steps;

    #[test]
    fn a_share_below_one_needs_its_percent_sign() {
        assert!(steps("0.05:10m").unwrap_err().message().contains("0.05%"));
        assert_eq!(steps("0:manual,0.05%:10m,1:1m,2.5:1m").unwrap().len(), 4);
    }
}

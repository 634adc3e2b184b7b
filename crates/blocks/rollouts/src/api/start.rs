//! The route that starts a rollout. [`super::http::StartRollout`] is the same without a query, as in release 0.4.

use super::{
    codes,
    messages::{NewRollout, RolloutStatus},
    operation::{change, parse_app, ready_versions, versions},
};
use crate::tables::{Phase, Rollout, Step};
use outrigger_resilience::rollout::OUTCOMES_MIN;
use outrigger_resources::spellings;
use outrigger_server::{
    clock::lifetime,
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, query::Parameter},
    parameters, routes,
};

const STEPS_MAX: usize = 20;
/// The longest time of a step, of baking and of waiting.
const TIME_MAX_MS: u64 = 366 * 24 * 3_600 * 1_000;

routes! {
    /// Starts the rollout of a version, before its instances are deployed. A repeat returns the one that runs.
    StartRollout: Admin POST ALPHA1 "rollouts/{app}" {
        query: StartQuery,
        json: NewRollout,
        answer: Json<RolloutStatus>,
        handler: start,
    }
}

parameters! {
    /// How a rollout is started.
    StartQuery {
        /// With `true`, the new version need not replay the open workflows.
        skip_workflow_check: Parameter<bool> = "skipWorkflowCheck",
    }
}

fn millis(text: &str) -> Result<u64, Fault> {
    let time = if ["0", "0s", "0m"].contains(&text.trim()) {
        Some(Default::default())
    } else {
        lifetime(text.trim()).ok().flatten()
    };
    let time = time
        .and_then(|time| u64::try_from(time.as_millis()).ok())
        .filter(|millis| *millis <= TIME_MAX_MS);
    time.ok_or_else(|| malformed(&format!("{text:.40?} is no time of up to a year, such as 10m")))
}

pub(super) fn steps(text: &str) -> Result<Vec<Step>, Fault> {
    let step = |text: &str| {
        let (share, time) = text.split_once(':').ok_or_else(|| {
            malformed(&format!("{text:.40?} is no step, such as 5%:10m or 0%:manual"))
        })?;
        let percent =
            spellings::percent(share.trim()).map_err(|why| malformed(&why.to_string()))?;

        // It may be meant as a fraction of 1, which is a hundred times as much.
        if percent > 0.0 && percent < 1.0 && !share.contains('%') {
            return Err(malformed(&format!(
                "the share of the step {text:.40?} needs a percent sign: write 5% for a twentieth, or {percent}% if so little is meant"
            )));
        }
        Ok(Step {
            percent,
            duration_ms: (time.trim() != "manual").then(|| millis(time)).transpose()?,
        })
    };

    let steps = text.split(',').take(STEPS_MAX + 1).map(step).collect::<Result<Vec<_>, Fault>>()?;
    let is_valid = steps.len() <= STEPS_MAX
        && steps.is_sorted_by(|step, next| step.percent < next.percent)
        && steps.iter().all(|step| (0.0..100.0).contains(&step.percent));
    if !is_valid {
        return Err(malformed(
            "there are up to 20 steps, with rising shares below 100 %; the time at 100 % is that of bake",
        ));
    }
    Ok(steps)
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

/// Whether starting `plan` is a retry of the start of `running`. One that asks for another SLO is not: nothing would watch that SLO.
fn repeats(plan: &Rollout, running: &Rollout) -> bool {
    plan.version == running.version
        && plan.steps == running.steps
        && plan.bake_ms == running.bake_ms
        && (plan.slo.is_none() || plan.slo == running.slo)
}

async fn start(
    x: &Exchange<'_>,
    request: Request<'_, StartRollout>,
) -> Result<Json<RolloutStatus>, Fault> {
    let app = parse_app(x, &request.path()?[0])?;
    let (_, app_id) = &app;
    let skips_workflow_check = request.query().skip_workflow_check.get() == Some("true");
    let plan = Rollout { skips_workflow_check, ..plan(request.json().await?)? };
    let conflict = |why: String| Fault::new(&codes::CONFLICT, why);
    let mut old = versions(x, &app);
    let mut ready = ready_versions(x, &app);
    old.remove(&plan.version);

    let is_deployed = ready.remove(&plan.version);
    let mut page = None;
    let mut unknown_app = None;
    if let Some(slo) = &plan.slo {
        page = Box::pin(outrigger_insight::api::slos::page_of(x.host, slo)).await?;
        unknown_app = outrigger_insight::api::slos::unknown_app_of(x.host, slo).await?;
    }

    change(x, &app, |stored, now| match stored.map(|(latest, _)| latest) {
        Some(latest) if latest.is_running() && repeats(&plan, latest) => Ok(latest.clone()),
        Some(latest) if latest.is_running() => Err(conflict(format!(
            "another rollout, of {}, is running: wait for it, or abort it",
            latest.version
        ))),
        // It has all work already, and a loser must not get any back.
        Some(latest)
            if is_deployed
                && !latest.losers.contains(&plan.version)
                && old.iter().all(|version| latest.losers.contains(version)) =>
        {
            if latest.version == plan.version {
                return Ok(latest.clone());
            }
            let losers = latest.losers.clone();
            Ok(Rollout { phase: Phase::Done.into(), losers, ..plan.after(Some(latest), now) })
        }
        _ if old.is_empty() => Err(malformed(&format!(
            "no instance of {app_id} with another version than {} is running: start the old version, or deploy a first one without a rollout; an app of another namespace is named as ID.NAMESPACE",
            plan.version
        ))),
        _ if let Some(why) = &unknown_app => Err(malformed(why)),
        _ if let Some(page) = &page => {
            Err(conflict(format!("the SLO {} pages already: {page}; see outrigger slo show", plan.slo())))
        }
        before => {
            let mut losers = before.map(|rollout| rollout.losers.clone()).unwrap_or_default();
            // A loser that does all the work has become the old version.
            let working = if ready.is_empty() { &old } else { &ready };
            let is_alone = working.iter().all(|version| losers.contains(version));
            losers.retain(|loser| *loser != plan.version && !(is_alone && working.contains(loser)));
            let old = old.iter().filter(|version| !losers.contains(version)).cloned().collect();
            Ok(Rollout { old, losers, ..plan.after(before, now) })
        }
    })
    .await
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

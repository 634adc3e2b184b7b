//! The routes of rollouts.

use super::{
    codes,
    messages::{NewRollout, RolloutList, RolloutStatus},
    operation::{change, fault, parse_app, ready_versions, rollouts, status_of},
};
use crate::tables::{App, Phase};
use outrigger_kernel::Wall;
use outrigger_server::{
    errors::Fault,
    http::{
        Exchange, Operation, Request,
        answer::{Empty, Json},
        route::Route,
    },
    routes,
};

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

fn not_found((_, app_id): &App) -> Fault {
    Fault::new(&codes::NOT_FOUND, format!("{app_id} has had no rollout"))
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetRollout>,
) -> Result<Json<RolloutStatus>, Fault> {
    let app = parse_app(x, &request.path()?[0])?;
    change(x, &app, |stored, _| {
        stored.map(|(rollout, _)| rollout.clone()).ok_or_else(|| not_found(&app))
    })
    .await
}

async fn list(x: &Exchange<'_>, _: Request<'_, ListRollouts>) -> Result<Json<RolloutList>, Fault> {
    let rollouts = rollouts(x)?;
    let (stored, _) = rollouts.all().await.map_err(fault)?;
    let mut statuses = Vec::new();
    for (app, _) in stored {
        if let Some((rollout, seen)) = rollouts.read(&app).await.map_err(fault)? {
            statuses.push(status_of(&app, &rollout, &seen, rollouts.0.now()));
        }
    }
    Ok(Json(RolloutList { rollouts: statuses }))
}

async fn promote(
    x: &Exchange<'_>,
    request: Request<'_, PromoteRollout>,
) -> Result<Json<RolloutStatus>, Fault> {
    let app = parse_app(x, &request.path()?[0])?;
    rollouts(x)?.wait_for_workflow_check(&app).await.map_err(fault)?;
    let conflict = |why: String| Err(Fault::new(&codes::CONFLICT, why));
    change(x, &app, |stored, now| match stored.ok_or_else(|| not_found(&app))? {
        (rollout, _) if rollout.phase() == Phase::Done => Ok(rollout.clone()),
        (rollout, _) if rollout.phase() == Phase::RolledBack => {
            conflict(format!("{} was rolled back: {}", rollout.version, rollout.cause()))
        }
        (rollout, seen)
            if rollout.phase() == Phase::Waiting
                || !ready_versions(x, &app).contains(&rollout.version)
                || !seen.new.is_ready(now) && now.since(Wall(rollout.since_ms)).as_secs() > 1 =>
        {
            conflict(format!("no instance of {} is ready", rollout.version))
        }
        (rollout, seen) if rollout.promotes_unchecked(seen) => conflict(format!(
            "{} is still replaying the open workflows: try again",
            rollout.version
        )),
        (rollout, seen) => Ok(rollout.promoted(seen, now)),
    })
    .await
}

async fn abort(
    x: &Exchange<'_>,
    request: Request<'_, AbortRollout>,
) -> Result<Json<RolloutStatus>, Fault> {
    let app = parse_app(x, &request.path()?[0])?;
    change(x, &app, |stored, now| match stored.ok_or_else(|| not_found(&app))? {
        (rollout, _) if rollout.phase() == Phase::RolledBack => Ok(rollout.clone()),
        (rollout, _)
            if rollout.phase() == Phase::Done
                && !ready_versions(x, &app).iter().any(|version| rollout.old.contains(version)) =>
        {
            Err(Fault::new(
                &codes::CONFLICT,
                format!(
                    "{} has won, and no version that it has replaced is ready; for another, start a rollout",
                    rollout.version
                ),
            ))
        }
        (rollout, _) => {
            let is_alone = ready_versions(x, &app).into_iter().eq([rollout.version.clone()]);
            let more = if is_alone {
                ", but no other version is ready: start one before you stop it"
            } else {
                ""
            };
            Ok(rollout.rolled_back(format!("an operator aborted it{more}"), now))
        }
    })
    .await
}

async fn forget(x: &Exchange<'_>, request: Request<'_, ForgetRollout>) -> Result<Empty, Fault> {
    let app = parse_app(x, &request.path()?[0])?;
    let rollouts = rollouts(x)?;
    let (stored, _) = rollouts.read(&app).await.map_err(fault)?.ok_or_else(|| not_found(&app))?;
    let is_deleted =
        !stored.is_running() && rollouts.replace(&app, Some(&stored), None).await.map_err(fault)?;
    if !is_deleted {
        return Err(Fault::new(&codes::CONFLICT, "the rollout is running: abort it first"));
    }
    Ok(Empty)
}

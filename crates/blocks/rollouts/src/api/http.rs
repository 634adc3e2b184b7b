//! The routes of rollouts.

use super::{
    codes,
    messages::{NewRollout, RolloutList, RolloutStatus},
    operation::{change, fault, named, rollouts, shown, versions},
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

fn not_found(app: &App) -> Fault {
    Fault::new(&codes::NOT_FOUND, format!("{} has had no rollout", app.1))
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetRollout>,
) -> Result<Json<RolloutStatus>, Fault> {
    let app = named(x, &request.path()?[0])?;
    change(x, &app, |found, _| found.map(|(it, _)| it.clone()).ok_or_else(|| not_found(&app))).await
}

async fn list(x: &Exchange<'_>, _: Request<'_, ListRollouts>) -> Result<Json<RolloutList>, Fault> {
    let rollouts = rollouts(x)?;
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
    rollouts(x)?.wait_for_workflow_check(&app).await.map_err(fault)?;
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
    let rollouts = rollouts(x)?;
    let (found, _) = rollouts.read(&app).await.map_err(fault)?.ok_or_else(|| not_found(&app))?;
    let is_deleted =
        !found.is_running() && rollouts.replace(&app, Some(&found), None).await.map_err(fault)?;
    is_deleted
        .then_some(Empty)
        .ok_or_else(|| Fault::new(&codes::CONFLICT, "the rollout is running: abort it first"))
}

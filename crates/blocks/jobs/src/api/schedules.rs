//! Pausing, running and backfilling jobs over HTTP.
//!
//! These routes are not below `jobs/`, where every path is the name of a job.

use super::{
    controls::{BackfillBody, NEXT_TIMES, ScheduleControls, refusal, shown_time},
    operation::{fault, find},
};
use crate::{
    orders::JobOrderError,
    tables::{Job, Steering},
    timetable::{Backfill, Order},
};
use outrigger_server::{
    errors::{Fault, malformed},
    http::{Exchange, Operation, Request, answer::Json, query::Parameter},
    parameters, routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

routes! {
    /// Lists the jobs that are paused.
    ListPausedJobs: Read GET ALPHA1 "job-schedules" {
        api: "jobs",
        console: Read,
        answer: Json<PausedJobs>,
        handler: paused,
    }
    /// Returns the next times of a job, its pause, its backfill, and the times that it has skipped.
    GetJobSchedule: Read GET ALPHA1 "job-schedules/{name+}" {
        api: "jobs",
        console: Read,
        answer: Json<JobSchedule>,
        handler: get,
    }
    /// Pauses a job. Its times are skipped until it is resumed, also if it is overwritten meanwhile.
    PauseJob: App POST ALPHA1 "job-schedules/{name+}/pause" {
        api: "jobs",
        console: Write,
        query: JobPauseQuery,
        answer: Json<JobSchedule>,
        handler: pause,
    }
    /// Resumes a paused job.
    ResumeJob: App POST ALPHA1 "job-schedules/{name+}/resume" {
        api: "jobs",
        console: Write,
        answer: Json<JobSchedule>,
        handler: |x, request| order(x, request, Order::Resume),
    }
    /// Calls a job once more, as soon as no other call of it is in progress.
    RunJob: App POST ALPHA1 "job-schedules/{name+}/run" {
        api: "jobs",
        console: Write,
        answer: Json<JobSchedule>,
        handler: |x, request| order(x, request, Order::Run),
    }
    /// Calls a job for each of its times in a range, one after the other.
    BackfillJob: App POST ALPHA1 "job-schedules/{name+}/backfill" {
        api: "jobs",
        console: Write,
        json: BackfillBody<'a>,
        answer: Json<JobSchedule>,
        handler: backfill,
    }
    /// Makes no more calls for the backfill of a job.
    CancelJobBackfill: App DELETE ALPHA1 "job-schedules/{name+}/backfill" {
        api: "jobs",
        console: Write,
        answer: Json<JobSchedule>,
        handler: |x, request| order(x, request, Order::CancelBackfill),
    }
}

parameters! {
    /// How a job is paused.
    JobPauseQuery {
        /// A note for other operators.
        reason: Parameter = "reason",
    }
}

/// When a job is called.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct JobSchedule {
    /// The name of the job.
    pub name: String,
    /// Its next times; none while it is paused.
    pub next_times: Vec<String>,
    /// Its pause, its backfill, and what it has skipped.
    pub controls: ScheduleControls,
}

/// The jobs that are paused.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PausedJobs {
    /// Their names.
    pub paused: Vec<String>,
}

async fn paused(
    x: &Exchange<'_>,
    _: Request<'_, ListPausedJobs>,
) -> Result<Json<PausedJobs>, Fault> {
    let mut steerings = find(x.host)?.steerings("").await.map_err(|error| fault(&error))?;
    steerings.retain(|_, steering| steering.controls.paused().is_some());
    Ok(Json(PausedJobs { paused: steerings.into_keys().collect() }))
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetJobSchedule>,
) -> Result<Json<JobSchedule>, Fault> {
    let [name] = request.path()?;
    shown(x, &name).await
}

async fn pause(
    x: &Exchange<'_>,
    request: Request<'_, PauseJob>,
) -> Result<Json<JobSchedule>, Fault> {
    let reason = request.query().reason.get().unwrap_or_default().to_owned();
    order(x, request, Order::Pause(reason)).await
}

async fn backfill(
    x: &Exchange<'_>,
    request: Request<'_, BackfillJob>,
) -> Result<Json<JobSchedule>, Fault> {
    let [name] = request.path()?;
    let body = request.json().await?;
    if body.concurrency.is_some_and(|count| count != 1) {
        return Err(malformed("a job makes one call at a time, so its concurrency can only be 1"));
    }
    let (job, steering) = find(x.host)?.get_steered(&name).await.map_err(|error| fault(&error))?;
    if job.schedule.is_empty() {
        return Err(malformed(&format!(
            "the job {name} runs once, so it has no times to backfill"
        )));
    }

    let range = body.range(&*x.host.world, &job.schedule)?;
    let backfill = Backfill::plan(&job.schedule, steering.known_time(&job), &range, 1);
    let backfill = backfill.map_err(refusal)?;
    if body.dry_run == Some(true) {
        let mut shown = schedule_of(&name, Some(&job), &steering);
        shown.0.controls.show_plan(&backfill);
        return Ok(shown);
    }
    give(x, &name, &Order::Backfill(backfill)).await
}

async fn order<'a, O>(
    x: &Exchange<'_>,
    request: Request<'a, O>,
    order: Order,
) -> Result<Json<JobSchedule>, Fault>
where
    O: Operation<Path<Cow<'a, str>> = [Cow<'a, str>; 1]>,
{
    let [name] = &request.path()?;
    give(x, name, &order).await
}

async fn give(x: &Exchange<'_>, name: &str, order: &Order) -> Result<Json<JobSchedule>, Fault> {
    crate::operations::check(name).map_err(|error| fault(&error))?;
    let ordered = find(x.host)?.order(name, order).await;
    let (job, steering) = ordered.map_err(|error| match error {
        JobOrderError::Job(error) => fault(&error),
        JobOrderError::Order(error) => refusal(error),
    })?;
    Ok(schedule_of(name, job.as_ref(), &steering))
}

async fn shown(x: &Exchange<'_>, name: &str) -> Result<Json<JobSchedule>, Fault> {
    let (job, steering) = find(x.host)?.get_steered(name).await.map_err(|error| fault(&error))?;
    Ok(schedule_of(name, Some(&job), &steering))
}

/// `job` is `None` if it has just ended.
fn schedule_of(name: &str, job: Option<&Job>, steering: &Steering) -> Json<JobSchedule> {
    let next_times = job.into_iter().flat_map(|job| steering.next_times(job, NEXT_TIMES));
    Json(JobSchedule {
        name: name.to_owned(),
        next_times: next_times.map(shown_time).collect(),
        controls: (&steering.controls).into(),
    })
}

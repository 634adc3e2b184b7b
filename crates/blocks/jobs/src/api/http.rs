//! Jobs over HTTP.

use super::{
    codes, data,
    messages::{JobBody, JobFailurePolicy, JobPage, JobResult, JobSelection, PolicyBody, ShownJob},
    operation::{fault, find, timed, written_times},
};
use crate::{
    operations::NewJob,
    tables::{FailurePolicy, Job, Missed, Steering, WrittenTimes},
};
use outrigger_kernel::{Wall, whole_millis};
use outrigger_resources::spellings;
use outrigger_server::{
    clock::rfc3339,
    errors::{Fault, malformed},
    http::{
        Exchange, Request,
        answer::{Empty, Json},
    },
    routes,
};
use serde_json::Value;
use std::time::Duration;

routes! {
    /// Adds a job. The app gets `POST /job/{name}` whenever it is due.
    ScheduleJob: App WRITE V1_AND_ALPHA1 "jobs/{name+}" {
        json: JobBody<'a>,
        answer: Empty,
        handler: add,
    }
    /// Lists the app's jobs, in pages.
    ListJobs: Read GET ALPHA1 "jobs" {
        console: Read,
        query: JobSelection,
        answer: Json<JobPage>,
        handler: list,
    }
    /// Returns a job.
    GetJob: Read GET V1_AND_ALPHA1 "jobs/{name+}" {
        console: Read,
        answer: Json<ShownJob>,
        handler: get,
    }
    /// Removes a job.
    DeleteJob: App DELETE V1_AND_ALPHA1 "jobs/{name+}" {
        answer: Empty,
        handler: delete,
    }
}

async fn add(x: &Exchange<'_>, request: Request<'_, ScheduleJob>) -> Result<Empty, Fault> {
    let [name] = request.path()?;
    let parsed = request.json().await?;
    if parsed.name.is_some_and(|given| given != name) {
        let message = "the job name in the body differs from the one in the path";
        return Err(Fault::new(&codes::JOB_NAME, message));
    }

    let (missed, window) = parsed.missed.as_deref().map(missed).transpose()?.unzip();
    let data = data::stored(parsed.content)
        .map_err(|error| malformed(&format!("could not read the job's data: {error}")))?;
    let now = x.host.world.wall();
    let new = NewJob {
        schedule: parsed.schedule.filter(|text| !text.is_empty()),
        repeats: count("repeats", parsed.repeats)?,
        data,
        is_json: true,
        failure_policy: parsed.failure_policy.map(failure_policy).transpose()?,
        missed,
        ..timed(now, WrittenTimes { due: parsed.due, ends: parsed.ends })?
    };

    let overwrite = parsed.overwrite.unwrap_or_default();
    let added = find(x.host)?.add_within(now, &name, (new, window.flatten()), overwrite).await;
    added.map_err(|error| fault(&error))?;
    Ok(Empty)
}

/// Reads which missed calls are made up for, and the window for that.
fn missed(given: &str) -> Result<(Missed, Option<Duration>), Fault> {
    match &*given.to_ascii_lowercase() {
        "once" => Ok((Missed::Once, None)),
        "all" => Ok((Missed::All, None)),
        "none" => Ok((Missed::None, None)),
        other => match spellings::duration(other) {
            Ok(window) if !window.is_zero() => Ok((Missed::All, Some(window))),
            _ => Err(malformed(&format!(
                "missed is once, all, none or a window such as 6h, not {other:?}"
            ))),
        },
    }
}

/// A string without its quotes, or any other value as JSON.
fn unquoted(given: &Value) -> String {
    given.as_str().map_or_else(|| given.to_string(), ToOwned::to_owned)
}

/// Reads a count, which may be in quotes, as in Protobuf's JSON.
fn count(field: &str, given: Option<Value>) -> Result<Option<u32>, Fault> {
    let wrong = |given| format!("{field} is a whole number from 0 to {}, not {given}", u32::MAX);
    given.map(|given| unquoted(&given).parse().map_err(|_| malformed(&wrong(given)))).transpose()
}

/// Reads a failure policy.
///
/// # Errors
/// If it is malformed.
pub fn failure_policy(given: PolicyBody<'_>) -> Result<FailurePolicy, Fault> {
    let constant = match (given.constant, given.drop) {
        (None, _) => return Ok(FailurePolicy { retries: Some(0), pause_ms: 0 }),
        (Some(constant), None) => constant,
        (Some(_), Some(_)) => {
            return Err(malformed("failurePolicy has drop or constant, not both"));
        }
    };
    let pause = constant.interval.map(|given| spellings::duration(&unquoted(&given))).transpose();
    let pause = pause.map_err(|error| malformed(&error.to_string()))?.unwrap_or_default();
    let pause_ms = whole_millis(pause);
    Ok(FailurePolicy { retries: count("maxRetries", constant.retries)?, pause_ms })
}

fn shown(name: &str, job: &Job, steering: &Steering) -> ShownJob {
    let failure_policy = match job.failure_policy.unwrap_or_default() {
        FailurePolicy { retries: Some(0), .. } => JobFailurePolicy::Drop {},
        FailurePolicy { retries, pause_ms } => JobFailurePolicy::Constant {
            interval: format!("{}s", pause_ms as f64 / 1_000.0),
            max_retries: retries,
        },
    };
    let last_result = job.last.as_ref().map(|last| JobResult {
        time: rfc3339(Wall(last.ended_ms)),
        status: if last.failure.is_some() { "failed" } else { "succeeded" }.to_owned(),
        error: last.failure.clone(),
        attempt: last.attempt,
    });

    let WrittenTimes { due, ends } = written_times(job);
    let missed = match job.missed() {
        Missed::Once => None,
        Missed::All => Some(
            steering
                .window()
                .map_or_else(|| "all".to_owned(), |window| format!("{}s", window.as_secs_f64())),
        ),
        Missed::None => Some("none".to_owned()),
    };

    ShownJob {
        name: name.to_owned(),
        schedule: Some(job.schedule.clone()).filter(|text| !text.is_empty()),
        due_time: due,
        repeats: Some(job.repeats).filter(|count| *count > 0),
        ttl: ends,
        failure_policy,
        next_time: steering.next_time(job).map(rfc3339),
        running_since: job.claim.as_ref().map(|claim| rfc3339(Wall(claim.since_ms))),
        last_result,
        data: data::shown(job),
        missed,
    }
}

async fn get(x: &Exchange<'_>, request: Request<'_, GetJob>) -> Result<Json<ShownJob>, Fault> {
    let [name] = request.path()?;
    let (job, steering) = find(x.host)?.get_steered(&name).await.map_err(|error| fault(&error))?;
    Ok(Json(shown(&name, &job, &steering)))
}

async fn list(x: &Exchange<'_>, request: Request<'_, ListJobs>) -> Result<Json<JobPage>, Fault> {
    let JobSelection { prefix, after } = request.query();
    let listing = find(x.host)?.list(prefix.get().unwrap_or_default(), after.get());
    let page = listing.await.map_err(|error| fault(&error))?;
    let first = page.jobs.first().map_or("", |(name, _)| name.as_str());
    let mut steerings = find(x.host)?.steerings(first).await.map_err(|error| fault(&error))?;
    let jobs = page
        .jobs
        .iter()
        .map(|(name, job)| shown(name, job, &steerings.remove(name).unwrap_or_default()))
        .collect();
    Ok(Json(JobPage { jobs, next: page.next }))
}

async fn delete(x: &Exchange<'_>, request: Request<'_, DeleteJob>) -> Result<Empty, Fault> {
    let [name] = request.path()?;
    find(x.host)?.delete(&name).await.map_err(|error| fault(&error))?;
    Ok(Empty)
}

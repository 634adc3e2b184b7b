//! Jobs over HTTP.

use super::{
    data,
    operation::{fault, find, timed, written_times},
};
use crate::{
    clock::rfc3339,
    errors::{Fault, catalogue, malformed},
    server::http::{
        Exchange, Reply, empty,
        json::{any_case, json, parse},
        route::{ALPHA1, DELETE, GET, Route, V1_AND_ALPHA1, WRITE, app_route},
    },
};
use outrigger_calls::Body;
use outrigger_jobs::{FailurePolicy, Job, Missed, NewJob, WrittenTimes};
use outrigger_kernel::Wall;
use outrigger_resources::spellings;
use serde::Serialize;
use serde_json::{Value, json, value::RawValue};

pub(crate) static ROUTES: &[Route] = &[
    app_route(WRITE, V1_AND_ALPHA1, "jobs/{name+}", "ScheduleJob", |x, body| {
        Box::pin(add(x, body))
    }),
    app_route(GET, ALPHA1, "jobs", "ListJobs", |x, _| Box::pin(list(x))),
    app_route(GET, V1_AND_ALPHA1, "jobs/{name+}", "GetJob", |x, _| Box::pin(get(x))),
    app_route(DELETE, V1_AND_ALPHA1, "jobs/{name+}", "DeleteJob", |x, _| Box::pin(delete(x))),
];

any_case! {
    /// `POST jobs/{name}`.
    JobBody<'a> besides ["@type"] {
        name: String = "name",
        schedule: String = "schedule",
        due: String = "dueTime" | "due_time",
        repeats: Value = "repeats",
        ends: String = "ttl",
        content: &'a RawValue = "data",
        overwrite: bool = "overwrite",
        failure_policy: PolicyBody<'a> = "failurePolicy" | "failure_policy",
        missed: String = "missed",
    }
}

any_case! {
    PolicyBody<'a> besides [] {
        drop: serde_json::Map<String, Value> = "drop",
        constant: ConstantBody<'a> = "constant",
    }
}

any_case! {
    ConstantBody<'a> besides [] {
        interval: Value = "interval",
        retries: Value = "maxRetries" | "max_retries",
    }
}

async fn add(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [name, _] = x.names()?;
    let body = x.read(body).await?;
    let parsed: JobBody<'_> = parse(&body)?;
    if parsed.name.is_some_and(|given| given != name) {
        let message = "the job name in the body differs from the one in the path";
        return Err(Fault::new(&catalogue::JOB_NAME, message));
    }
    let missed = match parsed.missed.as_deref().map(str::to_ascii_lowercase).as_deref() {
        None => None,
        Some("once") => Some(Missed::Once),
        Some("all") => Some(Missed::All),
        Some("none") => Some(Missed::None),
        Some(other) => {
            return Err(malformed(&format!("missed is once, all or none, not {other:?}")));
        }
    };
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
    let added =
        find(x.host)?.add_as_of(now, &name, new, parsed.overwrite.unwrap_or_default()).await;
    added.map_err(|error| fault(&error))?;
    Ok(empty())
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

fn failure_policy(given: PolicyBody<'_>) -> Result<FailurePolicy, Fault> {
    let constant = match (given.constant, given.drop) {
        (None, _) => return Ok(FailurePolicy { retries: Some(0), pause_ms: 0 }),
        (Some(constant), None) => constant,
        (Some(_), Some(_)) => {
            return Err(malformed("failurePolicy has drop or constant, not both"));
        }
    };
    let pause = constant.interval.map(|given| spellings::duration(&unquoted(&given))).transpose();
    let pause = pause.map_err(|error| malformed(&error.to_string()))?.unwrap_or_default();
    let pause_ms = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX);
    Ok(FailurePolicy { retries: count("maxRetries", constant.retries)?, pause_ms })
}

/// A job in its wire form.
#[derive(Serialize)]
struct ShownJob {
    #[serde(flatten)]
    fields: Value,
    data: Option<Box<RawValue>>,
}

#[derive(Serialize)]
struct ShownPage {
    jobs: Vec<ShownJob>,
    next: Option<String>,
}

fn to_json(name: &str, job: &Job) -> ShownJob {
    let policy = job.failure_policy.unwrap_or_default();
    let policy = if policy.retries == Some(0) {
        json!({ "drop": {} })
    } else {
        let interval = format!("{}s", policy.pause_ms as f64 / 1_000.0);
        json!({ "constant": { "interval": interval, "maxRetries": policy.retries } })
    };
    let last = job.last.as_ref().map(|last| {
        without_nulls(json!({
            "time": rfc3339(Wall(last.ended_ms)),
            "status": if last.failure.is_some() { "failed" } else { "succeeded" },
            "error": last.failure,
            "attempt": last.attempt,
        }))
    });
    let WrittenTimes { due, ends } = written_times(job);
    let fields = json!({
        "name": name,
        "schedule": Some(&job.schedule).filter(|text| !text.is_empty()),
        "dueTime": due,
        "repeats": Some(job.repeats).filter(|count| *count > 0),
        "ttl": ends,
        "failurePolicy": policy,
        "nextTime": job.next_time().map(rfc3339),
        "runningSince": job.claim.as_ref().map(|claim| rfc3339(Wall(claim.since_ms))),
        "lastResult": last,
    });
    ShownJob { fields: without_nulls(fields), data: data::shown(job) }
}

fn without_nulls(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    object
}

async fn get(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [name, _] = x.names()?;
    let job = find(x.host)?.get(&name).await.map_err(|error| fault(&error))?;
    json(&to_json(&name, &job))
}

async fn list(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let prefix = x.query.get("prefix").unwrap_or_default();
    let after = x.query.get("after");
    let page =
        find(x.host)?.list(&prefix, after.as_deref()).await.map_err(|error| fault(&error))?;
    let jobs = page.jobs.iter().map(|(name, job)| to_json(name, job)).collect();
    json(&ShownPage { jobs, next: page.next })
}

async fn delete(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [name, _] = x.names()?;
    find(x.host)?.delete(&name).await.map_err(|error| fault(&error))?;
    Ok(empty())
}

//! Jobs over HTTP.

use super::{
    deliver::{VALUE, json_data},
    operation::{fault, find, parse_time},
};
use crate::{
    clock::rfc3339,
    errors::{Fault, catalogue, malformed},
    events::convert,
    server::http::{
        Exchange, Reply, empty,
        json::{any_case, json, parse},
        route::{ALPHA1, DELETE, GET, Route, V1_AND_ALPHA1, WRITE, route},
    },
};
use outrigger_calls::Body;
use outrigger_jobs::{FailurePolicy, Job, Missed, NewJob};
use outrigger_kernel::Wall;
use outrigger_resources::spellings;
use prost::Message;
use serde_json::{Value, json};

pub(crate) static ROUTES: &[Route] = &[
    route(WRITE, V1_AND_ALPHA1, "jobs/{name+}", "ScheduleJob", |x, body| Box::pin(add(x, body))),
    route(GET, ALPHA1, "jobs", "ListJobs", |x, _| Box::pin(list(x))),
    route(GET, V1_AND_ALPHA1, "jobs/{name+}", "GetJob", |x, _| Box::pin(get(x))),
    route(DELETE, V1_AND_ALPHA1, "jobs/{name+}", "DeleteJob", |x, _| Box::pin(delete(x))),
];

any_case! {
    /// `POST jobs/{name}`.
    JobBody<'a> besides ["@type"] {
        name: String = "name",
        schedule: String = "schedule",
        due: String = "dueTime",
        repeats: u32 = "repeats",
        ends: String = "ttl",
        content: Value = "data",
        overwrite: bool = "overwrite",
        failure_policy: Value = "failurePolicy",
        missed: String = "missed",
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
    let world = &*x.host.world;
    let missed = match parsed.missed.as_deref().map(str::to_ascii_lowercase).as_deref() {
        None => None,
        Some("once") => Some(Missed::Once),
        Some("all") => Some(Missed::All),
        Some("none") => Some(Missed::None),
        Some(other) => {
            return Err(malformed(&format!("missed is once, all or none, not {other:?}")));
        }
    };
    let new = NewJob {
        schedule: parsed.schedule.filter(|text| !text.is_empty()),
        due: parsed.due.map(|text| parse_time(world, &text)).transpose()?,
        repeats: parsed.repeats,
        ends: parsed.ends.map(|text| parse_time(world, &text)).transpose()?,
        data_type: VALUE.to_owned(),
        data: convert(parsed.content.unwrap_or_default()).encode_to_vec(),
        failure_policy: parsed.failure_policy.as_ref().map(failure_policy).transpose()?,
        missed,
    };
    let added = find(x.host)?.add(&name, new, parsed.overwrite.unwrap_or_default()).await;
    added.map_err(|error| fault(&error))?;
    Ok(empty())
}

fn failure_policy(given: &Value) -> Result<FailurePolicy, Fault> {
    let constant = &given["constant"];
    if !constant.is_object() {
        return if given["drop"].is_object()
            || given.as_object().is_some_and(serde_json::Map::is_empty)
        {
            Ok(FailurePolicy { retries: Some(0), pause_ms: 0 })
        } else {
            Err(malformed("failurePolicy has drop, or constant with interval and maxRetries"))
        };
    }
    let pause = match &constant["interval"] {
        Value::Null => 0,
        given => {
            let text = given.as_str().map_or_else(|| given.to_string(), ToOwned::to_owned);
            let pause =
                spellings::duration(&text).map_err(|error| malformed(&error.to_string()))?;
            u64::try_from(pause.as_millis()).unwrap_or(u64::MAX)
        }
    };
    let retries = constant["maxRetries"].as_u64().and_then(|count| u32::try_from(count).ok());
    Ok(FailurePolicy { retries, pause_ms: pause })
}

/// A job in its wire form.
fn to_json(name: &str, job: &Job) -> Value {
    let mut out = json!({ "name": name, "dueTime": rfc3339(Wall(job.next_ms)) });
    if !job.schedule.is_empty() {
        out["schedule"] = job.schedule.as_str().into();
    }
    if job.repeats > 0 {
        out["repeats"] = job.repeats.into();
    }
    if job.ends_ms > 0 {
        out["ttl"] = rfc3339(Wall(job.ends_ms)).into();
    }
    let failure_policy = job.failure_policy.unwrap_or_default();
    out["failurePolicy"] = if failure_policy.retries == Some(0) {
        json!({ "drop": {} })
    } else {
        let interval = format!("{}s", failure_policy.pause_ms as f64 / 1_000.0);
        json!({ "constant": { "interval": interval, "maxRetries": failure_policy.retries } })
    };
    out["data"] = json_data(job).unwrap_or_default();
    out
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
    let shown: Vec<Value> = page.jobs.iter().map(|(name, job)| to_json(name, job)).collect();
    json(&json!({ "jobs": shown, "next": page.next }))
}

async fn delete(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [name, _] = x.names()?;
    find(x.host)?.delete(&name).await.map_err(|error| fault(&error))?;
    Ok(empty())
}

//! `POST workflows/{component}/{id}/retry`: lets a failed or paused instance go on.

use super::{
    codes,
    operation::{fault, find},
    parameters::AppQuery,
};
use crate::{
    retry::{Retry, RetryError},
    workflows::Workflows,
};
use outrigger_server::{
    clock::instant,
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, json::parse},
    routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

routes! {
    /// Lets a failed or paused instance go on under its own id. Finished steps are not repeated. The body may be empty.
    RetryWorkflow: Owner POST ALPHA1 "workflows/{component}/{id}/retry" {
        console: Write,
        query: AppQuery,
        json: RetryBody,
        answer: Json<RetriedWorkflow, 202>,
        handler: retry,
    }
}

/// How an instance is retried. By default, the steps that have failed run again.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RetryBody {
    /// The number of the activity, timer or child workflow to go on from. The steps that began after its end run again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<u32>,
    /// The result that the step gets instead of running again.
    #[serde(deserialize_with = "even_null", skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<RawValue>>,
    /// With `true`, its parent is left as it is.
    pub alone: bool,
    /// Must be `true` for an instance that a restore has brought back as failed.
    pub after_restore: bool,
    /// Who retries it, for its history; by default the calling app.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// A timestamp. It is retried only if it had failed by then, and has not been retried since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_failed_by: Option<String>,
}

/// An instance that goes on.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct RetriedWorkflow {
    /// The id of the instance.
    #[serde(rename = "instanceID")]
    pub id: String,
    /// The steps that run again or have got their result. Without any, only its code runs again.
    pub steps: Vec<String>,
    /// The ids of the parents and children that go on with it.
    pub relatives: Vec<String>,
    /// How many events for the failed instance were not kept, because there were too many.
    pub dropped_events: u32,
}

/// `null` is the result of most activities. Taken for no result, it would run the step again.
pub(super) fn even_null<'de, D: Deserializer<'de>>(
    given: D,
) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(given).map(Some)
}

async fn retry(
    x: &Exchange<'_>,
    request: Request<'_, RetryWorkflow>,
) -> Result<Json<RetriedWorkflow, 202>, Fault> {
    let [_, id] = request.path()?;
    let workflows = find(x.host, request.query().app_id.get())?;
    let content = request.bytes().await?;
    let body = if content.is_empty() { RetryBody::default() } else { parse(content)? };
    let retry = Retry {
        by: body.by.unwrap_or_else(|| format!("app {}", x.host.app_id)),
        from: body.from,
        result: body.result.map(|result| result.get().to_owned()),
        is_alone: body.alone,
        is_after_restore: body.after_restore,
        spares_refusals: false,
        if_failed_by_us: body.if_failed_by.as_deref().map(end_of_millisecond).transpose()?,
    };

    let retried = match workflows.retry(&id, retry).await {
        Ok(retried) => retried,
        // A request that is made to be repeated must learn that it has had its effect.
        Err(error @ RetryError::NotFailed(_)) if body.if_failed_by.is_none() => {
            let refusal = Box::pin(paused_child(&workflows, &id)).await;
            return Err(refusal.unwrap_or_else(|| retry_fault(&id, &error)));
        }
        Err(error) => return Err(retry_fault(&id, &error)),
    };
    Ok(Json(RetriedWorkflow {
        id: id.into_owned(),
        steps: retried.steps,
        relatives: retried.relatives,
        dropped_events: retried.dropped_events,
    }))
}

/// The refusal for an instance that looks healthy, but has a paused descendant. That one is not retried in its place, since
/// `from` and `result` are about the steps of the instance that is named.
async fn paused_child(workflows: &Workflows, id: &str) -> Option<Fault> {
    const NAMED_MAX: usize = 5;
    let paused = workflows.paused_descendants(id).await.ok().filter(|paused| !paused.is_empty())?;
    let mut names = Vec::new();
    for (engine, child) in paused.iter().take(NAMED_MAX) {
        let place = if engine == workflows.name() {
            String::new()
        } else {
            format!(" of the app {engine}")
        };
        names.push(format!("{child:?}{place}"));
    }

    if paused.len() > NAMED_MAX {
        names.push(format!("and {} more", paused.len() - NAMED_MAX));
    }

    let names = names.join(", ");
    let message = format!(
        "{id:?} is not retried: it has not failed, but waits for child workflows that an error has paused: retry {names}"
    );
    Some(Fault::new(&codes::WORKFLOW_RETRY_REFUSED, message))
}

/// The last microsecond of a timestamp. Responses have times in milliseconds, and a client sends such a time back.
fn end_of_millisecond(text: &str) -> Result<u64, Fault> {
    let why =
        || format!("ifFailedBy is a timestamp such as 2027-01-05T09:30:12Z, not {text:.100?}");
    let time = instant(text).ok_or_else(|| malformed(&why()))?;
    Ok(time.0.saturating_mul(1_000).saturating_add(999))
}

/// Converts the error of a retry of the instance `id` to a fault.
pub(crate) fn retry_fault(id: &str, error: &RetryError) -> Fault {
    let entry = match error {
        RetryError::Workflow(error) => return fault(&codes::WORKFLOW_RETRY, error),
        _ if error.is_needless() => &codes::WORKFLOW_NOT_FAILED,
        _ => &codes::WORKFLOW_RETRY_REFUSED,
    };
    Fault::new(entry, format!("{id:?} is not retried: {error}"))
}

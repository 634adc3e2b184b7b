//! The route that starts an instance. [`super::http::StartWorkflow`] is the same, with the query of release 0.4.

use super::{
    messages::StartedWorkflow,
    operation::{find, start_once, text},
    parameters::StartParameters,
};
use crate::{client::Start, hub::Reuse};
use outrigger_server::{
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json},
    idempotency::RequestKey,
    routes,
};

routes! {
    /// Starts an instance of a workflow. The body is its input. The component in the path may have any name.
    StartWorkflow: App POST ["v1.0", "v1.0-beta1", "v1.0-alpha1"] "workflows/{component}/{name}/start" {
        headers: ["Idempotency-Key"],
        query: StartParameters,
        content: "application/json",
        answer: Json<StartedWorkflow, 202>,
        handler: start,
    }
}

/// The start of the workflow `name` that `query` asks for, without an input.
pub(super) fn start_of(name: &str, query: &StartParameters) -> Result<Start, Fault> {
    let reuse = match query.reuse_id.get().map(str::to_ascii_lowercase).as_deref() {
        None => Reuse::Unspecified,
        Some("true") => Reuse::Yes,
        Some("false") => Reuse::No,
        Some(other) => return Err(malformed(&format!("reuseId is true or false, not {other:?}"))),
    };
    Ok(Start {
        id: query.id.get().unwrap_or_default().to_owned(),
        name: name.to_owned(),
        tags: query.tags.0.clone(),
        reuse,
        ..Start::default()
    })
}

async fn start(
    x: &Exchange<'_>,
    request: Request<'_, StartWorkflow>,
) -> Result<Json<StartedWorkflow, 202>, Fault> {
    let [_, name] = request.path()?;
    let query = request.query();
    let start = Start { input: text(request.bytes().await?)?, ..start_of(&name, &query)? };
    let workflows = find(x.host, query.app_id.get())?;
    let id = start_once((x.host, x.trace), &workflows, RequestKey::of_http(x)?, start).await?;
    Ok(Json(StartedWorkflow { id }))
}

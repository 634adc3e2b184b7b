//! Signal-with-start over HTTP.

use super::{
    codes,
    operation::{find, start_or_signal},
    parameters::StartParameters,
    start::start_of,
};
use crate::{client::Start, read::record};
use outrigger_proto::workflows::EventRaisedEvent;
use outrigger_server::{
    any_case,
    errors::Fault,
    http::{Exchange, Request, answer::Json},
    idempotency::RequestKey,
    routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

routes! {
    /// Sends an event to the instance `instanceID`. If that is absent or has ended, starts it with the event.
    /// A failed workflow is not replaced: it keeps the event for its retry.
    SignalWithStartWorkflow: App POST ALPHA1 "workflows/{component}/{name}/signalWithStart" {
        headers: ["Idempotency-Key"],
        query: StartParameters,
        json: SignalBody<'a>,
        answer: Json<SignalledWorkflow, 202>,
        handler: signal,
    }
}

any_case! {
    /// An event, and the input of the instance if that is started.
    SignalBody<'a> besides [] {
        /// The name of the event, which is required.
        event: String = "event",
        /// The data of the event.
        data: &'a RawValue = "data",
        /// The input of the instance. A running instance keeps its own.
        input: &'a RawValue = "input",
    }
}

/// The instance that has got an event.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct SignalledWorkflow {
    /// The id of the instance.
    #[serde(rename = "instanceID")]
    pub id: String,
    /// Present if the instance has failed. The event is kept, and takes effect only after a retry.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_retry: bool,
}

async fn signal(
    x: &Exchange<'_>,
    request: Request<'_, SignalWithStartWorkflow>,
) -> Result<Json<SignalledWorkflow, 202>, Fault> {
    let [_, name] = request.path()?;
    let query = request.query();
    let body = request.json().await?;
    let workflows = find(x.host, query.app_id.get())?;
    let text = |json: &RawValue| json.get().to_owned();
    let start = Start { input: body.input.map(text), ..start_of(&name, &query)? };
    if start.id.is_empty() {
        return Err(Fault::new(&codes::WORKFLOW_ID, "an event needs the parameter instanceID"));
    }
    let Some(event) = body.event.filter(|event| !event.is_empty()) else {
        return Err(Fault::new(&codes::WORKFLOW_EVENT_UNNAMED, "the body has no field `event`"));
    };
    let raised = EventRaisedEvent { name: event, input: body.data.map(text) };
    let key = RequestKey::of_http(x)?;
    let id = start_or_signal((x.host, x.trace), &workflows, key, (start, Some(raised))).await?;

    // The event is stored, so a failed read must not fail the request.
    let found = record(workflows.space(), workflows.name(), &id).await.ok().flatten();
    let waits_for_retry = found.is_some_and(|instance| instance.has_failed());
    Ok(Json(SignalledWorkflow { id, waits_for_retry }))
}

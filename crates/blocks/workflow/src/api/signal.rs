//! Signal-with-start over HTTP.

use super::{
    codes,
    http::start_of,
    messages::StartedWorkflow,
    operation::{find, start_or_signal},
    parameters::StartQuery,
};
use crate::Start;
use outrigger_proto::workflows::EventRaisedEvent;
use outrigger_server::{
    any_case,
    errors::Fault,
    http::{Exchange, Request, answer::Json},
    idempotency::RequestKey,
    routes,
};
use serde_json::value::RawValue;

routes! {
    /// Sends an event to the instance `instanceID`. If that is absent or has ended, starts it with the event.
    SignalWithStartWorkflow: App POST ALPHA1 "workflows/{component}/{name}/signalWithStart" {
        headers: ["Idempotency-Key"],
        query: StartQuery,
        json: SignalBody<'a>,
        answer: Json<StartedWorkflow, 202>,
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

async fn signal(
    x: &Exchange<'_>,
    request: Request<'_, SignalWithStartWorkflow>,
) -> Result<Json<StartedWorkflow, 202>, Fault> {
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
    Ok(Json(StartedWorkflow { id }))
}

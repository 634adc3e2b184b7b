//! Calls the app's job handler over HTTP or gRPC when a job is due.
//!
//! | app protocol | call | success |
//! |---|---|---|
//! | HTTP | `POST /job/{name}` with the data | 2xx; 404 is not retried |
//! | gRPC | `OnJobEvent` | status OK; `Unimplemented` is not retried |

use crate::{calls::app_grpc::AppService, host::Host, names};
use http::{HeaderValue, Request, StatusCode, header::CONTENT_TYPE};
use outrigger_calls::{AppChannel, body};
use outrigger_jobs::{CallFailure, Handler, Job};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::{
    common::v1::{HttpExtension, http_extension::Verb},
    runtime::v1::{
        JobEventRequest, app_callback_alpha_client::AppCallbackAlphaClient,
        app_callback_client::AppCallbackClient,
    },
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message;
use prost_types::{Value, value::Kind};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tonic::Code;

/// The type URL of JSON data.
pub(super) const VALUE: &str = "type.googleapis.com/google.protobuf.Value";

/// Runs the job scheduler for the app of `host` until `stop`.
pub async fn run_jobs(host: Arc<Host>, stop: CancellationToken) {
    let (Some(jobs), Some(channel)) = (host.jobs.get().cloned(), host.app.clone()) else { return };
    jobs.run(Arc::new(AppJobHandler { host, channel }), stop).await;
}

struct AppJobHandler {
    host: Arc<Host>,
    channel: Arc<AppChannel>,
}

impl Handler for AppJobHandler {
    fn call<'a>(&'a self, name: &'a str, job: &'a Job) -> BoxFuture<'a, Result<(), CallFailure>> {
        Box::pin(async move {
            let started = self.host.world.mono();
            let due = Deadline::after(&*self.host.world, self.host.settings.call_timeout);
            let done = if self.channel.target().protocol.is_grpc() {
                self.grpc(name, job, due).await
            } else {
                self.http(name, job, due).await
            };
            let took = self.host.world.mono().since(started);
            self.host.metrics.job_done(done.is_ok(), took);
            done
        })
    }
}

impl AppJobHandler {
    async fn http(&self, name: &str, job: &Job, due: Deadline) -> Result<(), CallFailure> {
        let retryable = |why: String| CallFailure { is_final: false, why };
        let path = format!("/job/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        let data = json_data(job).map_or_else(|| job.data.clone(), |json| json.to_string().into());
        let request = Request::post(path)
            .header(CONTENT_TYPE, HeaderValue::from_static(names::JSON))
            .body(body::full(data));
        let request =
            request.map_err(|error| CallFailure { is_final: true, why: error.to_string() })?;
        let response = self.channel.send(request, due).await;
        let status = response.map_err(|error| retryable(error.to_string()))?.status();
        if status.is_success() {
            return Ok(());
        }
        let is_final = status == StatusCode::NOT_FOUND;
        Err(CallFailure { is_final, why: format!("the app answered {status}") })
    }

    async fn grpc(&self, name: &str, job: &Job, due: Deadline) -> Result<(), CallFailure> {
        let event = JobEventRequest {
            name: name.to_owned(),
            data: Some(prost_types::Any {
                type_url: job.data_type.clone(),
                value: job.data.clone(),
            }),
            method: format!("job/{name}"),
            content_type: names::JSON.to_owned(),
            http_extension: Some(HttpExtension {
                verb: Verb::Post.into(),
                querystring: String::new(),
            }),
        };
        let service = || AppService::new(&self.channel, due);
        let response = AppCallbackClient::new(service()).on_job_event(event.clone()).await;
        let response = match response {
            // Fall back to the alpha method for older apps.
            #[expect(deprecated, reason = "apps serve it")]
            Err(status) if status.code() == Code::Unimplemented => {
                AppCallbackAlphaClient::new(service()).on_job_event_alpha1(event).await
            }
            response => response,
        };
        response.map(drop).map_err(|status| CallFailure {
            is_final: status.code() == Code::Unimplemented,
            why: format!("the app answered {:?}: {}", status.code(), status.message()),
        })
    }
}

/// The payload of a job as JSON, if it is JSON text or a `google.protobuf.Value`.
pub(super) fn json_data(job: &Job) -> Option<serde_json::Value> {
    if job.data_type != VALUE {
        return serde_json::from_slice(&job.data).ok();
    }
    Some(json(Value::decode(&*job.data).ok()?))
}

fn json(value: Value) -> serde_json::Value {
    match value.kind {
        None | Some(Kind::NullValue(_)) => serde_json::Value::Null,
        Some(Kind::BoolValue(switch)) => switch.into(),
        // Whole numbers stay integers.
        #[expect(clippy::cast_possible_truncation, reason = "it is a whole number that fits")]
        Some(Kind::NumberValue(number)) if number.fract() == 0.0 && number.abs() < 9e15 => {
            (number as i64).into()
        }
        Some(Kind::NumberValue(number)) => number.into(),
        Some(Kind::StringValue(text)) => text.into(),
        Some(Kind::ListValue(list)) => list.values.into_iter().map(json).collect(),
        Some(Kind::StructValue(members)) => {
            let members = members.fields.into_iter().map(|(name, value)| (name, json(value)));
            serde_json::Value::Object(members.collect())
        }
    }
}

#[cfg(test)]
#[test]
fn json_data_round_trips() {
    let given = serde_json::json!({ "a": [1, 2.5, "x", null, true], "b": { "c": -7 } });
    let data = crate::events::convert(given.clone()).encode_to_vec();
    let job = Job { data_type: VALUE.to_owned(), data, ..Job::default() };
    assert_eq!(json_data(&job), Some(given));
}

//! Tells which [`Interaction`] a request is. What the runtime and the SDKs exchange for their own sake, such as probes, is none.

use super::message::{grpc_message, header, is_grpc};
use crate::{
    fault::fits,
    interaction::{INVOKE, Interaction, Kind, TEST},
};
use bytes::Bytes;
use http::{Method, request::Parts};
use outrigger_node::BLOCKS;
use outrigger_proto::{common::v1::InvokeRequest, runtime::v1 as pb};
use outrigger_server::{http::route::Access, names};
use percent_encoding::percent_decode_str;
use serde_json::Value;

/// Marks a call of the test, which otherwise looks like one of the app that it acts as.
pub(super) const OF_TEST: &str = "outrigger-test-caller";
const RUNTIME: &str = "runtime";
const RUNTIME_SERVICES: [&str; 3] = ["/dapr.proto.", "/TaskHubSidecarService/", "/grpc."];
const READING_VERBS: [&str; 5] = ["Get", "List", "Query", "Wait", "Check"];
/// Neither an app's business nor under its control.
const HOUSEKEEPING: [&str; 8] = [
    "HeartbeatStep",
    "Check",
    "Hello",
    "GetMetadata",
    "SetMetadata",
    "CompleteOrchestratorTask",
    "CompleteWorkflowTask",
    "RenewSession",
];

/// Most requests of the gRPC API begin with the name of a component and the name of something in it.
#[derive(prost::Message)]
struct TwoNames {
    #[prost(bytes = "bytes", tag = "1")]
    component: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    subject: Bytes,
}

/// The method, if the request is for one of the runtime's gRPC services.
fn rpc_name(head: &Parts) -> Option<&str> {
    let path = head.uri.path();
    let is_ours =
        is_grpc(&head.headers) && RUNTIME_SERVICES.iter().any(|service| path.starts_with(service));
    if is_ours { path.rsplit('/').next() } else { None }
}

/// Whether an app opens a stream on which it gets work.
pub(super) fn is_work_stream(head: &Parts) -> bool {
    rpc_name(head).is_some_and(|name| name.starts_with("Subscribe") || name == "GetWorkItems")
        || head.uri.path() == "/v1.0-alpha1/workflow-workers"
}

/// Whether an app pulls events.
pub(super) fn is_pull(head: &Parts) -> bool {
    fits("/v1.0-alpha1/topics/*/receive", head.uri.path())
}

fn short_name(operation: &str) -> &str {
    match operation.trim_end_matches("Alpha1").trim_end_matches("Beta1") {
        "GetState" | "GetBulkState" => "get",
        "SaveState" => "save",
        "DeleteState" | "DeleteBulkState" => "delete",
        "ExecuteStateTransaction" | "ExecuteActorStateTransaction" => "transaction",
        "PublishEvent" | "BulkPublishEvent" => "publish",
        "AppendToStream" => "append",
        "TryLock" => "lock",
        "Unlock" => "unlock",
        "StartSaga" | "StartWorkflow" | "StartInstance" => "start",
        "InvokeService" | "InvokeActor" | "InvokeBinding" => INVOKE,
        other => other,
    }
}

/// A request of `from` to the runtime.
pub(super) fn api_request(from: &str, head: &Parts, content: &[u8]) -> Option<Interaction> {
    let path = head.uri.path();
    let (name, is_read, [to, subject]) = if let Some(name) = rpc_name(head) {
        (name, READING_VERBS.iter().any(|verb| name.starts_with(verb)), grpc_target(name, content))
    } else if let Some(found) = BLOCKS.routes().find(&head.method, path.trim_end_matches('/')) {
        if found.route.access == Access::Probe {
            return None;
        }
        if found.route.name == "PostWorkerResults" {
            let results: Value = serde_json::from_slice(content).unwrap_or_default();
            // As with gRPC, the results of turns are the runtime's own business.
            results.pointer("/steps/0")?;
            return Some(Interaction::new(
                Kind::ActivityResult,
                from,
                RUNTIME,
                "CompleteActivityTask",
                "",
            ));
        }
        let values: [&str; 3] = found.values();
        (
            found.route.name,
            found.route.access == Access::Read,
            http_target(found.api, values, content),
        )
    } else {
        ("InvokeService", false, [header(&head.headers, names::APP_ID).to_owned(), path.to_owned()])
    };

    let operation = short_name(name);
    let kind = match operation {
        _ if HOUSEKEEPING.contains(&operation) => return None,
        INVOKE => Kind::Invoke,
        "CompleteActivityTask" => Kind::ActivityResult,
        _ if is_read => Kind::Read,
        _ => Kind::Write,
    };
    let to = if to.is_empty() { RUNTIME } else { &to };
    let subject = if name == "InvokeService" { as_path(&subject) } else { subject };
    Some(Interaction::new(kind, from, to, operation, &subject))
}

fn as_path(method: &str) -> String {
    format!("/{}", method.trim_start_matches('/'))
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The component and the subject of an HTTP request, from the placeholders of its path or else from its body.
fn http_target(api: &str, values: [&str; 3], content: &[u8]) -> [String; 2] {
    let joined = |values: &[&str]| decoded(values.join("/").trim_end_matches('/'));
    if values[0].is_empty() || ["sagas", "workflows", "jobs"].contains(&api) {
        return [RUNTIME.to_owned(), joined(&values)];
    }
    if !values[1].is_empty() {
        return [decoded(values[0]), joined(&values[1..])];
    }
    let json: Value = serde_json::from_slice(content).unwrap_or_default();
    let places = ["/0/key", "/operations/0/request/key", "/keys/0", "/resourceId", "/operation"];
    let subject = places.iter().find_map(|place| json.pointer(place)?.as_str());
    [decoded(values[0]), subject.unwrap_or_default().to_owned()]
}

/// The same for gRPC.
fn grpc_target(method: &str, content: &[u8]) -> [String; 2] {
    let names: TwoNames = grpc_message(content);
    // A nested message is no name.
    let name = |bytes: &[u8]| {
        str::from_utf8(bytes)
            .ok()
            .filter(|text| !text.contains(char::is_control))
            .unwrap_or_default()
            .to_owned()
    };

    let subject = match method {
        "SaveState" => grpc_message::<pb::SaveStateRequest>(content)
            .states
            .into_iter()
            .next()
            .map(|item| item.key),
        "ExecuteStateTransaction" => {
            let request: pb::ExecuteStateTransactionRequest = grpc_message(content);
            request
                .operations
                .into_iter()
                .find_map(|operation| operation.request)
                .map(|item| item.key)
        }
        "InvokeService" => {
            grpc_message::<pb::InvokeServiceRequest>(content).message.map(|message| message.method)
        }
        "InvokeBinding" => Some(grpc_message::<pb::InvokeBindingRequest>(content).operation),
        // These begin with the id of an instance or the name of a job.
        _ if ["Workflow", "Instance", "RaiseEvent", "Job"]
            .iter()
            .any(|word| method.contains(word)) =>
        {
            return [RUNTIME.to_owned(), name(&names.component)];
        }
        _ => Some(name(&names.subject)),
    };
    [name(&names.component), subject.unwrap_or_default()]
}

/// A request of the runtime to the app `to`, and what the app's handler gets as its payload.
pub(super) fn callback(to: &str, head: &Parts, content: &Bytes) -> Option<(Interaction, Bytes)> {
    let delivery = |from: &str, operation, subject: &str| {
        Interaction::new(Kind::Delivery, from, to, operation, subject)
    };
    let data = |data: &[u8]| Bytes::copy_from_slice(data);
    match rpc_name(head).map(short_name) {
        Some("OnInvoke") => {
            let request: InvokeRequest = grpc_message(content);
            Some((
                call(to, head, &as_path(&request.method)),
                data(&request.data.unwrap_or_default().value),
            ))
        }
        Some("OnTopicEvent") => {
            let event: pb::TopicEventRequest = grpc_message(content);
            let interaction = Interaction {
                is_exclusive: is_ordered(head, content),
                ..delivery(&event.pubsub_name, "event", &event.topic)
            };
            Some((interaction, data(&event.data)))
        }
        Some("OnBulkTopicEvent") => {
            let events: pb::TopicEventBulkRequest = grpc_message(content);
            let interaction = Interaction {
                is_exclusive: is_ordered(head, content),
                ..delivery(&events.pubsub_name, "event", &events.topic)
            };
            Some((interaction, Bytes::new()))
        }
        Some("OnJobEvent") => {
            let job: pb::JobEventRequest = grpc_message(content);
            Some((delivery(RUNTIME, "job", &job.name), data(&job.data.unwrap_or_default().value)))
        }
        Some("OnBindingEvent") => {
            let event: pb::BindingEventRequest = grpc_message(content);
            Some((delivery(RUNTIME, "event", &as_path(&event.name)), data(&event.data)))
        }
        Some(_) => None,
        None => Some((http_callback(to, head, content)?, content.clone())),
    }
}

fn http_callback(to: &str, head: &Parts, content: &[u8]) -> Option<Interaction> {
    let path = decoded(head.uri.path());
    if path.starts_with("/actors/") && path.contains("/method/") {
        let mut turn = Interaction { is_exclusive: true, ..call(to, head, &path) };
        if path.contains("/method/remind/") {
            turn.kind = Kind::Delivery;
        }
        return Some(turn);
    }

    if head.headers.contains_key(names::CALLER_APP_ID) {
        return Some(call(to, head, &path));
    }
    if head.method != Method::POST || path.starts_with("/configuration/") {
        return None;
    }
    if let Some(name) = path.strip_prefix("/job/") {
        return Some(Interaction::new(Kind::Delivery, RUNTIME, to, "job", name));
    }

    let event: Value = serde_json::from_slice(content).unwrap_or_default();
    let from = event["pubsubname"].as_str().unwrap_or(RUNTIME);
    let subject = event["topic"].as_str().unwrap_or(&path);
    Some(Interaction {
        is_exclusive: is_ordered(head, content),
        ..Interaction::new(Kind::Delivery, from, to, "event", subject)
    })
}

/// Whether an event has an ordering key. A payload that only mentions one gets fewer faults than it could.
fn is_ordered(head: &Parts, content: &[u8]) -> bool {
    let text = String::from_utf8_lossy(content).to_ascii_lowercase();
    [names::PARTITION_KEY_ATTRIBUTE, "__key", "streamversion"].iter().any(|word| {
        text.contains(word) || head.headers.keys().any(|name| name.as_str().contains(word))
    })
}

/// A call that the runtime passes on to an app or an external system.
pub(super) fn call(to: &str, head: &Parts, path: &str) -> Interaction {
    let has = |name| head.headers.contains_key(name);
    let (kind, from) = match header(&head.headers, names::CALLER_APP_ID) {
        _ if has(names::COMPENSATES) => (Kind::Compensation, "saga"),
        _ if has(names::SAGA_ID) => (Kind::Step, "saga"),
        _ if has(OF_TEST) => (Kind::Call, TEST),
        "" => (Kind::Call, RUNTIME),
        caller => (Kind::Call, caller),
    };
    Interaction {
        is_exclusive: has(names::INBOX_ID_HEADER),
        ..Interaction::new(kind, from, to, "call", path)
    }
}

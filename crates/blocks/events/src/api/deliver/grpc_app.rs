//! Deliveries to an app that speaks gRPC: `OnTopicEvent`, or `OnBulkTopicEvent` under its present or its older name.
//!
//! | response | verdict |
//! |---|---|
//! | `SUCCESS`, `DROP` | ack, drop |
//! | `RETRY` or an unknown number | retry |
//! | `UNIMPLEMENTED` | drop |
//! | any other error | retry, unless the policy's status list leaves it out |

use super::{
    delivery::{Context, NotSent, Transport, is_unreachable, without_response},
    event::{Event, ids},
    http_app::{BULK_RESPONSE_BYTES_MAX, bulk_metadata, clip, retry_if_allowed},
};
use crate::{Verdict, envelope::EnvelopeError};
use http::HeaderMap;
use outrigger_calls::AppChannel;
use outrigger_kernel::Deadline;
use outrigger_proto::runtime::{
    v1 as pb,
    v1::{
        app_callback_alpha_client::AppCallbackAlphaClient, app_callback_client::AppCallbackClient,
        topic_event_response::TopicEventResponseStatus as ResponseStatus,
    },
};
use outrigger_resilience::{Class, Matching};
use outrigger_server::{
    calls::app_grpc::{AppService, call_error},
    fresh_id, names,
    trace::Trace,
    trace::{Started, add_binary},
};
use prost_types::{ListValue, NullValue, Struct, Value, value::Kind};
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tonic::{Code, Request, Response, Status, metadata::MetadataMap};

/// An app that takes events by gRPC.
#[derive(Debug)]
pub(super) struct GrpcApp {
    channel: Arc<AppChannel>,
    /// Whether the app knows bulk deliveries by their older name only.
    older: AtomicBool,
}

impl Transport for GrpcApp {
    fn channel(&self) -> Option<&AppChannel> {
        Some(&self.channel)
    }

    fn extra_bytes(&self, event: &Event) -> usize {
        extensions(event).as_ref().map_or(0, prost::Message::encoded_len)
    }

    async fn send(
        &self,
        context: &Context,
        events: &[Event],
        trace: &Trace,
        due: Deadline,
    ) -> Result<Vec<Verdict>, NotSent> {
        let headers = &context.headers(trace, events);
        let call = EventCall { app: self, context, headers, due };
        let response = match events {
            [event] if !context.bulk => match topic_event(event, &context.pubsub) {
                Ok(message) => call.one(message).await,
                Err(error) => return Ok(vec![Verdict::drop(error.to_string())]),
            },
            events => call.many(events).await,
        };

        response.or_else(|status| match call_error(&status) {
            Some(error) if is_unreachable(error) => Err(NotSent(error.to_string())),
            Some(error) => Ok(vec![without_response(error); events.len()]),
            None => Ok(vec![of_grpc_error(&status, context.retried()); events.len()]),
        })
    }
}

impl GrpcApp {
    pub(super) fn new(channel: Arc<AppChannel>) -> Self {
        Self { channel, older: AtomicBool::new(false) }
    }
}

/// One request to the app.
struct EventCall<'a> {
    app: &'a GrpcApp,
    context: &'a Context,
    headers: &'a HeaderMap,
    due: Deadline,
}

impl EventCall<'_> {
    async fn one(&self, message: pb::TopicEventRequest) -> Result<Vec<Verdict>, Status> {
        let mut client = AppCallbackClient::new(self.service());
        let response = client.on_topic_event(self.request(message));
        Ok(vec![of_grpc(
            self.counted("/dapr.proto.runtime.v1.AppCallback/OnTopicEvent", response).await?.status,
        )])
    }

    async fn many(&self, events: &[Event]) -> Result<Vec<Verdict>, Status> {
        let mut entries = Vec::with_capacity(events.len());
        let mut undecodable = HashMap::new();
        for event in events {
            match bulk_entry(event) {
                Ok(entry) => entries.push(entry),
                Err(error) => {
                    undecodable
                        .insert(event.delivery.id.as_str(), Verdict::drop(error.to_string()));
                }
            }
        }

        let context = self.context;
        let message = pb::TopicEventBulkRequest {
            id: fresh_id(context.world()),
            entries,
            metadata: bulk_metadata(&context.pubsub),
            topic: context.topic.to_string(),
            pubsub_name: context.pubsub.to_string(),
            r#type: names::BULK_EVENT_TYPE.to_owned(),
            path: events.first().map(|event| (*event.path).to_owned()).unwrap_or_default(),
        };

        let ids = ids(events);
        let mut verdicts = of_grpc_bulk(self.bulk(message).await?, &ids);
        for (id, verdict) in ids.iter().zip(&mut verdicts) {
            if let Some(own_verdict) = undecodable.remove(id.as_str()) {
                *verdict = own_verdict;
            }
        }
        Ok(verdicts)
    }

    /// Calls the current method, and the older one if the app does not implement it.
    async fn bulk(
        &self,
        message: pb::TopicEventBulkRequest,
    ) -> Result<pb::TopicEventBulkResponse, Status> {
        let older = &self.app.older;
        if !older.load(Ordering::Relaxed) {
            let client = AppCallbackClient::new(self.service());
            let mut client = client.max_decoding_message_size(BULK_RESPONSE_BYTES_MAX);
            let response = client.on_bulk_topic_event(self.request(message.clone()));
            match self
                .counted("/dapr.proto.runtime.v1.AppCallback/OnBulkTopicEvent", response)
                .await
            {
                Err(status) if status.code() == Code::Unimplemented => {}
                response => return response,
            }
        }

        let client = AppCallbackAlphaClient::new(self.service());
        let mut client = client.max_decoding_message_size(BULK_RESPONSE_BYTES_MAX);
        #[expect(deprecated, reason = "apps on older SDKs know no other name")]
        let response = client.on_bulk_topic_event_alpha1(self.request(message));
        let response = self
            .counted("/dapr.proto.runtime.v1.AppCallbackAlpha/OnBulkTopicEventAlpha1", response)
            .await;
        older.store(response.is_ok(), Ordering::Relaxed);
        response
    }

    fn service(&self) -> AppService {
        AppService::admitted(&self.app.channel, self.due)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let mut headers = self.headers.clone();
        add_binary(&mut headers);
        *request.metadata_mut() = MetadataMap::from_headers(headers);
        if let Some(left) = self.context.left(self.due) {
            request.set_timeout(left);
        }
        request
    }

    async fn counted<T>(
        &self,
        method: &'static str,
        response: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        let world = self.context.world();
        let started = Started::now(world);
        let response = response.await;
        let status = response.as_ref().err();
        // A request that never reached the app is not counted.
        if !status.and_then(call_error).is_some_and(is_unreachable) {
            let code = status.map_or(Code::Ok, Status::code);
            self.context.target.metrics.grpc_called(method, code, started.elapsed(world));
        }
        response.map(Response::into_inner)
    }
}

/// Unpacks an event into the gRPC request. Fails if its payload cannot be decoded.
pub(crate) fn topic_event(
    event: &Event,
    pubsub: &str,
) -> Result<pb::TopicEventRequest, EnvelopeError> {
    let envelope = &event.envelope;
    Ok(pb::TopicEventRequest {
        id: event.id.clone(),
        source: envelope.source(),
        r#type: envelope.event_type(),
        spec_version: envelope.spec_version(),
        data_content_type: envelope.content_type(),
        topic: event.delivery.topic.to_string(),
        data: envelope.payload()?,
        pubsub_name: pubsub.to_owned(),
        path: (*event.path).to_owned(),
        extensions: extensions(event),
    })
}

/// An event as an entry of a bulk.
pub(crate) fn bulk_entry(event: &Event) -> Result<pb::TopicEventBulkRequestEntry, EnvelopeError> {
    use pb::topic_event_bulk_request_entry::Event as Content;
    let envelope = &event.envelope;
    let (bytes, content_type) = event.published();
    let content = if event.raw {
        Content::Bytes(bytes.clone())
    } else {
        Content::CloudEvent(pb::TopicEventCeRequest {
            id: event.id.clone(),
            source: envelope.source(),
            r#type: envelope.event_type(),
            spec_version: envelope.spec_version(),
            data_content_type: envelope.content_type(),
            data: envelope.payload()?,
            extensions: extensions(event),
        })
    };

    Ok(pb::TopicEventBulkRequestEntry {
        entry_id: event.delivery.id.clone(),
        content_type: content_type.to_owned(),
        metadata: event.delivery.metadata.clone(),
        event: Some(content),
    })
}

/// Always present, even if empty: client libraries read it without checking.
fn extensions(event: &Event) -> Option<Struct> {
    let member = |(name, json): (&str, &str)| {
        Some((name.to_owned(), convert(serde_json::from_str(json).ok()?)))
    };
    Some(Struct { fields: event.envelope.extensions().filter_map(member).collect() })
}

/// JSON as a protobuf value. The JSON parser has limited the depth of the recursion.
pub(super) fn convert(json: serde_json::Value) -> Value {
    let kind = match json {
        serde_json::Value::Null => Kind::NullValue(NullValue::NullValue.into()),
        serde_json::Value::Bool(bool) => Kind::BoolValue(bool),
        serde_json::Value::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or(f64::NAN)),
        serde_json::Value::String(text) => Kind::StringValue(text),
        serde_json::Value::Array(items) => {
            Kind::ListValue(ListValue { values: items.into_iter().map(convert).collect() })
        }
        serde_json::Value::Object(members) => {
            let fields = members.into_iter().map(|(name, value)| (name, convert(value))).collect();
            Kind::StructValue(Struct { fields })
        }
    };
    Value { kind: Some(kind) }
}

/// The verdict for the status of a gRPC response.
pub(super) fn of_grpc(status: i32) -> Verdict {
    match ResponseStatus::try_from(status) {
        Ok(ResponseStatus::Success) => Verdict::Ack,
        Ok(ResponseStatus::Retry) => Verdict::retry("the app answered RETRY"),
        Ok(ResponseStatus::Drop) => Verdict::drop("the app answered DROP"),
        Err(_) => Verdict::retry(format!("the app answered with the unknown status {status}")),
    }
}

/// The verdict for a gRPC error.
pub(super) fn of_grpc_error(error: &Status, matching: Option<&Matching>) -> Verdict {
    let reason = format!("the app answered {:?}: {}", error.code(), clip(error.message()));
    if error.code() == Code::Unimplemented {
        return Verdict::drop(reason);
    }
    let code = u16::try_from(i32::from(error.code())).unwrap_or_default();
    retry_if_allowed(matching, Class::Grpc(code), reason)
}

/// The verdicts on a bulk sent by gRPC, one for each of `ids`.
pub(super) fn of_grpc_bulk(response: pb::TopicEventBulkResponse, ids: &[String]) -> Vec<Verdict> {
    let statuses: HashMap<String, i32> =
        response.statuses.into_iter().map(|entry| (entry.entry_id, entry.status)).collect();
    let verdict = |id: &String| match statuses.get(id) {
        Some(status) => of_grpc(*status),
        None => Verdict::retry("the app's answer has no status for this event"),
    };
    ids.iter().map(verdict).collect()
}

#[cfg(test)]
mod tests {
    use super::{of_grpc, of_grpc_error};
    use crate::api::deliver::tests::word;
    use outrigger_resilience::Matching;

    #[test]
    fn the_policy_selects_the_codes_to_retry() {
        let matching = Matching::parse("500-599", "14").unwrap();
        let unavailable = tonic::Status::unavailable("busy");
        assert_eq!(word(&of_grpc_error(&unavailable, Some(&matching))), "again");
        let refused = tonic::Status::invalid_argument("no");
        assert_eq!(word(&of_grpc_error(&refused, Some(&matching))), "given up");
    }

    #[test]
    fn grpc_responses() {
        for (status, expected) in [(0, "done"), (1, "again"), (2, "given up"), (9, "again")] {
            assert_eq!(word(&of_grpc(status)), expected, "{status}");
        }
        assert_eq!(word(&of_grpc_error(&tonic::Status::unimplemented(""), None)), "given up");
        assert_eq!(word(&of_grpc_error(&tonic::Status::internal(""), None)), "again");
    }
}

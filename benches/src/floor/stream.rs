//! A streaming subscription that sends one event again and again, which it has encoded once.

use super::Responses;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use outrigger_proto::runtime::v1::{SubscribeTopicEventsRequestAlpha1, TopicEventRequest};
use prost::Message;
use prost_types::{Struct, Value};
use tonic::Streaming;

/// The runtime's default for `maxInFlight`.
const IN_FLIGHT: usize = 64;

/// `SubscribeTopicEventsResponseAlpha1`, with an encoded event.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Response {
    #[prost(message, optional, tag = "1")]
    initial_response: Option<()>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    event_message: Option<Bytes>,
}

/// The confirmation, a window of events, and then one event for each verdict.
pub(super) fn events(
    requests: Streaming<SubscribeTopicEventsRequestAlpha1>,
) -> Responses<Response> {
    let confirmation = Response { initial_response: Some(()), event_message: None };
    let event = Response { initial_response: None, event_message: Some(encoded_event()) };
    let window = stream::repeat(event.clone()).take(IN_FLIGHT).map(Ok);
    // The first request is the subscription.
    let further = requests.skip(1).map(move |verdict| verdict.map(|_| event.clone()));
    Box::pin(stream::iter([Ok(confirmation)]).chain(window).chain(further))
}

/// An event with the attributes that the runtime gives those of the benchmark, since decoding them is most of the client's work.
fn encoded_event() -> Bytes {
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";
    let extensions = [
        ("time", "2026-01-31T08:00:00.125Z"),
        ("topic", "backlog-0"),
        ("pubsubname", "pubsub"),
        ("traceid", trace),
        ("traceparent", trace),
        ("tracestate", ""),
    ];
    let fields = extensions.map(|(name, text)| (name.to_owned(), Value::from(text)));
    let event = TopicEventRequest {
        id: "0b7e4c1e-6f0a-4d5b-9a53-2c8f1d7e9b40".to_owned(),
        source: "events".to_owned(),
        r#type: "com.dapr.event.sent".to_owned(),
        spec_version: "1.0".to_owned(),
        data_content_type: "application/json".to_owned(),
        topic: "backlog-0".to_owned(),
        data: crate::topics::payload().into(),
        pubsub_name: "pubsub".to_owned(),
        path: "/".to_owned(),
        extensions: Some(Struct { fields: fields.into() }),
    };
    event.encode_to_vec().into()
}

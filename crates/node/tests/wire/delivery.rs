//! Delivery of published events to an app: over HTTP, over gRPC, and on a streaming subscription.

use crate::{
    app::App,
    http::send,
    node::{Node, NodeOptions, world},
};
use outrigger_events::{EventsBlock, api::Subscriptions};
use outrigger_proto::runtime::v1::{
    self as pb, dapr_client::DaprClient,
    subscribe_topic_events_request_alpha1::SubscribeTopicEventsRequestType as RequestType,
    subscribe_topic_events_response_alpha1::SubscribeTopicEventsResponseType as ResponseType,
    topic_event_response::TopicEventResponseStatus,
};
use outrigger_server::{roles::Lifecycle, trace::SpanKind};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming, transport::Channel};

async fn publish(port: u16, path: &'static str, content_type: &'static str, body: &'static str) {
    let sampled = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let headers = [("content-type", content_type), ("traceparent", sampled)];
    let sent = move || send(port, "POST", path, &headers, body.as_bytes()).unwrap().status;
    assert_eq!(tokio::task::spawn_blocking(sent).await.unwrap(), 204);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_reach_an_http_app() {
    let subscriptions = r#"[{"pubsubname":"pubsub","topic":"orders","route":"/events"}]"#;
    let mut app = App::http(&world(), subscriptions).await;
    let node =
        Node::start(NodeOptions { app: Some((app.port, app.protocol)), ..NodeOptions::default() })
            .await;
    Subscriptions::of(&node.host).start(Vec::new(), node.host.components.load_full(), None).await;
    publish(node.http, "/v1.0/publish/pubsub/orders", "application/json", r#"{"n":1}"#).await;
    let seen = app.next().await;
    assert_eq!((seen.method.as_str(), seen.path.as_str()), ("POST", "/events"));
    assert_eq!(seen.header("content-type"), "application/cloudevents+json");

    let event = seen.json();
    assert_eq!(event["data"]["n"], 1);
    assert_eq!(
        (event["source"].as_str(), event["type"].as_str()),
        (Some("compat"), Some("com.dapr.event.sent"))
    );
    assert_eq!(
        (event["topic"].as_str(), event["pubsubname"].as_str()),
        (Some("orders"), Some("pubsub"))
    );
    assert_eq!(event["tracestate"], "");

    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-";
    assert!(event["traceparent"].as_str().unwrap().starts_with(trace));
    assert!(seen.header("traceparent").starts_with(trace));
    assert_ne!(seen.header("traceparent"), event["traceparent"].as_str().unwrap());
    Subscriptions::of(&node.host).stop(std::time::Duration::from_secs(1)).await;
    let spans = node.spans.0.lock().unwrap();
    assert!(spans.iter().any(|s| s.kind == SpanKind::Consumer && s.name == "pubsub/orders"));
    drop(spans);
    let text = node.host.metrics.node().text();
    let counted = "dapr_component_pubsub_ingress_count{app_id=\"compat\",namespace=\"\",component=\"pubsub\",process_status=\"success\",status=\"success\",topic=\"orders\"} 1";
    assert!(text.contains(counted), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_reach_a_grpc_app() {
    let mut app = App::grpc(&world()).await;
    let node =
        Node::start(NodeOptions { app: Some((app.port, app.protocol)), ..NodeOptions::default() })
            .await;
    Subscriptions::of(&node.host).start(Vec::new(), node.host.components.load_full(), None).await;
    publish(node.http, "/v1.0/publish/pubsub/orders", "text/plain", "hello").await;
    let seen = app.next().await;
    assert_eq!((seen.path.as_str(), &*seen.body), ("OnTopicEvent", &b"hello"[..]));

    let listed = node.host.metrics.node().text();
    assert!(listed.contains("dapr_component_pubsub_egress_count"));
    Subscriptions::of(&node.host).stop(std::time::Duration::from_secs(10)).await;
    let called = r#"grpc_client_method="/dapr.proto.runtime.v1.AppCallback/OnTopicEvent""#;
    assert!(node.host.metrics.node().text().contains(called));
}

struct Stream {
    requests: mpsc::Sender<pb::SubscribeTopicEventsRequestAlpha1>,
    responses: Streaming<pb::SubscribeTopicEventsResponseAlpha1>,
}

impl Stream {
    async fn open(client: &mut DaprClient<Channel>, topic: &str) -> Result<Self, tonic::Status> {
        let (requests, receiver) = mpsc::channel(16);
        let initial = pb::SubscribeTopicEventsRequestInitialAlpha1 {
            pubsub_name: "pubsub".to_owned(),
            topic: topic.to_owned(),
            ..pb::SubscribeTopicEventsRequestInitialAlpha1::default()
        };
        requests.send(message(RequestType::InitialRequest(initial))).await.unwrap();
        let response = client.subscribe_topic_events_alpha1(ReceiverStream::new(receiver)).await?;
        let mut responses = response.into_inner();
        let first = responses.message().await?.unwrap().subscribe_topic_events_response_type;
        assert!(matches!(first, Some(ResponseType::InitialResponse(_))));
        Ok(Self { requests, responses })
    }

    async fn next(&mut self) -> pb::TopicEventRequest {
        let message = self.responses.message().await.unwrap().unwrap();
        match message.subscribe_topic_events_response_type {
            Some(ResponseType::EventMessage(event)) => event,
            other => panic!("not an event: {other:?}"),
        }
    }

    async fn respond(&self, id: &str, status: TopicEventResponseStatus) {
        let status = Some(pb::TopicEventResponse { status: status.into() });
        let processed =
            pb::SubscribeTopicEventsRequestProcessedAlpha1 { id: id.to_owned(), status };
        self.requests.send(message(RequestType::EventProcessed(processed))).await.unwrap();
    }
}

fn message(request: RequestType) -> pb::SubscribeTopicEventsRequestAlpha1 {
    pb::SubscribeTopicEventsRequestAlpha1 { subscribe_topic_events_request_type: Some(request) }
}

async fn client(port: u16) -> DaprClient<Channel> {
    let uri = format!("http://127.0.0.1:{port}").parse().unwrap();
    DaprClient::new(Channel::builder(uri).connect().await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_receives_events_and_unacknowledged_ones_are_redelivered() {
    let node = Node::start(NodeOptions::default()).await;
    let mut client = client(node.grpc).await;
    let mut first = Stream::open(&mut client, "orders").await.unwrap();
    let listed = client.get_metadata(pb::GetMetadataRequest {}).await.unwrap().into_inner();
    assert_eq!(listed.subscriptions.len(), 1);
    assert_eq!(listed.subscriptions[0].r#type(), pb::PubsubSubscriptionType::Streaming);
    publish(node.http, "/v1.0/publish/pubsub/orders", "application/json", r#"{"n":1}"#).await;
    let event = first.next().await;
    assert_eq!((event.topic.as_str(), &*event.data), ("orders", &br#"{"n":1}"#[..]));
    first.respond(&event.id, TopicEventResponseStatus::Success).await;
    publish(node.http, "/v1.0/publish/pubsub/orders", "application/json", r#"{"n":2}"#).await;
    let unacknowledged = first.next().await;

    // The stream ends with an unacknowledged event, which goes to the next stream.
    drop(first);
    let mut second = Stream::open(&mut client, "orders").await.unwrap();
    let mut again = second.next().await;
    if again.id == event.id {
        // At least once: the first acknowledgement may not have been read before the stream ended.
        second.respond(&again.id, TopicEventResponseStatus::Success).await;
        again = second.next().await;
    }
    assert_eq!((again.id.as_str(), &*again.data), (unacknowledged.id.as_str(), &br#"{"n":2}"#[..]));
    second.respond(&again.id, TopicEventResponseStatus::Success).await;
    node.stop.cancel();

    // An acknowledgement that was in flight when a stream broke may be lost, so its event may be redelivered. But
    // stopping the server ends the stream.
    let mut repeated = 0;
    while let Ok(Some(_)) = second.responses.message().await {
        repeated += 1;
        assert!(repeated <= 2, "more than there ever was");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_the_runtime_ends_is_told_to_subscribe_again() {
    let node = Node::start(NodeOptions::default()).await;
    let mut client = client(node.grpc).await;
    let Stream { requests, mut responses } = Stream::open(&mut client, "left").await.unwrap();
    drop(requests);
    assert!(responses.message().await.unwrap().is_none());
    let mut stream = Stream::open(&mut client, "orders").await.unwrap();
    node.host.components.store(std::sync::Arc::default());
    EventsBlock.reload(&node.host, false).await;
    assert_eq!(stream.responses.message().await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_streams_are_refused() {
    let node = Node::start(NodeOptions::default()).await;
    let mut client = client(node.grpc).await;
    let refused = Stream::open(&mut client, "").await.err().unwrap();
    assert_eq!(refused.code(), Code::InvalidArgument);
    let (requests, receiver) = mpsc::channel(1);
    let nothing = pb::SubscribeTopicEventsRequestProcessedAlpha1::default();
    requests.send(message(RequestType::EventProcessed(nothing))).await.unwrap();
    let refused = client.subscribe_topic_events_alpha1(ReceiverStream::new(receiver)).await;
    assert_eq!(refused.err().unwrap().code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_gets_its_events_in_publish_order() {
    let node = Node::start(NodeOptions::default()).await;
    let mut client = client(node.grpc).await;
    let mut stream = Stream::open(&mut client, "orders").await.unwrap();
    let entries = (0..300).map(|number: u32| pb::BulkPublishRequestEntry {
        entry_id: number.to_string(),
        event: number.to_string().into(),
        content_type: "text/plain".to_owned(),
        ..Default::default()
    });

    let pubsub_name = "pubsub".to_owned();
    let topic = "orders".to_owned();
    let bulk = pb::BulkPublishRequest {
        pubsub_name,
        topic,
        entries: entries.collect(),
        ..Default::default()
    };
    client.bulk_publish_event(bulk).await.unwrap();
    for number in 0..300 {
        let event = stream.next().await;
        assert_eq!(event.data, number.to_string().as_bytes());
        stream.respond(&event.id, TopicEventResponseStatus::Success).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_initial_request_ends_the_stream_with_an_error() {
    let node = Node::start(NodeOptions::default()).await;
    let mut stream = Stream::open(&mut client(node.grpc).await, "orders").await.unwrap();
    stream.requests.send(message(RequestType::InitialRequest(Default::default()))).await.unwrap();
    assert_eq!(stream.responses.message().await.unwrap_err().code(), Code::InvalidArgument);
}

//! Pub/sub over gRPC: publishing, and streaming subscriptions.
//!
//! ```text
//!   app: initial_request -->              <-- initial_response
//!                                         <-- event_message (id)
//!   app: event_processed (id, status) -->
//! ```
//!
//! This file only moves messages; subscriptions and unacknowledged events are handled in `deliver`. The stream ends
//! when either side ends it, or the server stops. If the runtime ends it and goes on running, the status is `UNAVAILABLE`: SDKs
//! take `OK` for the end of the subscription.

use super::{
    deliver::{Events as Incoming, StreamOpening, StreamRefused, Verdicts},
    metadata::metadata_of,
    operation::{Topic, find},
};
use crate::{
    NewMessage,
    api::{ReservedTopics, Subscriptions, codes},
};
use futures_util::{Stream, StreamExt, stream};
use http::StatusCode;
use outrigger_kernel::{Deadline, World, within};
use outrigger_proto::runtime::v1::{
    self as pb,
    subscribe_topic_events_request_alpha1::SubscribeTopicEventsRequestType as RequestKind,
};
use outrigger_server::{
    Host,
    errors::Fault,
    grpc::{Answer, Call, Rpc, rpc},
    idempotency::RequestKey,
};
use std::{
    collections::HashSet,
    pin::Pin,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Response, Status, Streaming};

pub(crate) static RPCS: &[Rpc] = &[
    rpc("PublishEvent", "publish", |x, request| x.unary(request, publish)).light(),
    rpc("BulkPublishEvent", "publish", |x, request| x.unary(request, publish_all)),
    rpc("BulkPublishEventAlpha1", "publish", |x, request| x.unary(request, publish_all)),
    rpc("SubscribeTopicEventsAlpha1", "subscribe", |x, request| {
        x.both_streaming(request, subscribe)
    }),
];

async fn publish(x: Call, request: Request<pb::PublishEventRequest>) -> Answer<()> {
    let key = RequestKey::of_grpc(&x, &request)?;
    let request = request.into_inner();
    let topic = Topic::find(&x.host, &request.pubsub_name, &request.topic)?;
    let data = request.data;
    let content_type = request.data_content_type;
    let event =
        NewMessage { data, content_type, metadata: request.metadata, ..NewMessage::default() };
    Ok(Response::new(topic.publish_once((key, event), &x.trace, x.deadline).await?))
}

async fn publish_all(
    x: Call,
    request: Request<pb::BulkPublishRequest>,
) -> Answer<pb::BulkPublishResponse> {
    let key = RequestKey::of_grpc(&x, &request)?;
    let request = request.into_inner();
    let topic = Topic::find(&x.host, &request.pubsub_name, &request.topic)?;
    let mut seen = HashSet::new();
    let mut events = Vec::with_capacity(request.entries.len());
    for (index, entry) in request.entries.into_iter().enumerate() {
        let id = entry.entry_id;
        if id.is_empty() || !seen.insert(id.clone()) {
            let message = format!("entry id {id:?} is missing or not unique");
            return Err(topic.fault(&codes::PUBSUB_MARSHAL_EVENTS, message).into());
        }
        let metadata = metadata_of(&request.metadata, entry.metadata, index);
        let data = entry.event;
        let content_type = entry.content_type;
        events.push(NewMessage { data, content_type, metadata, ..NewMessage::default() });
    }

    // Any failure is an error, as in Dapr: an app that looks for no failed entries would take a response for success.
    topic
        .publish_all_once((key, events), &x.trace, x.deadline)
        .await
        .map_err(|failure| failure.fault)?;
    Ok(Response::new(pb::BulkPublishResponse::default()))
}

/// A `SubscribeTopicEventsResponseAlpha1` whose event is encoded already. It has one of its fields.
#[derive(Clone, PartialEq, prost::Message)]
struct Message {
    #[prost(message, optional, tag = "1")]
    initial_response: Option<pb::SubscribeTopicEventsResponseInitialAlpha1>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    event_message: Option<bytes::Bytes>,
}

/// The response stream.
type ResponseStream = Pin<Box<dyn Stream<Item = Result<Message, Status>> + Send>>;

/// Set when the app has ended its stream, to the refusal of its last message if that was the cause.
type EndedByApp = OnceLock<Option<Status>>;

/// The timeout for the app's initial request.
const OPENING_MAX: Duration = Duration::from_secs(30);
/// The number of attempts to open a stream, if reloads keep interrupting it.
const OPENING_ATTEMPTS: u32 = 3;

/// Opens a subscription; the response is the stream of its events.
async fn subscribe(
    x: Call,
    request: Request<Streaming<pb::SubscribeTopicEventsRequestAlpha1>>,
) -> Answer<ResponseStream> {
    let host = &x.host;
    let mut incoming = request.into_inner();
    let (pubsub, opening) = initial(&*host.world, &mut incoming).await?;

    // A stream that opens with the runtime must not get events before the rollouts are read.
    drop(outrigger_server::calls::presence::standby(host).await);
    let (events, verdicts) = open(host, &pubsub, &opening).await?;
    tracing::info!(app_id = &*host.app_id, pubsub, "the app has opened a stream of events");

    let by_app = Arc::<EndedByApp>::default();
    let ended = Arc::clone(&by_app);
    let listening =
        async move { verdicts.while_sending(listen(incoming, &verdicts, &ended)).await };
    let listening = x.stop.clone().run_until_cancelled_owned(listening);
    let listening = Box::pin(async { listening.await.unwrap_or_default() });
    let _task = host.world.spawn("event stream", listening);
    let host = Arc::clone(host);
    let failure = async move {
        match by_app.get() {
            Some(refusal) => refusal.clone(),
            None if Subscriptions::of(&host).is_stopping() => None,
            None => {
                let why = "its component has changed";
                tracing::warn!(
                    app_id = &*host.app_id,
                    pubsub,
                    "a stream of events was ended: {why}"
                );
                Some(Status::unavailable(format!("the stream was ended: {why}; subscribe again")))
            }
        }
    };
    Ok(Response::new(responses(events, failure, x.stop)))
}

/// Opens a stream, on the new component if a reload comes in between. Not every SDK retries a refused opening.
async fn open(
    host: &Arc<Host>,
    pubsub: &str,
    opening: &StreamOpening,
) -> Result<(Incoming, Verdicts), Fault> {
    for _ in 0..OPENING_ATTEMPTS {
        if let Some(conflict) =
            ReservedTopics::against_app(&host.components.load(), pubsub, &opening.topic)
        {
            return Err(refused(pubsub, &StreamRefused::Invalid(conflict.to_string())));
        }
        match Subscriptions::of(host).open_stream(find(host, pubsub)?, opening.clone()).await {
            Err(StreamRefused::Changed) => {}
            opened => return opened.map_err(|why| refused(pubsub, &why)),
        }
    }
    Err(refused(pubsub, &StreamRefused::Changed))
}

/// Reads the initial request of a stream.
async fn initial(
    world: &dyn World,
    incoming: &mut Streaming<pb::SubscribeTopicEventsRequestAlpha1>,
) -> Result<(String, StreamOpening), Status> {
    let first = within(world, Deadline::after(world, OPENING_MAX), incoming.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("no initial request came"))??;
    let kind = first.and_then(|message| message.subscribe_topic_events_request_type);
    let Some(RequestKind::InitialRequest(initial)) = kind else {
        return Err(Status::invalid_argument("a stream begins with its initial request"));
    };
    let opening = StreamOpening {
        topic: initial.topic,
        metadata: initial.metadata,
        dead_letter_topic: initial.dead_letter_topic.filter(|topic| !topic.is_empty()),
    };
    Ok((initial.pubsub_name, opening))
}

fn refused(pubsub: &str, why: &StreamRefused) -> Fault {
    let entry = match why {
        StreamRefused::NoTopic => &codes::TOPIC_EMPTY,
        StreamRefused::Forbidden { .. } => &codes::PUBSUB_FORBIDDEN,
        StreamRefused::Invalid(_) => {
            let fault = Fault::new(&codes::PUBSUB_SUBSCRIBE, why.to_string());
            return fault.status(StatusCode::BAD_REQUEST, Code::InvalidArgument);
        }
        StreamRefused::Stopping | StreamRefused::Changed => {
            let fault = Fault::new(&codes::PUBSUB_SUBSCRIBE, why.to_string());
            return fault.status(StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable);
        }
        StreamRefused::TooMany | StreamRefused::Broker(_) => &codes::PUBSUB_SUBSCRIBE,
    };
    Fault::new(entry, why.to_string()).about("pubsub", pubsub, true)
}

/// Receives the app's verdicts until it disconnects.
async fn listen(
    mut incoming: Streaming<pb::SubscribeTopicEventsRequestAlpha1>,
    verdicts: &Verdicts,
    ended: &EndedByApp,
) {
    loop {
        let Ok(Some(message)) = incoming.message().await else {
            ended.get_or_init(|| None);
            return;
        };
        match message.subscribe_topic_events_request_type {
            Some(RequestKind::EventProcessed(processed)) => {
                // Protobuf omits the default status, which is success.
                let status = processed.status.unwrap_or_default().status;
                if !verdicts.settle(&processed.id, status) {
                    tracing::debug!(
                        id = processed.id,
                        "ignored a response to an event that is already settled or timed out"
                    );
                }
            }
            Some(RequestKind::InitialRequest(_)) => {
                let why = "duplicate initial request received: open a stream for each subscription";
                ended.get_or_init(|| Some(Status::invalid_argument(why)));
                return;
            }
            None => {
                tracing::debug!(
                    "ignored a message on an event stream that is not a response to an event"
                );
            }
        }
    }
}

/// The response stream: the initial response, then the events, then the `failure` that has ended them, if any.
fn responses(
    events: Incoming,
    failure: impl Future<Output = Option<Status>> + Send + 'static,
    stop: CancellationToken,
) -> ResponseStream {
    let initial_response = Some(pb::SubscribeTopicEventsResponseInitialAlpha1 {});
    let opened = stream::iter([Message { initial_response, event_message: None }]);
    let responses = opened
        .chain(events.map(|event| Message { initial_response: None, event_message: Some(event) }))
        .map(Ok);
    let last = stream::once(async move { failure.await.map(Err) });
    Box::pin(
        responses.chain(last.filter_map(std::future::ready)).take_until(stop.cancelled_owned()),
    )
}

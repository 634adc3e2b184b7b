//! Pub/sub over gRPC: publishing, and streaming subscriptions.
//!
//! ```text
//!   app: initial_request -->              <-- initial_response
//!                                         <-- event_message (id)
//!   app: event_processed (id, status) -->
//! ```
//!
//! What a subscription is and what becomes of events that are not answered is decided in `deliver`; here messages are moved. The
//! stream ends when either side ends it, or the port stops.

use super::{
    deliver::{Events as Incoming, StreamOpening, StreamRefused, Verdicts},
    operation::{Topic, find, metadata_of},
};
use crate::{
    errors::{Fault, catalogue},
    server::grpc::{Answer, Call, Rpc, rpc},
};
use futures_util::{Stream, StreamExt, stream};
use http::StatusCode;
use outrigger_events::NewMessage;
use outrigger_kernel::{Deadline, World, within};
use outrigger_proto::runtime::v1::{
    self as pb, subscribe_topic_events_request_alpha1::SubscribeTopicEventsRequestType as Said,
    subscribe_topic_events_response_alpha1::SubscribeTopicEventsResponseType as Told,
};
use std::{collections::HashSet, pin::Pin, time::Duration};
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
    let asked = request.into_inner();
    let topic = Topic::find(&x.host, &asked.pubsub_name, &asked.topic)?;
    let (data, content_type) = (asked.data, asked.data_content_type);
    let event =
        NewMessage { data, content_type, metadata: asked.metadata, ..NewMessage::default() };
    Ok(Response::new(topic.publish(event, &x.trace, x.deadline).await?))
}

async fn publish_all(
    x: Call,
    request: Request<pb::BulkPublishRequest>,
) -> Answer<pb::BulkPublishResponse> {
    let asked = request.into_inner();
    let topic = Topic::find(&x.host, &asked.pubsub_name, &asked.topic)?;
    let mut seen = HashSet::new();
    let mut events = Vec::with_capacity(asked.entries.len());
    for (index, entry) in asked.entries.into_iter().enumerate() {
        let id = entry.entry_id;
        if id.is_empty() || !seen.insert(id.clone()) {
            let message = format!("entry id {id:?} is missing or not unique");
            return Err(topic.fault(&catalogue::PUBSUB_MARSHAL_EVENTS, message).into());
        }
        let metadata = metadata_of(&asked.metadata, entry.metadata, index);
        let (data, content_type) = (entry.event, entry.content_type);
        events.push(NewMessage { data, content_type, metadata, ..NewMessage::default() });
    }
    // All or nothing: there is never a part that failed to report.
    topic.publish_all(events, &x.trace, x.deadline).await?;
    Ok(Response::new(pb::BulkPublishResponse::default()))
}

type Message = pb::SubscribeTopicEventsResponseAlpha1;

/// The response stream.
type Events = Pin<Box<dyn Stream<Item = Result<Message, Status>> + Send>>;

/// How long an app may take to say what it wants.
const OPENING_MAX: Duration = Duration::from_secs(30);

/// Opens a subscription: the answer is the stream of its events.
async fn subscribe(
    x: Call,
    request: Request<Streaming<pb::SubscribeTopicEventsRequestAlpha1>>,
) -> Answer<Events> {
    let (host, mut incoming) = (&x.host, request.into_inner());
    let (pubsub, opening) = initial(&*host.world, &mut incoming).await?;
    let opened = host.subscriptions.open_stream(find(host, &pubsub)?, opening).await;
    let opened = opened.map_err(|why| refused(&pubsub, &why))?;
    tracing::info!(app_id = &*host.app_id, pubsub, "the app has opened a stream of events");
    let (events, verdicts) = opened;
    let listening = Box::pin(listen(incoming, verdicts, x.stop.clone()));
    let _task = host.world.spawn("event stream", listening);
    Ok(Response::new(tell(events, x.stop)))
}

/// What the app wants: the first message of its stream.
async fn initial(
    world: &dyn World,
    incoming: &mut Streaming<pb::SubscribeTopicEventsRequestAlpha1>,
) -> Result<(String, StreamOpening), Status> {
    let first = within(world, Deadline::after(world, OPENING_MAX), incoming.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("no initial request came"))??;
    let said = first.and_then(|message| message.subscribe_topic_events_request_type);
    let Some(Said::InitialRequest(initial)) = said else {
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
        StreamRefused::NoTopic => &catalogue::TOPIC_EMPTY,
        StreamRefused::Forbidden { .. } => &catalogue::PUBSUB_FORBIDDEN,
        StreamRefused::Pattern(_) => {
            let fault = Fault::new(&catalogue::PUBSUB_SUBSCRIBE, why.to_string());
            return fault.status(StatusCode::BAD_REQUEST, Code::InvalidArgument);
        }
        StreamRefused::TooMany | StreamRefused::Stopping | StreamRefused::Broker(_) => {
            &catalogue::PUBSUB_SUBSCRIBE
        }
    };
    Fault::new(entry, why.to_string()).about("pubsub", pubsub, true)
}

/// Takes the app's answers until it goes or the port stops. With `verdicts` goes the subscription.
async fn listen(
    mut incoming: Streaming<pb::SubscribeTopicEventsRequestAlpha1>,
    verdicts: Verdicts,
    stop: CancellationToken,
) {
    loop {
        let message = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            message = incoming.message() => message,
        };
        let Ok(Some(message)) = message else { return };
        match message.subscribe_topic_events_request_type {
            Some(Said::EventProcessed(processed)) => {
                // No status is protobuf's way of writing the first one: success.
                let status = processed.status.unwrap_or_default().status;
                if !verdicts.settle(&processed.id, status) {
                    tracing::debug!(
                        id = processed.id,
                        "an answer to an event that is settled or timed out is ignored"
                    );
                }
            }
            Some(Said::InitialRequest(_)) | None => {
                tracing::debug!("a message without an answer on a stream of events is ignored");
            }
        }
    }
}

/// The opening's answer, then the events.
fn tell(events: Incoming, stop: CancellationToken) -> Events {
    let opened = Told::InitialResponse(pb::SubscribeTopicEventsResponseInitialAlpha1 {});
    let opened = stream::once(std::future::ready(opened));
    let all = opened
        .chain(events.map(Told::EventMessage))
        .map(|told| Ok(Message { subscribe_topic_events_response_type: Some(told) }));
    Box::pin(all.take_until(stop.cancelled_owned()))
}

//! The gRPC method with which an app opens a stream for the callbacks of its actors, and names its types.

use super::{http_app::STACK_DEPTH_DEFAULT, names::Types, service::find, stream::StreamApp};
use crate::TypeSettings;
use futures_util::{Stream, StreamExt};
use outrigger_kernel::within;
use outrigger_proto::runtime::v1::{
    self as pb, subscribe_actor_events_request_alpha1::RequestType as FromApp,
};
use outrigger_server::grpc::{Answer, Call};
use std::{pin::Pin, sync::Arc, time::Duration};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The most streams of one app.
const STREAMS_MAX: usize = 64;

type Requests =
    Pin<Box<dyn Stream<Item = Result<pb::SubscribeActorEventsResponseAlpha1, Status>> + Send>>;

pub(super) async fn subscribe(
    x: Call,
    request: tonic::Request<Streaming<pb::SubscribeActorEventsRequestAlpha1>>,
) -> Answer<Requests> {
    let service = Arc::clone(find(&x.host)?);
    let mut incoming = request.into_inner();
    if x.host.settings.app.port.is_some() && !x.host.settings.app.is_grpc() {
        return Err(Status::failed_precondition(
            "an app with an HTTP port gets the callbacks of its actors there, and not over a stream",
        ));
    } else if service.streams.borrow().len() >= STREAMS_MAX {
        return Err(Status::resource_exhausted(format!(
            "an app has at most {STREAMS_MAX} streams for actors"
        )));
    }

    let first = within(&*x.host.world, x.deadline, incoming.message()).await.unwrap_or(Ok(None))?;
    let Some(FromApp::InitialRequest(first)) = first.and_then(|message| message.request_type)
    else {
        return Err(Status::invalid_argument(
            "the first message must be the initial request, with the app's actor types",
        ));
    };
    let ended = x.stop.child_token();
    let (app, requests) = StreamApp::new(&x.host, &service.store, ended.clone());
    service.add_stream(Arc::clone(&app), types(&first));

    let reading = async move {
        app.read(incoming).await;
        service.streams.send_modify(|all| all.retain(|(other, _)| !Arc::ptr_eq(other, &app)));
    };
    drop(x.host.world.spawn("actor stream", Box::pin(reading)));
    let requests = ReceiverStream::new(requests).map(|response| {
        Ok(pb::SubscribeActorEventsResponseAlpha1 { response_type: Some(response) })
    });
    Ok(tonic::Response::new(Box::pin(requests.take_until(ended.cancelled_owned()))))
}

fn types(all: &pb::SubscribeActorEventsRequestInitialAlpha1) -> Types {
    let time = |given: Option<prost_types::Duration>| Duration::try_from(given?).ok();
    let settings = |name: &String| {
        let own = all.entities_config.iter().rfind(|config| config.entities.contains(name));
        let (idle, reentrancy) = own.map_or((all.actor_idle_timeout, all.reentrancy), |config| {
            (config.actor_idle_timeout, config.reentrancy)
        });
        let drain = time(
            own.and_then(|config| config.drain_ongoing_call_timeout)
                .or(all.drain_ongoing_call_timeout),
        );
        let drains =
            own.and_then(|config| config.drain_rebalanced_actors).or(all.drain_rebalanced_actors);
        let settings = TypeSettings {
            idle: time(idle).filter(|idle| !idle.is_zero()).unwrap_or(TypeSettings::default().idle),
            drain: if drains == Some(false) { Some(Duration::ZERO) } else { drain },
            depth_max: reentrancy.filter(|reentrancy| reentrancy.enabled).map(|reentrancy| {
                reentrancy
                    .max_stack_depth
                    .and_then(|max| u32::try_from(max).ok())
                    .unwrap_or(STACK_DEPTH_DEFAULT)
            }),
        };
        (name.clone(), settings)
    };
    all.entities.iter().map(settings).collect()
}

//! The callbacks of an app that hosts its actors over a gRPC stream, which it opens.

use super::{
    ERROR_HEADER, guarded,
    http_app::{DEPTH, machine},
    operation::{find, result_too_large},
    service::{Service, Types},
};
use crate::{ActorError, App, Cause, Header, Reply, Request, TypeSettings, locked, metrics};
use futures_util::{Stream, StreamExt, TryFutureExt};
use outrigger_jobs::Job;
use outrigger_kernel::{BoxFuture, within};
use outrigger_proto::runtime::v1::{
    self as pb, subscribe_actor_events_request_alpha1::RequestType as FromApp,
    subscribe_actor_events_response_alpha1::ResponseType as ToApp,
};
use outrigger_server::{
    Host, fresh_id,
    grpc::{Answer, Call},
};
use prost::Message;
use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming};

/// How many requests wait for the stream to take them.
const QUEUED_MAX: usize = 64;
/// For how long the SDKs let their handlers go on once they have closed the stream.
const HANDLERS_GRACE: Duration = Duration::from_secs(5);
/// The largest message that gRPC clients take by default. They end their stream for a larger one.
const CLIENT_MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The most streams of one app.
const STREAMS_MAX: usize = 64;

type Requests =
    Pin<Box<dyn Stream<Item = Result<pb::SubscribeActorEventsResponseAlpha1, Status>> + Send>>;

pub(super) struct StreamApp {
    host: Weak<Host>,
    pub(super) instance: String,
    pub(super) ended: CancellationToken,
    outgoing: mpsc::Sender<ToApp>,
    /// The requests that await their answers, by id.
    open: Mutex<BTreeMap<String, oneshot::Sender<FromApp>>>,
}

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
    let Some(FromApp::InitialRequest(first)) = first.and_then(|it| it.request_type) else {
        return Err(Status::invalid_argument(
            "the first message must be the initial request, with the app's actor types",
        ));
    };
    let (outgoing, requests) = mpsc::channel(QUEUED_MAX);
    drop(
        outgoing.try_send(ToApp::InitialResponse(pb::SubscribeActorEventsResponseInitialAlpha1 {})),
    );
    let instance = format!("{} stream", machine(&x.host));
    let ended = x.stop.child_token();
    let app = Arc::new(StreamApp {
        host: Arc::downgrade(&x.host),
        instance,
        ended: ended.clone(),
        outgoing,
        open: Mutex::default(),
    });
    service.add_stream(Arc::clone(&app), types(&first));
    drop(x.host.world.spawn("actor stream", Box::pin(app.read(incoming, service))));
    let requests = ReceiverStream::new(requests)
        .map(|it| Ok(pb::SubscribeActorEventsResponseAlpha1 { response_type: Some(it) }));
    Ok(tonic::Response::new(Box::pin(requests.take_until(ended.cancelled_owned()))))
}

fn types(all: &pb::SubscribeActorEventsRequestInitialAlpha1) -> Types {
    let time = |given: Option<prost_types::Duration>| Duration::try_from(given?).ok();
    let settings = |name: &String| {
        let own = all.entities_config.iter().rfind(|it| it.entities.contains(name));
        let (idle, reentrancy) = own.map_or((all.actor_idle_timeout, all.reentrancy), |it| {
            (it.actor_idle_timeout, it.reentrancy)
        });
        let drain = time(
            own.and_then(|it| it.drain_ongoing_call_timeout).or(all.drain_ongoing_call_timeout),
        );
        let drains = own.and_then(|it| it.drain_rebalanced_actors).or(all.drain_rebalanced_actors);
        let settings = TypeSettings {
            idle: time(idle).filter(|it| !it.is_zero()).unwrap_or(TypeSettings::default().idle),
            drain: if drains == Some(false) { Some(Duration::ZERO) } else { drain },
            depth_max: reentrancy.filter(|it| it.enabled).map(|it| {
                it.max_stack_depth.and_then(|max| u32::try_from(max).ok()).unwrap_or(DEPTH)
            }),
        };
        (name.clone(), settings)
    };
    all.entities.iter().map(settings).collect()
}

/// The data of a reminder or a timer: its JSON as a `BytesValue`.
pub(super) fn any(job: &Job) -> Option<prost_types::Any> {
    let type_url = "type.googleapis.com/google.protobuf.BytesValue".to_owned();
    (!job.data.is_empty()).then(|| prost_types::Any { type_url, value: job.data.encode_to_vec() })
}

/// Forgets a request when its turn no longer waits for the answer.
struct Open<'a>(&'a StreamApp, String);

impl Drop for Open<'_> {
    fn drop(&mut self) {
        locked(&self.0.open).remove(&self.1);
    }
}

impl StreamApp {
    /// Passes the app's answers on until the stream ends.
    async fn read(
        self: Arc<Self>,
        mut incoming: Streaming<pb::SubscribeActorEventsRequestAlpha1>,
        service: Arc<Service>,
    ) {
        let warn = |error: &Status| {
            tracing::warn!(error = error.message(), "the app's stream for actors has broken")
        };
        while let Some(Ok(Some(message))) =
            self.ended.run_until_cancelled(incoming.message().inspect_err(warn)).await
        {
            let Some(answer) = message.request_type else { continue };
            let id = match &answer {
                FromApp::InitialRequest(_) => continue,
                FromApp::InvokeResponse(it) => &it.id,
                FromApp::ReminderResponse(it) | FromApp::TimerResponse(it) => &it.id,
                FromApp::DeactivateResponse(it) => &it.id,
                FromApp::RequestFailed(it) => &it.id,
            };
            let waiting = locked(&self.open).remove(id);
            drop(waiting.map(|it| it.send(answer)));
        }
        self.ended.cancel();
        service.streams.send_modify(|all| all.retain(|(it, _)| !Arc::ptr_eq(it, &self)));
    }

    async fn send(
        &self,
        host: &Host,
        actor: (&str, &str),
        request: Request<'_>,
        chain: &str,
    ) -> Result<Reply, ActorError> {
        let id = fresh_id(&*host.world);
        let message = message(id.clone(), actor, request, chain);
        let limit = host.settings.max_body_bytes.max(CLIENT_MESSAGE_BYTES_MAX);
        if message.encoded_len() > limit {
            return Err(Cause::Failed.because(format!(
                "the request has over {limit} bytes with its headers, and was not sent; raise --max-body-size and the app's limit for gRPC messages"
            )));
        }

        let (sender, answer) = oneshot::channel();
        locked(&self.open).insert(id.clone(), sender);
        let _open = Open(self, id);
        let sent = self.ended.run_until_cancelled(self.outgoing.send(message)).await;
        sent.and_then(Result::ok)
            .ok_or_else(|| Cause::Moved.because("the app's stream has ended"))?;
        match self.ended.run_until_cancelled(answer).await.and_then(Result::ok) {
            None => Err(Cause::Unanswered.because("the app's stream has ended before its answer")),
            Some(FromApp::InvokeResponse(it)) if it.data.len() > host.settings.max_body_bytes => {
                Err(result_too_large(host))
            }
            Some(FromApp::InvokeResponse(mut it)) => {
                it.metadata.extend(it.error.then(|| (ERROR_HEADER.to_owned(), "true".to_owned())));
                let headers = it.metadata.into_iter().map(|(name, value)| Header {
                    name: name.to_ascii_lowercase(),
                    value: value.into(),
                });
                Ok(Reply { headers: headers.collect(), body: it.data, cancels: false })
            }
            Some(FromApp::ReminderResponse(it) | FromApp::TimerResponse(it)) => {
                Ok(Reply { cancels: it.cancel, ..Reply::default() })
            }
            Some(FromApp::RequestFailed(it)) => Err(Cause::Failed.because(match request {
                Request::Method(call) if it.code == Code::NotFound as u32 => {
                    format!("actor method not found: {}: {}", call.method, it.message)
                }
                _ => format!("error from actor service: {}", it.message),
            })),
            Some(_) => Ok(Reply::default()),
        }
    }
}

fn message(
    id: String,
    (actor_type, actor_id): (&str, &str),
    request: Request<'_>,
    chain: &str,
) -> ToApp {
    let actor_type = actor_type.to_owned();
    let actor_id = actor_id.to_owned();
    let due_time =
        |job: &Job| job.written.as_ref().and_then(|it| it.due.clone()).unwrap_or_default();
    match request {
        Request::Method(call) => {
            let headers = call
                .headers
                .iter()
                .map(|it| (it.name.clone(), String::from_utf8_lossy(&it.value).into_owned()));
            let metadata = headers
                .chain(
                    (!chain.is_empty())
                        .then(|| ("Dapr-Reentrancy-Id".to_owned(), chain.to_owned())),
                )
                .collect();
            ToApp::InvokeRequest(pb::SubscribeActorEventsResponseInvokeRequestAlpha1 {
                id,
                actor_type,
                actor_id,
                method: call.method.clone(),
                data: call.body.clone(),
                metadata,
            })
        }
        Request::Reminder(name, job) => {
            ToApp::ReminderRequest(pb::SubscribeActorEventsResponseReminderRequestAlpha1 {
                id,
                actor_type,
                actor_id,
                name: name.to_owned(),
                data: any(job),
                ..Default::default()
            })
        }
        Request::Timer(timer) => {
            ToApp::TimerRequest(pb::SubscribeActorEventsResponseTimerRequestAlpha1 {
                id,
                actor_type,
                actor_id,
                name: timer.name.clone(),
                due_time: timer.job.as_ref().map(due_time).unwrap_or_default(),
                period: timer.period.clone(),
                callback: timer.callback.clone(),
                data: timer.job.as_ref().and_then(any),
            })
        }
        Request::Deactivate { .. } => {
            ToApp::DeactivateRequest(pb::SubscribeActorEventsResponseDeactivateRequestAlpha1 {
                id,
                actor_type,
                actor_id,
            })
        }
    }
}

impl App for StreamApp {
    fn call<'a>(
        &'a self,
        actor: (&'a str, &'a str),
        request: Request<'a>,
        chain: &'a str,
    ) -> BoxFuture<'a, Result<Reply, ActorError>> {
        Box::pin(async move {
            let host = self.host.upgrade().ok_or_else(ActorError::moved)?;
            super::store::admit(&host, actor, request).await?;
            let result =
                guarded::send(&host, actor, request, self.send(&host, actor, request, chain)).await;
            if result.as_ref().is_err_and(|error| error.cause() == Cause::Unanswered) {
                host.world.sleep(HANDLERS_GRACE).await;
            }
            metrics::asked(&host.metrics, actor.0, request, &result);
            result
        })
    }
}

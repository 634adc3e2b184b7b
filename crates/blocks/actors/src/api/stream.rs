//! The callbacks of an app that hosts its actors over a gRPC stream, which it opens.

use super::{ERROR_HEADER, faults::result_too_large, guarded, http_app::machine, store::UsedStore};
use crate::{ActorError, App, Cause, Header, Reply, Request, metrics};
use futures_util::TryFutureExt;
use outrigger_jobs::Job;
use outrigger_kernel::BoxFuture;
use outrigger_proto::runtime::v1::{
    self as pb, subscribe_actor_events_request_alpha1::RequestType as FromApp,
    subscribe_actor_events_response_alpha1::ResponseType as ToApp,
};
use outrigger_server::{Host, fresh_id};
use parking_lot::Mutex;
use prost::Message;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming};

/// How many requests wait for the stream to take them.
const QUEUED_MAX: usize = 64;
/// For how long the SDKs let their handlers go on once they have closed the stream.
const HANDLERS_GRACE: Duration = Duration::from_secs(5);
/// The largest message that gRPC clients take by default. They end their stream for a larger one.
const CLIENT_MESSAGE_BYTES_MAX: usize = 4 << 20;

/// An app that hosts its actors, for the life of one stream.
pub(super) struct StreamApp {
    host: Weak<Host>,
    store: Arc<UsedStore>,
    pub(super) instance: String,
    /// Cancelled when the stream has ended. It ends the waits of all requests.
    pub(super) ended: CancellationToken,
    outgoing: mpsc::Sender<ToApp>,
    /// The requests that await their answers, by id.
    awaiting: Mutex<BTreeMap<String, oneshot::Sender<FromApp>>>,
}

/// The data of a reminder or a timer: its JSON as a `BytesValue`.
pub(super) fn data_as_any(job: &Job) -> Option<prost_types::Any> {
    let type_url = "type.googleapis.com/google.protobuf.BytesValue".to_owned();
    (!job.data.is_empty()).then(|| prost_types::Any { type_url, value: job.data.encode_to_vec() })
}

/// Forgets a request when its turn no longer waits for the answer.
struct RequestGuard<'a> {
    app: &'a StreamApp,
    id: String,
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.app.awaiting.lock().remove(&self.id);
    }
}

impl StreamApp {
    /// Also returns the requests for the app, the first of which confirms its types.
    pub(super) fn new(
        host: &Arc<Host>,
        store: &Arc<UsedStore>,
        ended: CancellationToken,
    ) -> (Arc<Self>, mpsc::Receiver<ToApp>) {
        let (outgoing, requests) = mpsc::channel(QUEUED_MAX);
        let confirmation = ToApp::InitialResponse(pb::SubscribeActorEventsResponseInitialAlpha1 {});
        // The queue is empty, so this cannot fail.
        drop(outgoing.try_send(confirmation));

        let app = Self {
            host: Arc::downgrade(host),
            store: Arc::clone(store),
            instance: format!("{} stream", machine(host)),
            ended,
            outgoing,
            awaiting: Mutex::default(),
        };
        (Arc::new(app), requests)
    }

    /// Passes the app's answers on until the stream ends.
    pub(super) async fn read(
        &self,
        mut incoming: Streaming<pb::SubscribeActorEventsRequestAlpha1>,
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
                FromApp::InvokeResponse(response) => &response.id,
                FromApp::ReminderResponse(response) | FromApp::TimerResponse(response) => {
                    &response.id
                }
                FromApp::DeactivateResponse(response) => &response.id,
                FromApp::RequestFailed(failure) => &failure.id,
            };

            // Nobody waits for an answer that comes after its turn has given up.
            let waiting = self.awaiting.lock().remove(id);
            if let Some(caller) = waiting {
                drop(caller.send(answer));
            }
        }
        self.ended.cancel();
    }

    async fn send(
        &self,
        host: &Host,
        actor: (&str, &str),
        request: Request<'_>,
        chain: &str,
    ) -> Result<Reply, ActorError> {
        let id = fresh_id(&*host.world);
        let message = message_for(id.clone(), actor, request, chain);
        let limit = host.settings.max_body_bytes.max(CLIENT_MESSAGE_BYTES_MAX);
        if message.encoded_len() > limit {
            return Err(Cause::Failed.because(format!(
                "the request has over {limit} bytes with its headers, and was not sent; raise --max-body-size and the app's limit for gRPC messages"
            )));
        }

        // Before it is sent, so that even an immediate answer finds its caller.
        let (sender, answer) = oneshot::channel();
        self.awaiting.lock().insert(id.clone(), sender);
        let _guard = RequestGuard { app: self, id };

        // A request that was never queued has certainly not run. After that, it may have.
        let Some(Ok(())) = self.ended.run_until_cancelled(self.outgoing.send(message)).await else {
            return Err(Cause::Moved.because("the app's stream has ended"));
        };
        let Some(answer) = answer_before(&self.ended, answer).await else {
            return Err(Cause::Unanswered.because("the app's stream has ended before its answer"));
        };
        reply_of(host, request, answer)
    }
}

/// Waits for an answer until the stream has `ended`.
async fn answer_before<T>(
    ended: &CancellationToken,
    mut answer: oneshot::Receiver<T>,
) -> Option<T> {
    let answered = ended.run_until_cancelled(&mut answer).await;
    // The answer may have come just before the end.
    answered.map_or_else(|| answer.try_recv().ok(), Result::ok)
}

fn reply_of(host: &Host, request: Request<'_>, answer: FromApp) -> Result<Reply, ActorError> {
    match answer {
        FromApp::InvokeResponse(mut response) => {
            if response.data.len() > host.settings.max_body_bytes {
                return Err(result_too_large(host));
            }

            if response.error {
                response.metadata.insert(ERROR_HEADER.to_owned(), "true".to_owned());
            }
            let headers = response.metadata.into_iter().map(|(name, value)| Header {
                name: name.to_ascii_lowercase(),
                value: value.into(),
            });
            Ok(Reply { headers: headers.collect(), body: response.data, cancels: false })
        }
        FromApp::ReminderResponse(response) | FromApp::TimerResponse(response) => {
            Ok(Reply { cancels: response.cancel, ..Reply::default() })
        }
        FromApp::RequestFailed(failure) => Err(Cause::Failed.because(match request {
            Request::Method(call) if failure.code == Code::NotFound as u32 => {
                format!("actor method not found: {}: {}", call.method, failure.message)
            }
            _ => format!("error from actor service: {}", failure.message),
        })),
        FromApp::DeactivateResponse(_) | FromApp::InitialRequest(_) => Ok(Reply::default()),
    }
}

fn message_for(
    id: String,
    (actor_type, actor_id): (&str, &str),
    request: Request<'_>,
    chain: &str,
) -> ToApp {
    let actor_type = actor_type.to_owned();
    let actor_id = actor_id.to_owned();
    let due_time = |job: &Job| {
        job.written.as_ref().and_then(|written| written.due.clone()).unwrap_or_default()
    };

    match request {
        Request::Method(call) => {
            let headers = call.headers.iter().map(|header| {
                (header.name.clone(), String::from_utf8_lossy(&header.value).into_owned())
            });
            let chain_header =
                (!chain.is_empty()).then(|| ("Dapr-Reentrancy-Id".to_owned(), chain.to_owned()));
            let metadata = headers.chain(chain_header).collect();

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
                data: data_as_any(job),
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
                data: timer.job.as_ref().and_then(data_as_any),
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
            self.store.admit(&host, actor, request).await?;
            let result =
                guarded::send(&host, actor, request, self.send(&host, actor, request, chain)).await;

            // The handler may still run, so the turn is kept until it has had to end.
            if result.as_ref().is_err_and(|error| error.cause() == Cause::Unanswered) {
                host.world.sleep(HANDLERS_GRACE).await;
            }
            let (actor_type, _) = actor;
            metrics::asked(&host.metrics, actor_type, request, &result);
            result
        })
    }
}

#[cfg(test)]
mod tests {
    use super::answer_before;
    use tokio::sync::oneshot;
    use tokio_util::sync::CancellationToken;

    #[tokio::test]
    async fn an_answer_counts_although_the_stream_has_ended_since() {
        let ended = CancellationToken::new();
        let (app, answered) = oneshot::channel();
        let (_silent_app, unanswered) = oneshot::channel::<&str>();
        app.send("done").unwrap();
        ended.cancel();
        assert_eq!(answer_before(&ended, answered).await, Some("done"));
        assert_eq!(answer_before(&ended, unanswered).await, None);
    }
}

//! Bindings that pluggable components offer.

use super::{
    INPUT, OUTPUT,
    channel::{CallFailure, Channel, MESSAGE_BYTES_MAX},
    connection::Link,
};
use futures_util::{StreamExt, stream, stream::FuturesUnordered};
use outrigger_bindings::{Binding, BindingError, Event, Handler, Input, Output, Request, Response};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::components::v1::{
    self as pb, input_binding_client::InputBindingClient,
    output_binding_client::OutputBindingClient,
};
use outrigger_work::LoopBackoff;
use std::{sync::Arc, time::Duration};
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// Maximum number of events that the app handles concurrently.
const EVENTS_MAX: usize = 64;
/// The backoff before the event stream is opened again.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// A binding behind a socket.
struct PluggableBinding(Arc<Link>);

/// The binding of the component at `link`: output, input, or both.
pub(crate) fn open(link: &Arc<Link>) -> Binding {
    let binding = Arc::new(PluggableBinding(Arc::clone(link)));
    Binding {
        output: link.has(OUTPUT).then(|| Arc::clone(&binding) as _),
        input: link.has(INPUT).then_some(binding as _),
    }
}

impl Output for PluggableBinding {
    fn operations(&self) -> Vec<&'static str> {
        self.0.features().to_vec()
    }

    fn invoke(
        &self,
        request: Request,
        due: Deadline,
    ) -> BoxFuture<'_, Result<Response, BindingError>> {
        let Request { operation, data, metadata } = request;
        let request = pb::InvokeRequest { data, metadata, operation };
        Box::pin(async move {
            let work = |channel: Channel| async move {
                let client = OutputBindingClient::new(channel);
                client.max_decoding_message_size(MESSAGE_BYTES_MAX).invoke(request).await
            };
            let answer = self.0.call(due, work).await;
            let answer =
                answer.map_err(|failed| binding_error(&failed, self.0.is_to_companion()))?;
            let data = Some(answer.data).filter(|data| !data.is_empty());
            Ok(Response { data, metadata: answer.metadata })
        })
    }
}

fn binding_error(failure: &CallFailure, is_of_companion: bool) -> BindingError {
    let message = failure.to_string();
    match failure {
        // A retry cannot help, and one bad request must not open the breaker for all.
        CallFailure::Refused(status)
            if is_of_companion && status.code() == Code::InvalidArgument =>
        {
            BindingError::Invalid(message)
        }
        _ if failure.did_nothing() => BindingError::Unavailable(message),
        _ => BindingError::Failed(message),
    }
}

impl Input for PluggableBinding {
    fn run(&self, handler: Arc<dyn Handler>) -> BoxFuture<'_, String> {
        Box::pin(async move {
            let mut backoff = BACKOFF;
            loop {
                let mut handled = false;
                let why = self.read(&*handler, &mut handled).await;
                tracing::warn!(
                    "the events of the binding {} cannot be read: {why}",
                    self.0.component()
                );
                if handled {
                    backoff.reset();
                } else {
                    handler.report_stall(&why);
                }
                self.0.world().sleep(backoff.fail()).await;
            }
        })
    }
}

impl PluggableBinding {
    /// Delivers events until the stream ends, and returns the reason.
    async fn read(&self, handler: &dyn Handler, handled: &mut bool) -> String {
        let link = &self.0;
        let channel = match link.ready().await {
            Ok(channel) => channel,
            Err(error) => return error.to_string(),
        };
        let (responses, waiting) = mpsc::channel::<pb::ReadRequest>(EVENTS_MAX);
        let requests =
            stream::unfold(
                waiting,
                |mut waiting| async move { Some((waiting.recv().await?, waiting)) },
            );
        let ended = |status: Status| link.failed(status).to_string();
        let client = InputBindingClient::new(channel);
        let events = client.max_decoding_message_size(MESSAGE_BYTES_MAX).read(requests).await;
        let mut events = match events {
            Ok(events) => events.into_inner(),
            Err(status) => return ended(status),
        };
        let mut in_flight = FuturesUnordered::new();
        loop {
            tokio::select! {
                event = events.message(), if in_flight.len() < EVENTS_MAX => match event {
                    Ok(Some(event)) => {
                        *handled = true;
                        in_flight.push(answer(handler, event));
                    }
                    Ok(None) => return "the pluggable component ended the stream".to_owned(),
                    Err(status) => return ended(status),
                },
                never = link.watch_stall(|cause| handler.report_stall(&cause)) => match never {},
                Some(answer) = in_flight.next() => if responses.send(answer).await.is_err() {
                    return "the pluggable component no longer accepts responses".to_owned();
                },
            }
        }
    }
}

async fn answer(handler: &dyn Handler, event: pb::ReadResponse) -> pb::ReadRequest {
    // While the binding stops, this never ends. An error would make room for the next event, and brokers count each as a
    // failed delivery. The component gives the event back when the stream ends.
    handler.until_ready().await;
    let pb::ReadResponse { data, metadata, message_id, .. } = event;
    let (response_data, response_error) = match handler.handle(Event { data, metadata }).await {
        Ok(data) => (data.unwrap_or_default(), None),
        Err(error) => {
            (Default::default(), Some(pb::AckResponseError { message: error.to_string() }))
        }
    };
    pb::ReadRequest { response_data, message_id, response_error }
}

#[cfg(test)]
#[test]
fn a_request_that_the_companion_finds_invalid_is_no_outage() {
    let invalid = CallFailure::Refused(Box::new(Status::invalid_argument("too large")));
    assert!(matches!(binding_error(&invalid, true), BindingError::Invalid(_)));
    assert!(matches!(binding_error(&invalid, false), BindingError::Unavailable(_)));
}

//! [`AppService`]: the transport of the generated gRPC clients that call the runtime's own app.

use crate::{errors::grpc_of, host::Host};
use http::{Request, Response, StatusCode};
use outrigger_calls::{AppChannel, Body, BodyError, BoxError, CallError, body};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::runtime::v1::app_callback_health_check_client::AppCallbackHealthCheckClient;
use std::{
    sync::Arc,
    task::{Context, Poll},
};
use tonic::Status;
use tower_service::Service;

/// The maximum size of a buffered message to or from an app, unless the body limit is larger.
const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

pub(crate) fn message_bytes_max(host: &Host) -> usize {
    host.settings.max_body_bytes.max(MESSAGE_BYTES_MAX)
}

/// The channel to the sidecar's app as a `tower` service for the generated clients: one call, with a deadline.
#[derive(Clone, Debug)]
pub struct AppService {
    channel: Arc<AppChannel>,
    deadline: Deadline,
    bypasses_limit: bool,
    is_admitted: bool,
}

impl AppService {
    /// Calls that wait for their turn at the app, until `deadline`.
    pub fn new(channel: &Arc<AppChannel>, deadline: Deadline) -> Self {
        let channel = Arc::clone(channel);
        Self { channel, deadline, bypasses_limit: false, is_admitted: false }
    }

    /// For a caller that holds a [turn](AppChannel::turn). There is no idle timeout.
    pub fn admitted(channel: &Arc<AppChannel>, deadline: Deadline) -> Self {
        Self { is_admitted: true, ..Self::new(channel, deadline) }
    }
}

impl Service<Request<tonic::body::Body>> for AppService {
    type Response = Response<Body>;
    type Error = CallError;
    type Future = BoxFuture<'static, Result<Self::Response, CallError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), CallError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        let Self { channel, deadline, bypasses_limit, is_admitted } = self.clone();
        let mut request = request.map(body::streamed);
        keep_metadata_names(request.headers_mut());
        Box::pin(async move {
            if is_admitted {
                channel.send_admitted(request, deadline).await
            } else if bypasses_limit {
                channel.probe(request, deadline).await
            } else {
                channel.send(request, deadline).await
            }
        })
    }
}

/// Removes the headers whose names gRPC does not allow. For one of them, some implementations fail the whole call.
pub fn keep_metadata_names(headers: &mut http::HeaderMap) {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    let others = headers.keys().filter(|name| !name.as_str().bytes().all(is_allowed));
    for name in others.cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// The transport error behind a status; `None` if the status came from the app.
pub fn call_error(status: &Status) -> Option<&CallError> {
    std::error::Error::source(status)?.downcast_ref()
}

/// Why a health check over gRPC has failed.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The app did not answer.
    #[error("{0}")]
    Transport(String),
    /// It answered with an error.
    #[error("{}: {}", .0.code(), .0.message())]
    Status(Status),
}

/// Probes the health of the sidecar's app, bypassing its concurrency limit.
pub async fn probe(channel: &Arc<AppChannel>, deadline: Deadline) -> Result<(), ProbeError> {
    let service = AppService { bypasses_limit: true, ..AppService::new(channel, deadline) };
    let response = AppCallbackHealthCheckClient::new(service).health_check(()).await;
    response.map(drop).map_err(|status| match call_error(&status) {
        Some(error) => ProbeError::Transport(error.to_string()),
        None => ProbeError::Status(status),
    })
}

/// Converts a response that is not gRPC, or an error of its body, into a gRPC status.
pub(crate) fn errors_as_status(response: Response<Body>) -> Response<Body> {
    if response.status() != StatusCode::OK {
        let message = format!("the app answered with the HTTP status {}", response.status());
        let status = Status::new(grpc_of(response.status()), message);
        return status.into_http();
    }
    response.map(|rest| {
        body::streamed(http_body_util::BodyExt::map_err(rest, |error: BoxError| {
            let timed_out = matches!(
                error.downcast_ref(),
                Some(BodyError::Stalled { .. } | BodyError::OutOfTime { .. })
            );
            let code =
                if timed_out { tonic::Code::DeadlineExceeded } else { tonic::Code::Unavailable };
            Status::new(code, error.to_string())
        }))
    })
}

//! One gRPC connection to a pluggable component, and the ways in which a call on it fails.

use super::PACKAGE;
use http::{HeaderName, HeaderValue, Request, Response, Uri, uri::PathAndQuery};
use hyper::{
    body::Incoming,
    client::conn::http2::{Builder, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use outrigger_calls::header_value;
use outrigger_kernel::{BoxFuture, World};
use std::{
    fmt, io,
    path::Path,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::net::UnixStream;
use tonic::{Code, Status, body::Body, client::Grpc, codegen::Service};
use tonic_prost::ProstCodec;

/// Largest message that a component may send.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Far above the window of a stream, so that subscriptions that are not being read cannot hold up the other calls.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// Why there is no connection, worded to follow "the pluggable component at PATH".
#[derive(Debug, thiserror::Error)]
pub(super) enum ChannelError {
    #[error("does not accept connections: {0}")]
    Connect(io::Error),
    #[error("does not speak gRPC: {0}")]
    Handshake(hyper::Error),
}

/// An HTTP/2 connection to a component, in the form that the generated clients need. Clones share it.
#[derive(Clone)]
pub(super) struct Channel {
    sender: SendRequest<Body>,
    headers: Arc<[(HeaderName, HeaderValue)]>,
}

impl Channel {
    /// Connects. Each call gets the `headers`.
    pub(super) async fn open(
        socket: &Path,
        headers: &[(&'static str, &str)],
        world: &Arc<dyn World>,
    ) -> Result<Self, ChannelError> {
        let stream = UnixStream::connect(socket).await.map_err(ChannelError::Connect)?;
        let handshake = Builder::new(TokioExecutor::new())
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(ChannelError::Handshake)?;
        let drive = async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "the connection to a pluggable component ended");
            }
        };
        drop(world.spawn("pluggable component", Box::pin(drive)));

        // A name that is no valid header value is sent empty.
        let headers = headers.iter().map(|&(name, value)| {
            let value = header_value(value).unwrap_or(HeaderValue::from_static(""));
            (HeaderName::from_static(name), value)
        });
        Ok(Self { sender, headers: headers.collect() })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Calls a method by its name.
    pub(super) async fn unary<Q, A>(
        &self,
        service: &str,
        method: &str,
        message: Q,
    ) -> Result<tonic::Response<A>, Status>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        let path = PathAndQuery::try_from(format!("/{PACKAGE}{service}/{method}"));
        let path = path.map_err(|error| Status::internal(error.to_string()))?;
        let mut client = Grpc::new(self.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        client.unary(tonic::Request::new(message), path, ProstCodec::<Q, A>::default()).await
    }

    /// Whether the program's server works. The method does not exist, so the response does not depend on any external system.
    pub(super) async fn responds(&self) -> bool {
        let response = self.unary::<(), ()>("Probe", "Probe", ()).await;
        response.is_err_and(|status| status.code() == Code::Unimplemented)
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.sender.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let path = request.uri().path_and_query().cloned();
        let uri = Uri::builder().scheme("http").authority("localhost");
        if let Ok(uri) = uri.path_and_query(path.unwrap_or(PathAndQuery::from_static("/"))).build()
        {
            *request.uri_mut() = uri;
        }
        request.headers_mut().extend(self.headers.iter().cloned());
        Box::pin(self.sender.send_request(request))
    }
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallFailure {
    /// The request did not reach the component.
    Unreachable(String),
    /// The component did not respond, so the outcome is unknown.
    NoResponse(String),
    /// The component returned an error.
    Refused(Box<Status>),
}

impl CallFailure {
    /// Whether the component certainly did nothing.
    pub(super) fn did_nothing(&self) -> bool {
        match self {
            Self::Unreachable(_) => true,
            Self::NoResponse(_) => false,
            Self::Refused(status) => matches!(
                status.code(),
                Code::InvalidArgument
                    | Code::NotFound
                    | Code::PermissionDenied
                    | Code::ResourceExhausted
                    | Code::FailedPrecondition
                    | Code::Unimplemented
                    | Code::Unavailable
                    | Code::Unauthenticated
            ),
        }
    }

    pub(super) fn is_unimplemented(&self) -> bool {
        matches!(self, Self::Refused(status) if status.code() == Code::Unimplemented)
    }
}

impl fmt::Display for CallFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(why) | Self::NoResponse(why) => f.write_str(why),
            Self::Refused(status) if status.message().is_empty() => {
                write!(f, "the pluggable component answered {:?}", status.code())
            }
            Self::Refused(status) => f.write_str(status.message()),
        }
    }
}

//! The connection on which an operator's request is passed to another process: one request, then one response, each with its
//! length before it.

use super::{process::LocalApps, routes::Routes};
use crate::sockets::connect;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use outrigger_kernel::BoxFuture;
use outrigger_server::registry::forward::{
    FORWARDED_BYTES_MAX, ForwardError, ForwardedRequest, ForwardedResponse, serve_forwarded,
};
use prost::Message;
use std::{
    io,
    sync::{Arc, Weak},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::UnixStream,
};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

/// The upgrade protocol of the connection.
pub(super) const PROTOCOL: &str = "outrigger-forward-1";

fn framed<S: AsyncRead + AsyncWrite>(stream: S) -> Framed<S, LengthDelimitedCodec> {
    LengthDelimitedCodec::builder().max_frame_length(FORWARDED_BYTES_MAX + 1024).new_framed(stream)
}

/// Sends `request` to `process`.
pub(super) async fn send(
    routes: Arc<Routes>,
    process: String,
    request: ForwardedRequest,
) -> Result<ForwardedResponse, ForwardError> {
    let connecting = async { connect(&routes.http_of(&process)?, PROTOCOL).await };
    let mut frames = framed(connecting.await.map_err(|error| match error.kind() {
        io::ErrorKind::Unsupported => {
            ForwardError::NotSent(io::Error::new(error.kind(), "it runs an older release"))
        }
        _ => ForwardError::NotSent(error),
    })?);

    let exchange = async {
        frames.send(Bytes::from(request.encode_to_vec())).await?;
        let response = frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
        Ok(ForwardedResponse::decode(response)?)
    };
    exchange.await.map_err(ForwardError::Unanswered)
}

/// Answers the request on `stream`.
pub(super) fn serve(apps: Weak<dyn LocalApps>, stream: UnixStream) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut frames = framed(stream);
        let request =
            frames.next().await.and_then(|frame| ForwardedRequest::decode(frame.ok()?).ok());
        let hosts = apps.upgrade().map(|apps| apps.apis());
        if let Some((request, hosts)) = request.zip(hosts) {
            let response = Box::pin(serve_forwarded(&hosts, request)).await;
            // The other process may have stopped waiting.
            drop(frames.send(Bytes::from(response.encode_to_vec())).await);
        }
    })
}

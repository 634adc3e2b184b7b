//! Serves a connection that may speak HTTP/1.1 or HTTP/2: on the [fast path](super::fast_path) at first, and with hyper from the first
//! request that needs it.

use super::{
    ShutdownSignal,
    connection::{Builder, serve_until_end, service, until_cut},
    early_response::{announce_close, announcing_close},
    fast_path::{FastPath, Handler},
    refused_head::{is_too_large, refuse_head},
    timeouts::{RequestCount, TimeoutStream},
};
use futures_util::FutureExt;
use http::{Request, Version};
use hyper::body::Incoming;
use hyper_util::{rt::TokioIo, server::graceful::GracefulConnection};
use outrigger_kernel::{BoxFuture, World};
use std::{fmt::Display, pin::pin, sync::Arc};
use tokio::io::{AsyncRead, AsyncWrite};

/// What the connections of one listener share.
pub(super) struct WebServer {
    pub(super) builder: Builder,
    /// Over HTTP/1.1.
    pub(super) head_bytes_max: usize,
    pub(super) world: Arc<dyn World>,
    pub(super) shutdown: Arc<ShutdownSignal>,
}

impl WebServer {
    /// Answers the requests on `socket` with `handler`, and counts them in `requests`. A request may ask hyper for an upgrade.
    pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        self: Arc<Self>,
        socket: S,
        requests: Arc<RequestCount>,
        handler: Box<Handler>,
    ) {
        let mut stream = TimeoutStream::new(socket, Arc::clone(&requests), Arc::clone(&self.world));
        let served = {
            let mut fast_path = FastPath::new(&mut stream, &*self.world, &self.shutdown);
            until_cut(&self.shutdown, pin!(fast_path.serve(&requests, &handler))).await
        };
        match served {
            Some(Ok(Some(unread))) => stream.unread(unread),
            Some(Err(error)) => return tracing::debug!(%error, "a connection ended early"),
            Some(Ok(None)) | None => return,
        }
        self.serve_with_hyper(stream, requests, handler).await;
    }

    pub(super) fn serve_with_hyper<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        self: Arc<Self>,
        stream: TimeoutStream<S>,
        requests: Arc<RequestCount>,
        handler: Box<Handler>,
    ) -> BoxFuture<'static, ()> {
        let shutdown = Arc::clone(&self.shutdown);
        let head_bytes_max = self.head_bytes_max;
        let answer = move |request: Request<Incoming>| {
            // hyper learns of a drain only after it has read the request that it takes over.
            let is_last = request.version() == Version::HTTP_11 && shutdown.has_begun();
            let is_refused = is_too_large(&request, head_bytes_max);
            let handler: &Handler = if is_refused { &refuse_head } else { &*handler };
            announcing_close(request, handler).map(move |mut response| {
                if is_last {
                    announce_close(&mut response);
                }
                response
            })
        };
        let service = service(Arc::clone(&self.world), requests, answer);
        let connection =
            self.builder.serve_connection_with_upgrades(TokioIo::new(stream), service).into_owned();
        self.serve_to_end(connection)
    }

    /// A function of its own, since the compiler cannot tell that a future which names hyper's connection may be sent.
    fn serve_to_end(
        self: Arc<Self>,
        connection: impl GracefulConnection<Error: Display> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        let connection = Box::pin(connection);
        Box::pin(async move { serve_until_end(connection, &*self.world, &self.shutdown).await })
    }
}

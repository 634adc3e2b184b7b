//! Connections for a library that speaks HTTP/2 and TLS itself, so that it takes the same route as our own client.

use super::{connector::Connector, stream::Transport};
use crate::CallError;
use http::Uri;
use hyper_util::rt::TokioIo;
use outrigger_kernel::{BoxFuture, World};
use std::{
    fmt,
    sync::Arc,
    task::{Context, Poll},
};

/// Connects to one service, through a tunnel if a proxy applies. The URI of a call is ignored, and the caller limits the time.
#[derive(Clone)]
pub struct Dialer {
    pub(crate) connector: Arc<Connector>,
    pub(crate) world: Arc<dyn World>,
}

impl tower_service::Service<Uri> for Dialer {
    type Response = TokioIo<Transport>;
    type Error = CallError;
    type Future = BoxFuture<'static, Result<Self::Response, CallError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), CallError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { connector, world } = self.clone();
        Box::pin(async move {
            let opened = connector.transport(&world).await;
            let opened = opened.map_err(|source| connector.refused(source))?;
            Ok(TokioIo::new(opened.socket))
        })
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Dialer({})", self.connector.name())
    }
}

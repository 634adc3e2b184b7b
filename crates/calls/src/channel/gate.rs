//! [`Gate`]: sees whole invocations of an app, and decides whether they reach it. Idempotency keys are checked there.

use crate::{
    AppChannel, Body, CallError, Phase, Timeouts,
    http_client::{Outgoing, Upload, timeout_headers::remove_timeout_headers},
};
use bytes::Bytes;
use http::{Response, request::Parts};
use outrigger_kernel::{BoxFuture, within};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// Stands between an app's request filter and its inbound limits.
pub trait Gate: Send + Sync {
    /// Whether the gate decides on this invocation. It is asked with the head, and after a yes again with the body.
    /// The first time, a head without an idempotency key may lack the headers that the caller's runtime adds, such as its app id.
    fn applies(&self, head: &Parts, content: Option<&Bytes>) -> bool;

    /// Reads a body within the gate's limits, or returns the response that refuses it.
    fn read<'a>(
        &'a self,
        head: &'a Parts,
        body: Body,
    ) -> BoxFuture<'a, Result<Bytes, Response<Body>>>;

    /// Answers the call, or sends it on. The future is dropped when the caller leaves.
    fn pass(&self, call: GatedCall) -> BoxFuture<'static, Result<Response<Body>, CallError>>;
}

/// An invocation whose body is in memory.
#[derive(Debug)]
pub struct GatedCall {
    request: Outgoing,
    content: Bytes,
}

/// The extension of a request that is set once it has left the app's queues.
#[derive(Clone, Default)]
pub(super) struct Admitted(pub(super) Arc<OnceLock<()>>);

impl GatedCall {
    /// Its head.
    #[must_use]
    pub fn head(&self) -> &Parts {
        &self.request.head
    }

    /// Its headers, for additions.
    pub fn headers_mut(&mut self) -> &mut http::HeaderMap {
        self.request.headers_mut()
    }

    /// Its body.
    #[must_use]
    pub fn content(&self) -> &Bytes {
        &self.content
    }

    /// Sends it to the app without its caller's deadline, so that the app finishes it. If it still waits for its turn when
    /// `withdrawn` gives an error, it fails with that.
    ///
    /// # Errors
    /// [`CallError`] when there is no response.
    pub async fn send(
        mut self,
        app: &AppChannel,
        withdrawn: impl Future<Output = CallError>,
    ) -> Result<Response<Body>, CallError> {
        remove_timeout_headers(self.request.headers_mut());
        let admitted = Admitted::default();
        self.request.head.extensions.insert(admitted.clone());

        let withdrawn = async {
            let error = withdrawn.await;
            // A call that has left the queues can no longer be withdrawn.
            if admitted.0.get().is_some() { None } else { Some(error) }
        };
        let timeouts = Timeouts::stream(Duration::MAX);
        tokio::select! {
            biased;
            result = app.send_past_gate(&mut self.request, &timeouts) => result,
            Some(error) = withdrawn => Err(error),
        }
    }
}

impl AppChannel {
    /// Reads the body and hands the call to `gate`. `request` keeps its body, so that it can go to another instance.
    pub(super) async fn send_through(
        &self,
        gate: &dyn Gate,
        request: &mut Outgoing,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        request.merge_added();
        let body = std::mem::replace(&mut request.upload, Upload::Gone).into_body();
        let content = match gate.read(&request.head, body).await {
            Ok(content) => content,
            Err(refusal) => return Ok(refusal),
        };
        let whole =
            || if content.is_empty() { Upload::Empty } else { Upload::Whole(content.clone()) };
        request.upload = whole();
        if !gate.applies(&request.head, Some(&content)) {
            return self.send_past_gate(request, &timeouts).await;
        }

        let head = request.head.clone();
        let info = request.info.clone();
        let copy = Outgoing { head, added: Vec::new(), upload: whole(), budget: None, info };
        let passing = gate.pass(GatedCall { request: copy, content });
        let Some(due) = timeouts.ends(&*self.world) else { return passing.await };
        within(&*self.world, due, passing).await.unwrap_or_else(|_| {
            let target = self.target();
            let target = format!("{}:{}", target.host, target.port);
            Err(CallError::Timeout { target, waiting_for: Phase::Answer })
        })
    }
}

//! The call of a backend: a request, a gRPC call or a WebSocket.

use crate::{
    policy::Identity,
    refusal::Refusal,
    rule::{Backend, Rule},
    serve::Exchange,
    upload,
};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header, request::Parts};
use http_body_util::{BodyStream, StreamBody};
use outrigger_calls::{Body, CanonicalPath, Timeouts, body, marks};
use outrigger_kernel::Deadline;
use outrigger_server::{FoldedPath, Upgrading, calls::outside::OutsideCall, http::Reply};
use std::time::Duration;
use tokio::sync::oneshot;

/// How soon a response must begin, unless the rule says otherwise.
pub(crate) const RESPOND_WITHIN: Duration = Duration::from_secs(30);

/// A request that has passed its rule.
pub(crate) struct Forward<'a> {
    pub(crate) x: &'a Exchange<'a>,
    pub(crate) rule: &'a Rule,
    pub(crate) backend: &'a str,
    pub(crate) head: &'a mut Parts,
    pub(crate) path: CanonicalPath,
}

impl Forward<'_> {
    pub(crate) async fn answer(
        self,
        backend: &Backend,
        content: Body,
        upgrading: Option<Upgrading>,
        identity: Option<&Identity>,
    ) -> Result<Reply, Refusal> {
        let transcoder = self
            .rule
            .policy
            .as_ref()
            .and_then(|it| it.transcoder.as_ref())
            .filter(|_| !self.x.is_grpc);
        if let Some(composition) = &backend.composition {
            return Box::pin(composition.answer(self, identity)).await;
        } else if let Some(transcoder) = transcoder {
            return Box::pin(self.transcode(transcoder, content)).await;
        } else if let Some(upgrading) = upgrading {
            return Box::pin(self.upgrade(upgrading)).await;
        }
        // A stream of messages may be silent, and has no size.
        let (content, ending) = if self.x.is_grpc {
            (content, None)
        } else {
            upload::pass(self.x.host, self.backend, content).await?
        };
        let headers = std::mem::take(&mut self.head.headers);
        let sent = self.send(self.call(headers, content)).await;
        sent.map_err(|refusal| ending.and_then(|it| it.get().cloned()).unwrap_or(refusal))
    }

    pub(crate) fn timeouts(&self, is_stream: bool) -> Timeouts {
        let (host, spec) = (self.x.host, &self.rule.spec);
        let mut timeouts = Timeouts::stream(host.settings.stream_idle_timeout);
        if let Some(time) = spec.timeout.filter(|it| !it.is_zero()) {
            timeouts = timeouts.end_by(Deadline::after(&*host.world, time));
        }
        match spec.backend_timeout {
            Some(time) if !time.is_zero() => timeouts.always_respond_within(time),
            // The first message of a stream may take long, and its headers often wait for it.
            None if spec.timeout.is_none() && !is_stream => timeouts.respond_within(RESPOND_WITHIN),
            _ => timeouts,
        }
    }

    /// The request as it is.
    pub(crate) fn call(&self, headers: HeaderMap, body: Body) -> OutsideCall<'_> {
        OutsideCall {
            backend: self.backend,
            operation: &self.rule.name,
            method: self.head.method.clone(),
            path: &self.path,
            query: self.head.uri.query(),
            headers,
            names_host: self.rule.spec.filters.hostname.is_some(),
            is_grpc: self.x.is_grpc,
            body,
            timeouts: self.timeouts(self.x.is_grpc),
        }
    }

    pub(crate) fn send<'a>(
        &'a self,
        call: OutsideCall<'a>,
    ) -> impl Future<Output = Result<Reply, Refusal>> + use<'a> {
        let (host, trace) = (self.x.host, &self.x.trace);
        async move {
            // The app's runtime refuses the other callbacks. It cannot refuse these over gRPC, where it is called through one of them.
            let may_be_own =
                call.path.as_str().as_bytes().get(1).is_some_and(|it| b"dD%;".contains(it));
            let folded = may_be_own.then(|| FoldedPath::new(call.path.as_str()));
            if folded.is_some_and(|it| {
                it.is_reserved() && it.as_str().starts_with(crate::api::RUNTIME_NAME)
            }) {
                return Err(Refusal::no_route());
            }
            let reply = call.send(host, trace).await.map_err(|error| Refusal::of_call(&error))?;
            if reply.status() == StatusCode::NOT_FOUND
                && reply.headers().contains_key(marks::CALLBACK)
            {
                Err(Refusal::no_route())
            } else {
                Ok(reply)
            }
        }
    }

    async fn upgrade(self, upgrading: Upgrading) -> Result<Reply, Refusal> {
        let (protocol, mut headers) =
            (HeaderValue::from_static("websocket"), std::mem::take(&mut self.head.headers));
        headers.insert(marks::UPGRADE, protocol.clone());
        let (received, receiving) = oneshot::channel::<Body>();
        let frames = stream::once(receiving).flat_map(|it| BodyStream::new(it.unwrap_or_default()));
        let wait = [self.rule.spec.backend_timeout, self.rule.spec.timeout]
            .into_iter()
            .flatten()
            .find(|it| !it.is_zero());
        let world = &*self.x.host.world;
        let timeouts = Timeouts::stream(Duration::MAX)
            .answer_by(Deadline::after(world, wait.unwrap_or(RESPOND_WITHIN)));
        let call = OutsideCall {
            method: Method::GET,
            timeouts,
            ..self.call(headers, body::streamed(StreamBody::new(frames)))
        };
        let mut reply = self.send(call).await?;
        if reply.headers().contains_key(marks::UPGRADE) {
            drop(world.spawn(
                "websocket",
                Box::pin(upgrading.relay(received, std::mem::take(reply.body_mut()))),
            ));
            *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
            reply.headers_mut().extend([
                (header::CONNECTION, HeaderValue::from_static("upgrade")),
                (header::UPGRADE, protocol),
            ]);
        }
        Ok(reply)
    }
}

//! The call of a backend: a request, a gRPC call or a WebSocket.

use crate::{
    claims::{Shortened, is_refusal_of_head},
    identity::Identity,
    refusal::Refusal,
    rule::{Backend, Rule},
    upload::{self, Content},
};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header, request::Parts};
use http_body_util::{BodyStream, StreamBody};
use outrigger_calls::{Body, CanonicalPath, Timeouts, body, marks};
use outrigger_kernel::Deadline;
use outrigger_server::{
    FoldedPath, Host, Upgrading, calls::outside::OutsideCall, http::Reply, trace::Trace,
};
use std::{sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// How soon a response must begin, unless the rule says otherwise.
pub(crate) const RESPOND_WITHIN: Duration = Duration::from_secs(30);

/// A request that has passed its rule.
pub(crate) struct Forward<'a> {
    pub(crate) host: &'a Arc<Host>,
    pub(crate) trace: &'a Trace,
    pub(crate) is_grpc: bool,
    pub(crate) identity: Option<&'a Identity>,
    pub(crate) rule: &'a Rule,
    pub(crate) backend: &'a Backend,
    pub(crate) head: &'a mut Parts,
    pub(crate) path: CanonicalPath,
}

/// The app's runtime refuses the other callbacks. It cannot refuse these over gRPC, where it is called through one of them.
pub(crate) fn is_of_runtime(path: &CanonicalPath) -> bool {
    let may_be = path.as_str().as_bytes().get(1).is_some_and(|byte| br"dD%;\".contains(byte));
    may_be
        && FoldedPath::all(path.as_str()).any(|folded| {
            folded.is_reserved() && folded.as_str().starts_with(crate::api::RUNTIME_NAME)
        })
}

/// Whether the response may be server-sent events or a stream of gRPC-Web. `backendRequest` limits only the wait for its head, but an app
/// would take a deadline for the end of the stream.
fn may_ask_for_stream(headers: &HeaderMap) -> bool {
    // One pass over a few headers costs less than two look-ups.
    headers.iter().any(|(name, value)| {
        let media = if name == header::ACCEPT {
            "text/event-stream"
        } else if name == header::CONTENT_TYPE {
            "application/grpc"
        } else {
            return false;
        };
        value.len() >= media.len() && value.to_str().is_ok_and(|text| text.contains(media))
    })
}

/// A body that waits for its content, which a WebSocket has only after the upgrade.
fn later_body() -> (oneshot::Sender<Body>, Body) {
    let (sender, receiving) = oneshot::channel::<Body>();
    let frames = stream::once(receiving).flat_map(|body| BodyStream::new(body.unwrap_or_default()));
    (sender, body::streamed(StreamBody::new(frames)))
}

impl Forward<'_> {
    /// Leaves large claims out of the head, if the rule asks for that or the backend is known to refuse them. Otherwise returns the
    /// head without them, if that differs, for a second attempt.
    pub(crate) fn fit_claims(&mut self) -> Option<Shortened> {
        let target_bytes = self.path.as_str().len() + self.head.uri.query().map_or(0, str::len);
        let shortened = Shortened::of(&self.head.headers, target_bytes, self.identity?)?;
        let is_asked_for =
            self.rule.policies.iter().any(|policy| policy.options.omits_large_claims);
        if is_asked_for || self.backend.head_limit.refuses(shortened.full_bytes) {
            self.head.headers = shortened.headers;
            return None;
        }
        Some(shortened)
    }

    /// Sends the request as it is. `shortened` is what [`Self::fit_claims`] has returned.
    pub(crate) async fn pass(
        &mut self,
        content: Body,
        shortened: Option<Shortened>,
    ) -> Result<Reply, Refusal> {
        let host = self.host;
        let content = if self.is_grpc {
            upload::of_messages(content, self.rule.own_body_bytes_max())
        } else {
            upload::pass(host, &self.backend.name, content, self.rule.body_bytes_max(host)).await?
        };
        let (body, whole, ending) = match content {
            Content::Whole(whole) if whole.is_empty() => (body::empty(), Some(whole), None),
            Content::Whole(whole) => (body::full(whole.clone()), Some(whole), None),
            Content::Streamed(body, ending) => (body, None, Some(ending)),
        };
        let headers = std::mem::take(&mut self.head.headers);
        let mut call = self.call(headers, body);
        let has_timeout = self.rule.spec.backend_timeout.is_some();
        if has_timeout && whole.is_some() && !may_ask_for_stream(&call.headers) {
            call.timeouts = call.timeouts.announced();
        }

        let timeouts = call.timeouts;
        let sent = self.send(call).await;
        // If the gateway has ended the body, that is the cause of the failure.
        let reply = sent.map_err(|refusal| {
            ending.and_then(|ending| ending.get().cloned()).unwrap_or(refusal)
        })?;
        match shortened {
            Some(shortened) if is_refusal_of_head(&self.head.method, &reply) => {
                Box::pin(self.send_shortened(shortened, whole, timeouts, reply)).await
            }
            _ => Ok(reply),
        }
    }

    /// Repeats a request whose head the backend has `refused`, if its body is still `whole`.
    async fn send_shortened(
        &self,
        shortened: Shortened,
        whole: Option<bytes::Bytes>,
        timeouts: Timeouts,
        refused: Reply,
    ) -> Result<Reply, Refusal> {
        // Only gRPC names the size as the cause. A client could provoke a 431 in other ways, and so cost others their claims.
        let is_certain = self.is_grpc && refused.status().is_success();
        let reply = match whole {
            Some(whole) => {
                // It may hold the app's only place for a call.
                drop(refused);
                self.send(OutsideCall {
                    timeouts,
                    ..self.call(shortened.headers, body::full(whole))
                })
                .await?
            }
            None => {
                tracing::warn!(
                    backend = self.backend.name.as_str(),
                    "a streamed request was refused, probably for its headers: set jwt.omitLargeClaims"
                );
                refused
            }
        };
        if is_certain || reply.status().is_success() {
            self.backend.head_limit.note_refusal(&self.backend.name, shortened.full_bytes);
        }
        Ok(reply)
    }

    /// Sends a call that the gateway has made up. If its head is refused, repeats it without large claims, and with `same_body`.
    pub(crate) async fn send_or_shorten<'a>(
        &'a self,
        call: OutsideCall<'a>,
        same_body: impl FnOnce() -> Body,
    ) -> Result<Reply, Refusal> {
        let target_bytes = call.path.as_str().len() + call.query.map_or(0, str::len);
        let Some(shortened) =
            self.identity.and_then(|identity| Shortened::of(&call.headers, target_bytes, identity))
        else {
            return self.send(call).await;
        };
        let mut again = OutsideCall {
            method: call.method.clone(),
            headers: shortened.headers,
            body: body::empty(),
            ..call
        };

        let reply = self.send(call).await?;
        if !is_refusal_of_head(&again.method, &reply) {
            return Ok(reply);
        }

        // It may hold the app's only place for a call.
        drop(reply);
        again.body = same_body();
        self.send(again).await
    }

    pub(crate) fn timeouts(&self, is_stream: bool) -> Timeouts {
        let host = self.host;
        let spec = &self.rule.spec;
        let mut timeouts = Timeouts::stream(host.settings.stream_idle_timeout);
        if let Some(time) = spec.timeout.filter(|timeout| !timeout.is_zero()) {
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
            backend: &self.backend.name,
            operation: &self.rule.name,
            method: self.head.method.clone(),
            path: &self.path,
            query: self.head.uri.query(),
            headers,
            names_host: self.rule.spec.filters.hostname.is_some()
                || self.rule.resolved.services.contains_key(&self.backend.name),
            is_grpc: self.is_grpc,
            body,
            timeouts: self.timeouts(self.is_grpc),
        }
    }

    pub(crate) fn send<'a>(
        &'a self,
        call: OutsideCall<'a>,
    ) -> impl Future<Output = Result<Reply, Refusal>> + use<'a> {
        // Before the block, whose future would otherwise keep room for the call.
        let sending = (!is_of_runtime(call.path)).then(|| call.send(self.host, self.trace));
        async move {
            let sending = sending.ok_or_else(Refusal::no_route)?;
            let reply = sending.await.map_err(|error| Refusal::of_call(&error))?;
            if reply.status() == StatusCode::NOT_FOUND
                && reply.headers().contains_key(marks::CALLBACK)
            {
                Err(Refusal::no_route())
            } else {
                Ok(reply)
            }
        }
    }

    /// Asks the backend for a WebSocket, and relays its frames if it agrees.
    pub(crate) async fn upgrade(&mut self, upgrading: Upgrading) -> Result<Reply, Refusal> {
        let protocol = HeaderValue::from_static("websocket");
        let mut headers = std::mem::take(&mut self.head.headers);
        headers.insert(marks::UPGRADE, protocol.clone());

        let (mut received, frames) = later_body();
        let wait = [self.rule.spec.backend_timeout, self.rule.spec.timeout]
            .into_iter()
            .flatten()
            .find(|timeout| !timeout.is_zero());
        let world = &*self.host.world;
        let timeouts = Timeouts::stream(Duration::MAX)
            .answer_by(Deadline::after(world, wait.unwrap_or(RESPOND_WITHIN)));
        let call = OutsideCall { method: Method::GET, timeouts, ..self.call(headers, frames) };
        let same_body = || {
            let (sender, frames) = later_body();
            received = sender;
            frames
        };
        let mut reply = self.send_or_shorten(call, same_body).await?;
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

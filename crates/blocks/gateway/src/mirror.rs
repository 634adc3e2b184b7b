//! Sends copies of requests to backends whose responses are ignored. A copy is dropped before it can delay its original.

use crate::{
    backend::{Forward, RESPOND_WITHIN, is_of_runtime},
    metrics,
};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, request::Parts};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt, Limited};
use outrigger_calls::{Body, BoxError, Timeouts, body};
use outrigger_kernel::{Deadline, within};
use outrigger_server::calls::outside::OutsideCall;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

/// The copies in progress.
static COPIES: Semaphore = Semaphore::const_new(256);
/// The bytes of all copies that their backends have yet to take. Each part counts as a whole read buffer at least, which it keeps alive.
static UNSENT_BYTES: Semaphore = Semaphore::const_new(32 << 20);
const PART_BYTES_MIN: usize = 8 << 10;
const PARTS_MAX: usize = 1_024;
const MIRROR: HeaderName = HeaderName::from_static("outrigger-mirror");

/// A part of a body; `None` is its end. A channel that closes before that breaks the copy off.
type Part = Option<(Bytes, SemaphorePermit<'static>)>;

/// Starts the copies of a request, with `head` in place of its own. They get its body as the original is read.
pub(crate) fn start(original: &Forward<'_>, head: &Parts, content: &mut Body) {
    let Forward { host, rule, is_grpc, .. } = *original;
    for mirror in &rule.mirrors {
        if host.world.random() % u64::from(mirror.denominator) >= mirror.numerator.into()
            || is_of_runtime(&original.path)
        {
            continue;
        }
        let Ok(permit) = COPIES.try_acquire() else {
            metrics::mirrored(host, &rule.name, "dropped");
            continue;
        };
        let bytes_max =
            if is_grpc { rule.own_body_bytes_max() } else { Some(rule.body_bytes_max(host)) };

        // A body that is too large is still read to its end, to be discarded.
        let body = Body::new(Limited::new(copy_of(content), bytes_max.unwrap_or(usize::MAX)));
        let host = Arc::clone(host);
        let trace = original.trace.clone();
        let route = Arc::clone(&rule.name);
        let backend = mirror.backend.clone();
        let names_host = rule.resolved.services.contains_key(&backend);
        let path = original.path.clone();
        let Parts { method, uri, mut headers, .. } = head.clone();
        headers.insert(MIRROR, HeaderValue::from_static("1"));

        let sending = async move {
            let deadline = Deadline::after(&*host.world, RESPOND_WITHIN);
            let call = OutsideCall {
                backend: &backend,
                operation: &route,
                method,
                path: &path,
                query: uri.query(),
                headers,
                names_host,
                is_grpc,
                body,
                timeouts: Timeouts::until(deadline).end_by(deadline),
            };

            let reply = call.send(&host, &trace).await;
            metrics::mirrored(&host, &route, if reply.is_ok() { "sent" } else { "failed" });
            if let Ok(mut reply) = reply {
                let reading = async { while let Some(Ok(_)) = reply.frame().await {} };
                within(&*host.world, deadline, reading).await.unwrap_or_default();
            }
            drop(permit);
        };
        drop(original.host.world.spawn("mirror", Box::pin(sending)));
    }
}

fn copy_of(content: &mut Body) -> Body {
    if content.is_end_stream() {
        return body::empty();
    }
    let (sender, parts) = mpsc::channel(PARTS_MAX);
    let bytes_left = content.size_hint().exact();
    *content = Body::new(Original { body: std::mem::take(content), copy: Some(sender) });
    Body::new(Copied { parts, bytes_left })
}

struct Original {
    body: Body,
    /// `None` once the copy has ended or fallen behind.
    copy: Option<mpsc::Sender<Part>>,
}

impl Original {
    /// Returns whether the copy gets more.
    fn pass_on(&self, frame: Option<&Frame<Bytes>>) -> bool {
        let Some(copy) = &self.copy else { return false };
        if let Some(data) = frame.and_then(Frame::data_ref) {
            let bytes = u32::try_from(data.len().max(PART_BYTES_MIN)).unwrap_or(u32::MAX);
            let Ok(room) = UNSENT_BYTES.try_acquire_many(bytes) else { return false };
            let is_sent = copy.try_send(Some((data.clone(), room))).is_ok();
            if !is_sent || !self.body.is_end_stream() {
                return is_sent;
            }
        }
        drop(copy.try_send(None));
        false
    }
}

impl http_body::Body for Original {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if !frame.as_ref().map(Result::as_ref).transpose().is_ok_and(|frame| self.pass_on(frame)) {
            self.copy = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

struct Copied {
    parts: mpsc::Receiver<Part>,
    bytes_left: Option<u64>,
}

impl http_body::Body for Copied {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }
        let part = ready!(self.parts.poll_recv(cx))
            .ok_or("the original request has ended early, or its copy has fallen behind")?;
        self.bytes_left = match &part {
            Some((data, _)) => self.bytes_left.map(|left| left.saturating_sub(data.len() as u64)),
            None => Some(0),
        };
        Poll::Ready(part.map(|(data, _)| Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes_left == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left.map(SizeHint::with_exact).unwrap_or_default()
    }
}

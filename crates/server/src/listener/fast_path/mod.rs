//! Serves the *plain* requests of an HTTP/1.1 connection, without the state machines and channels that hyper needs for all others.
//!
//! A request is plain if its head is small and has arrived whole, nothing in it asks for a feature of the protocol, and its body has
//! a small `Content-Length` and follows at once. `decode` decides that. At the first other request, valid or not, hyper gets the
//! connection for good, with all bytes of that request. So nothing is ever refused here.
//!
//! `docs/decisions/2027-01-05-fast-path.md` has the reasons.

mod decode;
mod encode;
mod fields;
#[cfg(test)]
mod tests;

use super::{
    ShutdownSignal,
    date::Date,
    timeouts::{RequestCount, TimeoutStream},
};
use bytes::{Buf, Bytes, BytesMut};
use decode::Decoder;
use encode::{Framing, InvalidResponse};
use http::{Request, Response};
use http_body::Body as _;
use outrigger_calls::{Body, BoxError, LazyTimer, body, http1_wire::WriteQueue};
use outrigger_kernel::{BoxFuture, World};
use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::io::poll_read_buf;

/// The size of the buffer for requests.
const READ_BYTES: usize = 8 << 10;
/// How long a body may take to follow its head. Many clients write the two separately. A slower body is streamed by hyper, so that
/// its handler can begin, and can apply its own limits and timeouts.
const BODY_WITHIN: Duration = Duration::from_millis(50);
/// The start of what a client of HTTP/2 sends first.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2";

/// Answers the requests of a connection.
pub(super) type Handler = dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync;

/// Why a connection has ended early.
#[derive(Debug, thiserror::Error)]
pub(super) enum Broken {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error("the client has left before its response was complete")]
    ClientLeft,
    #[error(transparent)]
    Response(#[from] InvalidResponse),
    #[error("the body of a response has failed: {0}")]
    Body(BoxError),
}

/// What follows a response.
enum Next {
    Plain(Request<Body>),
    /// The bytes that have been read of a request for hyper.
    Other(Bytes),
    End,
}

/// A connection whose requests have all been plain.
pub(super) struct FastPath<'a, S> {
    stream: &'a mut TimeoutStream<S>,
    world: &'a dyn World,
    shutdown: &'a ShutdownSignal,
    /// What has been read and not yet decoded.
    input: BytesMut,
    body_timer: LazyTimer,
    decoder: Decoder,
    output: WriteQueue,
    date: Date,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> FastPath<'a, S> {
    pub(super) fn new(
        stream: &'a mut TimeoutStream<S>,
        world: &'a dyn World,
        shutdown: &'a ShutdownSignal,
    ) -> Self {
        Self {
            stream,
            world,
            shutdown,
            input: BytesMut::new(),
            body_timer: LazyTimer::default(),
            decoder: Decoder::default(),
            output: WriteQueue::default(),
            date: Date::default(),
        }
    }

    /// Serves plain requests. Returns what has been read of the first other one, or `None` if the connection has been closed.
    ///
    /// The caller must poll this again when the shutdown begins.
    pub(super) async fn serve(
        &mut self,
        requests: &Arc<RequestCount>,
        handler: &Handler,
    ) -> Result<Option<Bytes>, Broken> {
        let mut is_first = true;
        loop {
            let request = match self.next().await? {
                Next::Plain(request) => request,
                // hyper would take this for a new connection, and switch to HTTP/2.
                Next::Other(unread) if !is_first && unread.starts_with(HTTP2_PREFACE) => break,
                Next::Other(unread) => return Ok(Some(unread)),
                Next::End => break,
            };

            is_first = false;
            let _in_flight = requests.begin();
            let mut answer = handler(request);
            let response = self.while_client_waits(|cx| answer.as_mut().poll(cx)).await?;
            drop(answer);

            let (head, body) = response.into_parts();
            let must_close = self.shutdown.has_begun();
            let sent = encode::head(
                &mut self.output,
                &head,
                &body,
                must_close,
                &mut self.date,
                self.world,
            )?;
            self.decoder.recycle(head.headers);

            self.send_body(body, sent.framing).await?;
            if sent.is_last {
                break;
            }
        }
        self.stream.shutdown().await?;
        Ok(None)
    }

    async fn next(&mut self) -> io::Result<Next> {
        if self.input.is_empty() {
            let first_bytes = poll_fn(|cx| match self.poll_read(cx) {
                Poll::Pending if self.shutdown.has_begun() => Poll::Ready(Ok(0)),
                polled => polled,
            });
            if first_bytes.await? == 0 {
                return Ok(Next::End);
            }
        }

        let mut received = self.input.split().freeze();
        let Some(head) = self.decoder.head(&received) else { return Ok(Next::Other(received)) };

        let content = if received.len() - head.bytes >= head.body_bytes {
            received.advance(head.bytes);
            let content = received.split_to(head.body_bytes);
            // Some clients end a body with a line break (RFC 9112, 2.2), which begins no request.
            self.input.extend_from_slice(received.strip_prefix(b"\r\n").unwrap_or(&received));
            content
        } else {
            let text = received.split_to(head.bytes);
            match Box::pin(self.late_body(received, head.body_bytes)).await? {
                Ok(content) => content,
                Err(part) => return Ok(Next::Other([text, part].concat().into())),
            }
        };
        let body = if content.is_empty() { body::empty() } else { body::full(content) };
        Ok(Next::Plain(Request::from_parts(head.parts, body)))
    }

    /// Reads the rest of a body that begins with `start`. If it does not come in time, the inner error has the part that has come.
    async fn late_body(&mut self, start: Bytes, length: usize) -> io::Result<Result<Bytes, Bytes>> {
        // A buffer of its own, so that an idle connection does not keep a large one.
        let mut content = BytesMut::with_capacity(length);
        content.extend_from_slice(&start);
        let due = self.world.mono().plus(BODY_WITHIN);
        while content.len() < length {
            let read = poll_fn(|cx| match poll_read_buf(Pin::new(self.stream), cx, &mut content) {
                Poll::Pending => self.body_timer.poll(due, self.world, cx).map(|()| Ok(0)),
                ready => ready,
            });
            if read.await? == 0 {
                return Ok(Err(content.freeze()));
            }
        }
        self.input.extend_from_slice(&content[length..]);
        content.truncate(length);
        Ok(Ok(content.freeze()))
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        // With less room, a read could end in the middle of an ordinary head.
        if self.input.capacity() - self.input.len() < READ_BYTES / 2 {
            self.input.reserve(READ_BYTES);
        }
        poll_read_buf(Pin::new(self.stream), cx, &mut self.input)
    }

    /// Waits for `work`, unless the client leaves. That cancels its request, which includes any wait for a lock.
    fn while_client_waits<T>(
        &mut self,
        mut work: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> impl Future<Output = Result<T, Broken>> {
        poll_fn(move |cx| {
            if let Poll::Ready(done) = work(cx) {
                return Poll::Ready(Ok(done));
            }
            // A client that has sent its next request is not read further, which bounds the buffer.
            if self.input.is_empty() && ready!(self.poll_read(cx))? == 0 {
                return Poll::Ready(Err(Broken::ClientLeft));
            }
            Poll::Pending
        })
    }

    /// Sends the encoded head and `body`. What is ready at once goes into one write, and nothing waits for more.
    async fn send_body(&mut self, mut body: Body, mut framing: Framing) -> Result<(), Broken> {
        while framing != Framing::Ended {
            let mut poll_frame = |cx: &mut Context<'_>| Pin::new(&mut body).poll_frame(cx);
            let frame = match poll_fn(|cx| Poll::Ready(poll_frame(cx))).await {
                Poll::Ready(frame) => frame,
                Poll::Pending => {
                    self.flush().await?;
                    self.while_client_waits(poll_frame).await?
                }
            };

            let data = match frame {
                // A plain request has no `TE: trailers`, so trailers only end the body.
                Some(Ok(frame)) => frame.into_data().ok(),
                None => None,
                Some(Err(error)) => {
                    // The client sees a response that is cut short, and knows that its request has arrived.
                    self.flush().await?;
                    return Err(Broken::Body(error));
                }
            };
            framing = framing.queue(&mut self.output, data)?;
            if framing != Framing::Ended && self.output.is_full() {
                self.flush().await?;
            }
        }

        // A body may record its call or release its connection when it is dropped. The client's next request should find that done.
        drop(body);
        Ok(self.flush().await?)
    }

    fn flush(&mut self) -> impl Future<Output = io::Result<()>> {
        poll_fn(|cx| self.output.poll_flush(self.stream, cx))
    }
}

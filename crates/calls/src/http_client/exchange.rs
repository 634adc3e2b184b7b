//! One HTTP request and response on a pooled connection, with a transparent retry if the connection was stale.
//!
//! A request is sent a second time, without a policy that says so, in these cases:
//!
//! | what happened | sent again |
//! |---|---|
//! | an idle connection turned out closed before anything was written | yes, whatever the method |
//! | the same, after something was written, and no byte came back | if the method may be repeated (RFC 9110 9.2.2), and the close was prompt or a reset |
//! | HTTP/2 said that it did not look at the stream (refused, or after a GOAWAY) | yes |
//! | a new connection failed | no: that is an error to report |
//!
//! All of it only if the body is still there, and only once.

use super::{
    Outgoing, Upload,
    admission::Permit,
    correct_length,
    http1::{Destination, Http1Connection, Http1Error},
    http1_body::response_body,
    http2::{self, Http2Connection},
    idle_timeout::{IdleTimeout, with_idle_timeout},
    pool::{Connection, Pool, Reuse},
    proxy_route::ProxyError,
};
use crate::{
    Body, BoxError, CallError, Phase, RareHeaders, Timeouts, hpack::never_index_changing_values,
    marks,
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
    header::{CONTENT_LENGTH, CONTENT_TYPE, HOST},
    uri::{Authority, PathAndQuery, Scheme},
};
use outrigger_kernel::BoxFuture;
use std::{io, sync::Arc, time::Duration};

/// A later close has not crossed the request on its way. A server that closes without having read the request resets the connection.
const CROSSES_WITHIN: Duration = Duration::from_millis(500);

static IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// How to continue after an exchange without a response.
enum Next {
    /// Retry once, on a new connection.
    Retry,
    Fail(CallError),
}

impl Pool {
    /// Sends a request and waits for the response headers. A request that was not sent stays in `outgoing`.
    pub(crate) fn exchange<'a>(
        self: &'a Arc<Self>,
        outgoing: &'a mut Outgoing,
        timeouts: &'a Timeouts,
        permit: Option<Permit>,
    ) -> BoxFuture<'a, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            outgoing.write_time_left(*timeouts, &**self.world());
            let mut permit = permit;

            let due = timeouts.due();
            // An unknown outcome would use up its key, or be final.
            let is_critical = outgoing.head.headers.has_rare(&IDEMPOTENCY_KEY)
                || outgoing.head.extensions.get::<crate::SentOnce>().is_some();
            let mut reuse = if is_critical { Reuse::Recent } else { Reuse::Any };
            loop {
                if due.is_some_and(|due| due.expired(self.world().mono())) {
                    return Err(self.timeout_error(Phase::Turn));
                }

                let connection = self.connection(reuse, timeouts).await?;
                let result = match connection {
                    Connection::Http1 { connection, is_reused } => {
                        self.exchange_http1(connection, is_reused, outgoing, timeouts, &mut permit)
                            .await
                    }
                    Connection::Http2(connection) => {
                        self.exchange_http2(&connection, reuse, outgoing, timeouts, &mut permit)
                            .await
                    }
                };

                match result {
                    Ok(response)
                        if response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED
                            && self.forwarding_proxy().is_some() =>
                    {
                        let source = io::Error::other(ProxyError::Login);
                        return Err(CallError::Connect { target: self.name().to_owned(), source });
                    }
                    Ok(response) => return Ok(response),
                    Err(Next::Fail(error)) => return Err(error),
                    Err(Next::Retry) => reuse = Reuse::Never,
                }
            }
        })
    }

    async fn exchange_http1(
        self: &Arc<Self>,
        mut connection: Box<Http1Connection>,
        is_reused: bool,
        outgoing: &mut Outgoing,
        timeouts: &Timeouts,
        permit: &mut Option<Permit>,
    ) -> Result<Response<Body>, Next> {
        let upload = std::mem::replace(&mut outgoing.upload, Upload::Gone);
        connection.begin(&outgoing.head, &outgoing.added, upload, self.destination());
        let began = self.world().mono();
        let error = match connection.response(&**self.world(), *timeouts).await {
            Err(Http1Error::TimedOut(_)) => {
                return Err(Next::Fail(self.timeout_error(Phase::Answer)));
            }
            Ok(response) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
                return Err(Next::Fail(
                    self.broken("it switched protocols without being asked to", false),
                ));
            }
            Ok(response) => {
                if !is_reused {
                    connection.note_keep_alive(response.headers());
                }
                let timeouts = || timeouts_for(response.headers(), *timeouts);
                let body = response_body(connection, self, timeouts, permit.take());
                return Ok(response.map(|()| body));
            }
            Err(Http1Error::Upload(fault)) => {
                return Err(Next::Fail(CallError::RequestBody(fault)));
            }
            Err(error) => error,
        };

        let nothing_sent = !connection.has_written();
        let may_repeat = is_idempotent(&outgoing.head.method)
            && outgoing.head.extensions.get::<crate::SentOnce>().is_none();
        let was_stale = is_reused
            && !connection.has_read()
            && (self.world().mono().since(began) < CROSSES_WITHIN || error.is_reset());
        if nothing_sent || (may_repeat && was_stale) {
            outgoing.upload = connection.take_upload();
        }
        if is_reused && !matches!(outgoing.upload, Upload::Gone) {
            return Err(Next::Retry);
        }
        Err(Next::Fail(self.broken(error, nothing_sent)))
    }

    pub(super) fn destination(&self) -> Destination<'_> {
        Destination { authority: self.authority(), proxy: self.forwarding_proxy() }
    }

    pub(super) fn broken(&self, error: impl Into<BoxError>, nothing_sent: bool) -> CallError {
        CallError::Broken { target: self.name().to_owned(), nothing_sent, source: error.into() }
    }

    async fn exchange_http2(
        &self,
        connection: &Http2Connection,
        reuse: Reuse,
        outgoing: &mut Outgoing,
        timeouts: &Timeouts,
        permit: &mut Option<Permit>,
    ) -> Result<Response<Body>, Next> {
        outgoing.merge_added();
        let spare = match reuse {
            Reuse::Any | Reuse::Recent => {
                Some((outgoing.head.headers.clone(), outgoing.upload.replay()))
            }
            // This is the second try, and there is no third.
            Reuse::Never => None,
        };

        let head = self.request_for_http2(outgoing).map_err(Next::Fail)?;
        let bodiless = *head.method() == Method::HEAD;
        let bytes_read = connection.bytes_read();
        let began = connection.begin(head, &mut outgoing.upload, self.world().mono()).await;
        let mut exchange = match began {
            Ok(exchange) => exchange,
            Err(error) => {
                // The connection accepts no more streams; nothing of this request was sent.
                connection.retire();
                return Err(self.after_refusal(error, spare, outgoing));
            }
        };

        let traffic = Arc::clone(&exchange.traffic);
        let waiting = IdleTimeout::before_response(*timeouts);
        let received =
            with_idle_timeout(&**self.world(), waiting, || traffic.written(), exchange.response())
                .await;
        let response = match received {
            Err(_timed_out) => {
                // If the connection received nothing at all meanwhile, use another one for the next call.
                if connection.bytes_read() == bytes_read {
                    connection.retire();
                }
                return Err(Next::Fail(self.timeout_error(Phase::Answer)));
            }
            Ok(Err(http2::StreamError::Upload(error))) => {
                return Err(Next::Fail(CallError::RequestBody(error)));
            }
            Ok(Err(http2::StreamError::Stream(error))) if was_not_processed(&error) => {
                if error.is_go_away() {
                    connection.retire();
                }
                if let Some(upload) = exchange.take_back_untouched() {
                    outgoing.upload = upload;
                }
                return Err(self.after_refusal(error, spare, outgoing));
            }
            Ok(Err(http2::StreamError::Stream(error))) => {
                return Err(Next::Fail(self.broken(error, false)));
            }
            Ok(Ok(response)) => response,
        };

        let (mut head, recv) = response.into_parts();
        // The version belongs to the connection, not the response, and would confuse a proxy that forwards it.
        head.version = Version::HTTP_11;

        let timeouts = timeouts_for(&head.headers, *timeouts);
        let length = if bodiless { None } else { head.headers.get(CONTENT_LENGTH) };
        let length = length.and_then(|value| value.to_str().ok()?.parse().ok());
        let permit = permit.take();
        let body = exchange.body(recv, length, timeouts, self.shared_name(), self.world(), permit);
        Ok(Response::from_parts(head, Body::new(body)))
    }

    fn request_for_http2(&self, outgoing: &mut Outgoing) -> Result<Request<()>, CallError> {
        let mut request = Request::new(());
        *request.version_mut() = Version::HTTP_2;
        *request.method_mut() = outgoing.head.method.clone();
        let mut parts = origin_form(&outgoing.head.uri).into_parts();
        parts.scheme = Some(if self.is_secure() { Scheme::HTTPS } else { Scheme::HTTP });

        let bad = |_| CallError::BadTarget {
            target: self.name().to_owned(),
            reason: "its host is not valid in a request",
        };
        let authority = outgoing.head.headers.get(marks::GATEWAY).unwrap_or(self.authority());
        parts.authority = Some(Authority::try_from(authority.as_bytes()).map_err(bad)?);
        *request.uri_mut() = Uri::from_parts(parts).map_err(|_| CallError::BadTarget {
            target: self.name().to_owned(),
            reason: "the path is not valid in a request",
        })?;
        *request.headers_mut() = std::mem::take(&mut outgoing.head.headers);

        let headers = request.headers_mut();
        headers.remove(HOST);
        correct_length(headers, outgoing.upload.length());
        never_index_changing_values(headers);
        Ok(request)
    }

    /// Handles a stream that the peer did not process: retries once if the body is still available.
    fn after_refusal(
        &self,
        error: h2::Error,
        spare: Option<(HeaderMap, Option<Upload>)>,
        outgoing: &mut Outgoing,
    ) -> Next {
        if let Some((headers, upload)) = spare {
            outgoing.head.headers = headers;
            outgoing.upload =
                upload.unwrap_or(std::mem::replace(&mut outgoing.upload, Upload::Gone));
            if !matches!(outgoing.upload, Upload::Gone) {
                return Next::Retry;
            }
        }
        Next::Fail(self.broken(error, true))
    }
}

fn origin_form(uri: &Uri) -> Uri {
    let root = || PathAndQuery::from_static("/");
    Uri::from(uri.path_and_query().cloned().unwrap_or_else(root))
}

/// Whether the method is idempotent (RFC 9110).
fn is_idempotent(method: &Method) -> bool {
    [Method::GET, Method::HEAD, Method::PUT, Method::DELETE, Method::OPTIONS, Method::TRACE]
        .contains(method)
}

/// The peer says that it did not process the stream.
fn was_not_processed(error: &h2::Error) -> bool {
    let refused = error.is_reset() && error.reason() == Some(h2::Reason::REFUSED_STREAM);
    error.is_remote() && (refused || error.is_go_away())
}

/// Uses the stream idle timeout for gRPC and server-sent events, which are idle between messages.
fn timeouts_for(headers: &HeaderMap, timeouts: Timeouts) -> Timeouts {
    let kind = headers.get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    let is_message_stream =
        kind.starts_with(b"application/grpc") || kind.starts_with(b"text/event-stream");
    if is_message_stream { Timeouts { idle: timeouts.stream_idle, ..timeouts } } else { timeouts }
}

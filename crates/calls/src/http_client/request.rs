//! The outgoing request: a head without hop-by-hop headers, and a body of which it is known whether it can be replayed.
//!
//! Hop-by-hop headers (RFC 9110 section 7.6.1) describe a connection, not a message. Passing them on is how requests get
//! smuggled: two servers that disagree about where a message ends. They go away in both directions, those that a
//! `Connection` header names included.

use super::Timeouts;
use crate::{Body, BoxError, CallError, NEVER, RareHeaders, body, call_info::CallInfo};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Request,
    header::{CONNECTION, CONTENT_LENGTH, TE},
    request::Parts,
};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use outrigger_kernel::{Deadline, World, within};
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

/// The largest request body that is kept in memory so that it can be sent again.
pub const REPLAY_BYTES_MAX: usize = 64 * 1024;

/// Headers of one connection, besides `TE` and those that `Connection` names.
#[must_use]
pub fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection" | "keep-alive" | "proxy-connection" | "proxy-authenticate" | "proxy-authorization" | "transfer-encoding" | "upgrade" | "http2-settings"
            // This runtime's server has answered it by reading the body, which is forwarded without waiting.
            | "expect"
    )
}

/// A name and a value.
pub(crate) type Field = (HeaderName, HeaderValue);

/// An outgoing request.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) head: Parts,
    /// Fields that follow those of `head`. HTTP/1.1 writes them from here, which saves hashing them into the map and growing it.
    /// None of them steers the call. Whoever needs all headers in the map calls [`Outgoing::merge_added`] first.
    pub(crate) added: Vec<Field>,
    pub(crate) upload: Upload,
    /// The deadline to send to the callee in `grpc-timeout`, if any.
    pub(crate) budget: Option<Deadline>,
    /// Caller and operation, if a peer runtime or a per-caller limit may need them.
    pub(crate) info: Option<Arc<CallInfo>>,
}

/// A request body.
#[derive(Debug)]
pub(crate) enum Upload {
    Empty,
    /// The whole body, in memory.
    Whole(Bytes),
    /// The data read so far, and the rest.
    Stream {
        first: Option<Bytes>,
        rest: Body,
    },
    /// The body has been consumed.
    Gone,
}

impl Outgoing {
    pub(crate) fn new(request: Request<Body>) -> Self {
        let (head, body) = request.into_parts();
        Self { head, added: Vec::new(), upload: Upload::of(body), budget: None, info: None }
    }

    /// Moves the request out, and leaves one without a body.
    pub(crate) fn take(&mut self) -> Self {
        let (head, ()) = Request::new(()).into_parts();
        let left = Self { head, added: Vec::new(), upload: Upload::Gone, budget: None, info: None };
        std::mem::replace(self, left)
    }

    /// All headers, with the [added](Self::added) ones.
    pub(crate) fn headers_mut(&mut self) -> &mut HeaderMap {
        self.merge_added();
        &mut self.head.headers
    }

    /// Moves the [added](Self::added) fields into the head.
    pub(crate) fn merge_added(&mut self) {
        if self.added.is_empty() {
            return;
        }
        self.head.headers.reserve(self.added.len());
        for (name, value) in self.added.drain(..) {
            self.head.headers.append(name, value);
        }
    }

    /// The first value of a header, whether it is in the head or added.
    pub(crate) fn header(&self, name: &HeaderName) -> Option<&HeaderValue> {
        let added = || self.added.iter().find(|(added, _)| added == name).map(|(_, value)| value);
        self.head.headers.get_rare(name).or_else(added)
    }

    /// Replaces all values of a header.
    pub(crate) fn set_header(&mut self, name: HeaderName, value: HeaderValue) {
        self.added.retain(|(added, _)| *added != name);
        self.head.headers.insert(name, value);
    }

    /// Reads a body of known, small length into memory, so that it can be sent again.
    pub(crate) async fn buffer_if_small(
        &mut self,
        timeouts: Timeouts,
        world: &dyn World,
    ) -> Result<(), CallError> {
        let is_small = self.upload.length().is_some_and(|length| length <= REPLAY_BYTES_MAX as u64);
        if !is_small || self.upload.replayable() {
            return Ok(());
        }

        if let Upload::Stream { first, rest } = std::mem::replace(&mut self.upload, Upload::Gone) {
            let deadline = timeouts.ends(world).unwrap_or(NEVER);
            let collected = within(world, deadline, rest.collect()).await;
            let collected = collected.unwrap_or_else(|_| Err("it did not come in time".into()));
            let collected = collected.map_err(CallError::RequestBody)?.to_bytes();
            self.upload = Upload::Whole(match first {
                None => collected,
                Some(first) => [first, collected].concat().into(),
            });
        }
        Ok(())
    }

    /// A copy of the request, if its body can be replayed.
    pub(crate) fn replay(&self) -> Option<Self> {
        let upload = self.upload.replay()?;
        let info = self.info.clone();
        let added = self.added.clone();
        Some(Self { head: self.head.clone(), added, upload, budget: self.budget, info })
    }
}

impl Upload {
    /// Polls the body once, to see whether all of it is available already, as it is for most small requests.
    fn of(mut body: Body) -> Self {
        if body.is_end_stream() {
            return Self::Empty;
        }
        if body.size_hint().lower() > REPLAY_BYTES_MAX as u64 {
            return Self::Stream { first: None, rest: body };
        }

        // Without a waker, since whoever sends a stream polls it again.
        match Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => Self::Stream { first: None, rest: body },
            Poll::Ready(None) => Self::Empty,
            Poll::Ready(Some(frame)) => match frame.map(Frame::into_data) {
                Ok(Ok(data)) if !body.is_end_stream() => {
                    Self::Stream { first: Some(data), rest: body }
                }
                Ok(Ok(data)) if data.is_empty() => Self::Empty,
                Ok(Ok(data)) => Self::Whole(data),
                // Trailers without data, or an error: both are rare, so wrap the frame in a new body.
                Ok(Err(frame)) => Self::Stream { first: None, rest: single_frame(Ok(frame)) },
                Err(error) => Self::Stream { first: None, rest: single_frame(Err(error)) },
            },
        }
    }

    pub(crate) fn into_body(mut self) -> Body {
        let frames = futures_util::stream::poll_fn(move |cx| self.poll_frame(cx));
        body::streamed(http_body_util::StreamBody::new(frames))
    }

    /// Polls for the next frame.
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self {
            Self::Empty | Self::Gone => Poll::Ready(None),
            Self::Whole(content) => {
                let content = std::mem::take(content);
                *self = Self::Gone;
                Poll::Ready(Some(Ok(Frame::data(content))))
            }
            Self::Stream { first, rest } => match first.take() {
                Some(first) => Poll::Ready(Some(Ok(Frame::data(first)))),
                None => Pin::new(rest).poll_frame(cx),
            },
        }
    }

    /// Whether the body has no more frames.
    pub(crate) fn is_end(&self) -> bool {
        match self {
            Self::Empty | Self::Gone => true,
            Self::Whole(_) => false,
            Self::Stream { first, rest } => first.is_none() && rest.is_end_stream(),
        }
    }

    /// A copy of the body, if it is in memory.
    pub(crate) fn replay(&self) -> Option<Self> {
        match self {
            Self::Empty => Some(Self::Empty),
            Self::Whole(content) => Some(Self::Whole(content.clone())),
            Self::Stream { .. } | Self::Gone => None,
        }
    }

    /// The length in bytes, if known.
    pub(crate) fn length(&self) -> Option<u64> {
        match self {
            Self::Empty | Self::Gone => Some(0),
            Self::Whole(content) => Some(content.len() as u64),
            Self::Stream { first, rest } => {
                let first = first.as_ref().map_or(0, |data| data.len() as u64);
                rest.size_hint().exact().map(|rest| rest.saturating_add(first))
            }
        }
    }

    pub(crate) fn replayable(&self) -> bool {
        matches!(self, Self::Empty | Self::Whole(_))
    }
}

/// A body of this one frame.
pub(super) fn single_frame(frame: Result<Frame<Bytes>, BoxError>) -> Body {
    body::streamed(http_body_util::StreamBody::new(futures_util::stream::iter([frame])))
}

/// Removes the hop-by-hop headers. `TE: trailers` stays, because trailers (and gRPC) depend on it.
pub fn strip_hop_by_hop(headers: &mut HeaderMap) {
    // Most messages have none, and one pass over the headers is cheaper than a lookup for each name.
    if !headers.keys().any(|name| *name == TE || is_hop_by_hop(name)) {
        return;
    }
    if only_keep_alive(headers) {
        headers.remove(CONNECTION);
        return;
    }

    strip_named_by_connection(headers);
    if let Some(te) = headers.remove(TE)
        && names(&te).any(|coding| coding.eq_ignore_ascii_case("trailers"))
    {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    remove_headers(headers, is_hop_by_hop);
}

/// Removes the headers that pass a test. One pass over a message's few headers is cheaper than hashing each name that might be there.
pub fn remove_headers(headers: &mut HeaderMap, is_removed: impl Fn(&HeaderName) -> bool) {
    let mut removed = headers.keys().filter(|name| is_removed(name)).cloned();
    let Some(first) = removed.next() else { return };
    for name in removed.collect::<Vec<_>>().into_iter().chain([first]) {
        headers.remove(name);
    }
}

/// Whether the only hop-by-hop header is `Connection: keep-alive`, which many servers and clients put into each message.
fn only_keep_alive(headers: &HeaderMap) -> bool {
    headers.iter().all(|(name, value)| {
        if name == CONNECTION { value == "keep-alive" } else { name != TE && !is_hop_by_hop(name) }
    })
}

fn strip_named_by_connection(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .flat_map(names)
        // The usual value, which is removed anyway.
        .filter(|name| *name != "keep-alive")
        .filter_map(|name| HeaderName::from_bytes(name.as_bytes()).ok())
        // `Connection` must not remove the headers that frame or route the message.
        .filter(|name| *name != TE && *name != CONTENT_LENGTH && *name != http::header::HOST)
        .collect();
    for name in named {
        headers.remove(name);
    }
}

fn names(value: &HeaderValue) -> impl Iterator<Item = &str> {
    value.to_str().unwrap_or_default().split(',').map(str::trim)
}

/// Corrects an existing `Content-Length` to `length` bytes, or removes it if the length is unknown.
pub(crate) fn correct_length(headers: &mut HeaderMap, length: Option<u64>) {
    match length {
        None => {
            headers.remove(CONTENT_LENGTH);
        }
        Some(length) => {
            let mut stated = headers.get_all(CONTENT_LENGTH).iter();
            let Some(first) = stated.next() else { return };
            let alone = stated.next().is_none();
            let declared = first.to_str().ok().and_then(|text| text.parse::<u64>().ok());
            if !alone || declared != Some(length) {
                headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
            }
        }
    }
}

/// The `User-Agent` of a request that has none.
pub(crate) const AGENT: &str = concat!("outrigger/", env!("CARGO_PKG_VERSION"));

#[cfg(test)]
mod tests {
    use super::{correct_length, strip_hop_by_hop};
    use crate::tests::header_map;

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut headers = header_map(&[
            ("connection", "close, X-One"),
            ("connection", "x-two, te, content-length"),
            ("x-one", "1"),
            ("x-two", "2"),
            ("x-three", "3"),
            ("keep-alive", "timeout=5"),
            ("proxy-connection", "keep-alive"),
            ("proxy-authorization", "secret"),
            ("transfer-encoding", "chunked"),
            ("upgrade", "h2c"),
            ("http2-settings", "x"),
            ("expect", "100-continue"),
            ("te", "gzip, trailers"),
            ("trailer", "x-sum"),
            ("content-length", "3"),
            ("authorization", "kept"),
        ]);
        strip_hop_by_hop(&mut headers);

        let expected = header_map(&[
            ("x-three", "3"),
            ("te", "trailers"),
            ("trailer", "x-sum"),
            ("content-length", "3"),
            ("authorization", "kept"),
        ]);
        assert_eq!(headers, expected);
    }

    #[test]
    fn the_usual_keep_alive_hides_no_other_hop_by_hop_header() {
        for other in [
            ("connection", "x-one"),
            ("upgrade", "h2c"),
            ("te", "gzip"),
            ("connection", "keep-alive"),
        ] {
            let mut headers = header_map(&[("connection", "keep-alive"), other, ("x-two", "2")]);
            strip_hop_by_hop(&mut headers);
            assert_eq!(headers, header_map(&[("x-two", "2")]), "{other:?}");
        }
    }

    #[test]
    fn content_length_is_corrected_or_removed() {
        let mut headers = header_map(&[("content-length", "5"), ("content-length", "7")]);
        correct_length(&mut headers, Some(5));
        assert_eq!(headers, header_map(&[("content-length", "5")]));
        correct_length(&mut headers, None);
        assert!(headers.is_empty());
        correct_length(&mut headers, Some(3));
        assert!(headers.is_empty(), "not added: the protocol layer knows best");
    }
}

//! HTTP request and response primitives: decoding path and query, reading a body within limits, building a reply.

use crate::{
    errors::{Fault, catalogue, malformed},
    listener::body_memory::{BodyMemory, Held, Whole},
    names,
};
use bytes::{Bytes, BytesMut};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt;
use outrigger_calls::{Body, body};
use outrigger_kernel::{Deadline, World, within};
use percent_encoding::percent_decode_str;
use std::{borrow::Cow, collections::BTreeMap, time::Duration};

/// How long a client may pause while sending a body.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The path without empty segments, `.` and `..`, and without a trailing slash. Borrowed when it was clean already, as
/// nearly all are.
pub(crate) fn clean(path: &str) -> Cow<'_, str> {
    let segments = path.strip_prefix('/');
    let is_clean = |path: &str| {
        path.as_bytes().split(|byte| *byte == b'/').all(|s| !matches!(s, b"" | b"." | b".."))
    };
    if segments.is_some_and(|path| path.is_empty() || is_clean(path)) {
        return Cow::Borrowed(path);
    }
    let mut kept: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(kept.pop()),
            other => kept.push(other),
        }
    }
    Cow::Owned(format!("/{}", kept.join("/")))
}

/// Percent-decodes a part of a path or query.
pub(super) fn decode(part: &str) -> Result<Cow<'_, str>, Fault> {
    if !part.contains('%') {
        return Ok(Cow::Borrowed(part));
    }
    let digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count();
    let is_whole = part.split('%').skip(1).all(|rest| digits(rest) == 2);
    let decoded = percent_decode_str(part).decode_utf8().ok().filter(|_| is_whole);
    decoded.ok_or_else(|| malformed("a percent-encoding is broken, or is not UTF-8 text"))
}

/// The query of a request.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a>(pub &'a str);

impl<'a> Query<'a> {
    /// The first value of `name`, decoded; undecodable values count as absent.
    pub fn get(self, name: &str) -> Option<Cow<'a, str>> {
        self.pairs().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// Every `name=value`, decoded.
    pub fn pairs(self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> {
        self.0.split('&').filter(|pair| !pair.is_empty()).filter_map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((form_decode(name)?, form_decode(value)?))
        })
    }

    /// The values of all `prefix`ed names, without the prefix; the first of equal names wins.
    pub fn prefixed(self, prefix: &str) -> BTreeMap<String, String> {
        let mut found = BTreeMap::new();
        for (name, value) in self.pairs() {
            if let Some(name) = name.strip_prefix(prefix) {
                found.entry(name.to_owned()).or_insert_with(|| value.into_owned());
            }
        }
        found
    }
}

/// In a query, unlike in a path, a plus sign is a space.
fn form_decode(text: &str) -> Option<Cow<'_, str>> {
    if text.contains('+') {
        let spaced = text.replace('+', " ");
        return Some(Cow::Owned(percent_decode_str(&spaced).decode_utf8().ok()?.into_owned()));
    }
    decode(text).ok()
}

/// Reads a whole body of at most `limit` bytes by `deadline`. Fails earlier if the client pauses for `PAUSE_MAX`.
pub(crate) async fn read(
    world: &dyn World,
    mut body: Body,
    limit: usize,
    deadline: Deadline,
    held: &Held<&BodyMemory>,
) -> Result<Bytes, Fault> {
    let too_large = || {
        let message = format!("the request body is larger than the {limit} bytes allowed");
        Fault::new(&catalogue::BODY_TOO_LARGE, message)
    };
    if body.size_hint().exact().is_some_and(|length| length > limit as u64) {
        return Err(too_large());
    }
    let mut first = Bytes::new();
    let mut rest = BytesMut::new();
    while !body.is_end_stream() {
        let next = Deadline::after(world, PAUSE_MAX).earliest(deadline);
        let frame = within(world, next, body.frame()).await.map_err(|_| {
            let message = "the rest of the request body did not come in time";
            Fault::new(&catalogue::BODY_READ, message)
                .status(StatusCode::REQUEST_TIMEOUT, tonic::Code::DeadlineExceeded)
        })?;
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| {
            let message = format!("the request body ended early: {error}");
            Fault::new(&catalogue::BODY_READ, message)
        })?;
        let Ok(data) = frame.into_data() else { continue };
        if data.len() > limit.saturating_sub(first.len() + rest.len()) {
            return Err(too_large());
        }
        held.grow_to(first.len() + rest.len() + data.len())?;
        // Nearly every body is one frame, which is kept as it is.
        if first.is_empty() && rest.is_empty() {
            first = data;
        } else {
            rest.extend_from_slice(&std::mem::take(&mut first));
            rest.extend_from_slice(&data);
        }
    }
    Ok(if rest.is_empty() { first } else { rest.freeze() })
}

/// An HTTP response.
pub type Reply = Response<Body>;

/// The error code of a response, in its extensions: for metrics and logs.
#[derive(Clone, Copy, Debug)]
pub struct ErrorCode(pub &'static str);

/// A 204 response.
pub fn empty() -> Reply {
    let mut reply = Response::new(body::empty());
    *reply.status_mut() = StatusCode::NO_CONTENT;
    reply
}

/// A response with this status and content.
pub fn reply(status: StatusCode, content_type: HeaderValue, content: Bytes) -> Reply {
    let whole = Whole::of(&content);
    let mut reply = Response::new(body::full(content));
    *reply.status_mut() = status;
    reply.headers_mut().insert(header::CONTENT_TYPE, content_type);
    if let Some(whole) = whole {
        reply.extensions_mut().insert(whole);
    }
    reply
}

/// Sets a header, unless `value` is not a valid header value.
pub fn set_header(reply: &mut Reply, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        reply.headers_mut().insert(name, value);
    }
}

/// A 200 response with this content. The content type defaults to JSON, as clients expect.
pub fn data(content: Bytes, content_type: Option<&str>) -> Reply {
    let known = content_type.and_then(|given| HeaderValue::from_str(given).ok());
    reply(StatusCode::OK, known.unwrap_or(HeaderValue::from_static(names::JSON)), content)
}

#[cfg(test)]
mod tests {
    use super::{Query, clean, decode};

    #[test]
    fn cleaning() {
        let cases = [
            ("/", "/"),
            ("", "/"),
            ("*", "/*"),
            ("//", "/"),
            ("/a/b", "/a/b"),
            ("/a/b/", "/a/b"),
            ("//a///b", "/a/b"),
            ("/a/./b/../c", "/a/c"),
            ("/../../a", "/a"),
            ("/a/%2e%2e/b", "/a/%2e%2e/b"),
        ];
        for (path, expected) in cases {
            assert_eq!(clean(path), expected, "{path:?}");
        }
    }

    #[test]
    fn decoding() {
        assert_eq!(decode("a%2Fb+c").unwrap(), "a/b+c");
        for broken in ["%ff", "100%", "%zz", "%2", "a%%41"] {
            assert!(decode(broken).is_err(), "{broken}");
        }
    }

    #[test]
    fn queries() {
        let query =
            Query("metadata.ttlInSeconds=10&metadata.a=b+c%21&metadata.a=2&x&=&metadata.=e");
        let metadata = query.prefixed("metadata.");
        assert_eq!(metadata["ttlInSeconds"], "10");
        assert_eq!(metadata["a"], "b c!");
        assert_eq!(metadata[""], "e");
        assert_eq!(query.get("x").unwrap(), "");
        assert_eq!(query.get("y"), None);
    }
}

//! The parts of an HTTP request: decoding its path and query, and reading its body within limits.

use crate::{
    body_memory::{BodyMemory, Reservation},
    errors::{Fault, catalogue, malformed},
};
use bytes::{Bytes, BytesMut};
use futures_util::future::poll_immediate;
use http::{HeaderMap, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt;
use outrigger_calls::{Body, split_invocation};
use outrigger_kernel::{Deadline, World, within};
use percent_encoding::percent_decode_str;
use std::{borrow::Cow, collections::BTreeMap, time::Duration};

/// The size limit of a request with many items, as a multiple of the limit on request bodies.
pub(crate) const BODIES_OF_MANY: usize = 16;

/// How long a client may pause while sending a body.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The path without empty segments, `.` and `..`, and without a trailing slash. Borrowed when it was clean already, as
/// nearly all are.
pub(crate) fn clean(path: &str) -> Cow<'_, str> {
    if is_plain(path) {
        return Cow::Borrowed(path);
    }

    let segments = path.strip_prefix('/');
    let is_clean = |path: &str| {
        path.as_bytes().split(|byte| *byte == b'/').all(|s| !matches!(s, b"" | b"." | b".."))
    };
    if segments.is_some_and(|path| path.is_empty() || is_clean(path)) {
        return Cow::Borrowed(path);
    }

    let mut resolved: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(resolved.pop()),
            other => resolved.push(other),
        }
    }
    Cow::Owned(format!("/{}", resolved.join("/")))
}

/// Whether every segment of `path` begins with something other than a dot, which makes the path clean.
fn is_plain(path: &str) -> bool {
    let [b'/', rest @ ..] = path.as_bytes() else { return false };
    // Without a branch, many bytes are compared at once.
    let has_odd_segment =
        path.as_bytes().iter().zip(rest).fold(false, |found, (byte, next)| {
            found | ((*byte == b'/') & matches!(next, b'.' | b'/'))
        });
    !has_odd_segment && !path.ends_with('/')
}

/// Percent-decodes a part of a path or query.
pub(crate) fn decode(part: &str) -> Result<Cow<'_, str>, Fault> {
    if !part.contains('%') {
        return Ok(Cow::Borrowed(part));
    }
    let digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count();
    let is_whole = part.split('%').skip(1).all(|rest| digits(rest) == 2);
    match percent_decode_str(part).decode_utf8() {
        Ok(decoded) if is_whole => Ok(decoded),
        _ => Err(malformed("a percent-encoding is broken, or is not UTF-8 text")),
    }
}

/// The query of a request.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a>(pub &'a str);

impl<'a> Query<'a> {
    /// The first value of `name`, decoded; undecodable values count as absent.
    pub fn get(self, name: &str) -> Option<Cow<'a, str>> {
        if self.0.is_empty() {
            return None;
        }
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
        let mut values = BTreeMap::new();
        if self.0.is_empty() {
            return values;
        }
        for (name, value) in self.pairs() {
            if let Some(name) = name.strip_prefix(prefix) {
                values.entry(name.to_owned()).or_insert_with(|| value.into_owned());
            }
        }
        values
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
    held: &Reservation<&BodyMemory>,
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
        // Most bodies have arrived with their head, and need no look at the clock.
        let frame = match poll_immediate(body.frame()).await {
            Some(frame) => Ok(frame),
            None => {
                let next = Deadline::after(world, PAUSE_MAX).earliest(deadline);
                within(world, next, body.frame()).await
            }
        };
        let frame = frame.map_err(|_| {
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

/// The target app and path, from the raw path: normalising would remove slashes that may matter to the app. Extra slashes
/// before the app's id are ignored, since base URLs end in one.
pub(crate) fn split_raw_path(path: &str) -> Option<(&str, &str)> {
    let mut rest = path;
    for name in ["v1.0", "invoke"] {
        rest = rest.trim_start_matches('/').strip_prefix(name)?;
    }
    let (address, method) = split_invocation(rest.trim_start_matches('/'))?;
    Some((address.trim_end_matches('/'), method))
}

/// The path of a request for logs, spans and metrics. That of a call by URL can have a password in it.
pub(crate) fn shown_path(path: &str) -> Cow<'_, str> {
    let has_login = |text: &str| text.contains('@') || text.contains("%40");
    // One pass without branches rules out nearly every path.
    let may_have_login =
        path.bytes().fold(false, |found, byte| found | matches!(byte, b'@' | b'%'));
    if may_have_login
        && let Some((address, _)) = split_raw_path(path)
        && has_login(address)
    {
        return path.replacen(address, &outrigger_calls::without_secrets(address), 1).into();
    }
    path.into()
}

/// Stands for [`outrigger_calls::marks::GATEWAY`] in a call of `OnInvoke`, which with that mark would be refused as a callback.
/// Its value is the gateway's app id, so it does not count in a call to which an app has copied it.
pub(crate) const VIA_GATEWAY: &str = "outrigger-via-gateway";

/// Whether a gateway has made the call with these headers for a client.
pub(crate) fn is_from_client(headers: &HeaderMap) -> bool {
    let caller = headers.get(crate::names::CALLER_APP_ID);
    headers.contains_key(outrigger_calls::marks::GATEWAY)
        || caller.is_some() && caller == headers.get(VIA_GATEWAY)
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
            ("/a/.b/c.", "/a/.b/c."),
            ("/a/.", "/a"),
            ("/a/b/..", "/a"),
            ("a/b", "/a/b"),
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

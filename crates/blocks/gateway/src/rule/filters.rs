//! What a rule changes: headers and the path, or the whole response by a redirect.

use crate::{
    headers::{HeaderError, header_name, header_value},
    refusal::Refusal,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, uri::Authority};
use outrigger_calls::{CanonicalPath, body};
use outrigger_resources::gateway::{self as spec, NewPath, Redirect};
use outrigger_server::http::Reply;

#[derive(Debug)]
pub(crate) struct HeaderChanges {
    set: Vec<(HeaderName, HeaderValue)>,
    add: Vec<(HeaderName, HeaderValue)>,
    remove: Vec<HeaderName>,
}

impl HeaderChanges {
    pub(crate) fn new(spec: &spec::HeaderChanges) -> Result<Self, HeaderError> {
        let name = |text: &String| match header_name(text)? {
            header::HOST => Err(HeaderError::Host),
            header::CONTENT_LENGTH | header::TRANSFER_ENCODING | header::CONNECTION => {
                Err(HeaderError::Framing(text.clone()))
            }
            name => Ok(name),
        };

        let parse = |pairs: &[(String, String)]| {
            pairs
                .iter()
                .map(|(text, value)| Ok((name(text)?, header_value(value)?)))
                .collect::<Result<_, HeaderError>>()
        };
        Ok(Self {
            set: parse(&spec.set)?,
            add: parse(&spec.add)?,
            remove: spec.remove.iter().map(name).collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn removes(&self, name: &HeaderName) -> bool {
        self.remove.contains(name)
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        // Every request passes four of these, and most are empty.
        if self.set.is_empty() && self.add.is_empty() && self.remove.is_empty() {
            return;
        }

        for name in self.remove.iter().chain(self.set.iter().map(|(name, _)| name)) {
            headers.remove(name);
        }
        for (name, value) in self.set.iter().chain(&self.add) {
            headers.append(name, value.clone());
        }
    }
}

/// `path`, which begins with the `prefix` that has matched, as `new` makes it.
pub(crate) fn rewrite(
    path: CanonicalPath,
    prefix: &str,
    new: Option<&NewPath>,
) -> Result<CanonicalPath, Refusal> {
    let Some(NewPath { text, replaces_prefix }) = new else { return Ok(path) };
    let rest =
        if *replaces_prefix { path.as_str().get(prefix.len()..).unwrap_or_default() } else { "" };
    let start = if rest.is_empty() { text } else { text.trim_end_matches('/') };
    crate::path::parse(&[start, rest].concat()).map_err(Refusal::malformed)
}

/// The response to a request of this `authority`, whose path is rewritten already.
pub(crate) fn redirect(
    to: &Redirect,
    authority: &Authority,
    is_secure: bool,
    path: &CanonicalPath,
    query: Option<&str>,
) -> Reply {
    let scheme = to.scheme.unwrap_or(if is_secure { "https" } else { "http" });
    // The client's port, and not the listener's, which may lie behind a mapping.
    let port = if to.scheme.is_some() { to.port } else { to.port.or(authority.port_u16()) };
    let port = port
        .filter(|port| ![("http", 80), ("https", 443)].contains(&(scheme, *port)))
        .map(|port| format!(":{port}"))
        .unwrap_or_default();
    let host = to.hostname.as_deref().unwrap_or(authority.host());
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let mut reply = Reply::new(body::empty());
    *reply.status_mut() = StatusCode::from_u16(to.status).unwrap_or(StatusCode::FOUND);

    let location =
        HeaderValue::from_bytes(format!("{scheme}://{host}{port}{path}{query}").as_bytes());
    reply.headers_mut().extend(location.map(|location| (header::LOCATION, location)));
    reply
}

#[test]
fn a_prefix_is_replaced_by_whole_segments() {
    for (path, prefix, text, expected) in [
        ("/foo/bar", "/foo", "/xyz/", "/xyz/bar"),
        ("/foo", "/foo", "/xyz", "/xyz"),
        ("/foo/", "/foo", "/xyz", "/xyz/"),
        ("/foo/bar", "/foo", "", "/bar"),
        ("/foo", "/foo", "", "/"),
        ("/foo/", "/foo", "/", "/"),
        ("/a%20b", "", "/v1", "/v1/a%20b"),
        ("/foo/a%2fb//c", "/foo", "/v1", "/v1/a%2fb//c"),
    ] {
        let new = NewPath { text: text.to_owned(), replaces_prefix: true };
        assert_eq!(
            rewrite(crate::path::parse(path).unwrap(), prefix, Some(&new)).unwrap().as_str(),
            expected
        );
    }
}

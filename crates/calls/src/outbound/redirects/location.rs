//! Resolves a `Location` against the URL of its request (RFC 3986, section 5.2).

use crate::Base;
use http::{Uri, uri::PathAndQuery};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

/// What servers leave unescaped, although a request may not have it.
const ILLEGAL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// The origin, and the path with the query, that `location` names; `None` if it is no HTTP URL.
pub(super) fn resolve(origin: &Base, asked: &Uri, location: &[u8]) -> Option<(Base, Uri)> {
    let location = percent_encode(location, ILLEGAL).to_string();
    let (location, _fragment) = split_before(&location, '#');
    if location.is_empty() {
        return None;
    }

    let (location, query) = split_before(location, '?');
    let (scheme, rest) = match location.split_once(':') {
        Some((scheme, rest)) if !scheme.contains('/') => (Some(scheme), rest),
        _ => (None, location),
    };
    let (origin, path) = match rest.strip_prefix("//") {
        Some(rest) => {
            let scheme = scheme.unwrap_or(if origin.https() { "https" } else { "http" });
            let (authority, path) = split_before(rest, '/');
            (Base::parse(&format!("{scheme}://{authority}")).ok()?, path.to_owned())
        }
        None if scheme.is_some() => return None,
        None if rest.is_empty() => (origin.clone(), asked.path().to_owned()),
        None if rest.starts_with('/') => (origin.clone(), rest.to_owned()),
        None => {
            let (folder, _) = asked.path().rsplit_once('/')?;
            (origin.clone(), format!("{folder}/{rest}"))
        }
    };
    let target = PathAndQuery::try_from(without_dot_segments(&path) + query).ok()?;
    Some((origin, Uri::from(target)))
}

fn split_before(text: &str, mark: char) -> (&str, &str) {
    text.split_at(text.find(mark).unwrap_or(text.len()))
}

fn without_dot_segments(path: &str) -> String {
    let mut kept = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => {
                kept.pop();
            }
            name => kept.push(name),
        }
    }

    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }
    format!("/{}", kept.join("/"))
}

#[cfg(test)]
#[test]
fn a_location_is_relative_to_its_request() {
    let origin = Base::parse("https://a.test/x").unwrap();
    let asked = Uri::from_static("/x/y/z?old");
    let resolved = |location: &str| {
        let (origin, target) = resolve(&origin, &asked, location.as_bytes())?;
        Some(format!("{}{target}", origin.root()))
    };
    for (location, url) in [
        ("/here?from=https://b.test/", "https://a.test/here?from=https://b.test/"),
        ("/at/https://b.test", "https://a.test/at/https://b.test"),
        ("next?t=1:2#top", "https://a.test/x/y/next?t=1:2"),
        ("?page=2", "https://a.test/x/y/z?page=2"),
        ("..", "https://a.test/x/"),
        ("../../.././a b\u{e9}", "https://a.test/a%20b%C3%A9"),
        ("//b.test?q", "https://b.test/?q"),
        ("HTTP://B.test:81/p/", "http://b.test:81/p/"),
    ] {
        assert_eq!(resolved(location).as_deref(), Some(url));
    }

    for location in ["", "ftp://a.test/", "mailto:ann@a.test", "https://"] {
        assert_eq!(resolved(location), None, "{location}");
    }
}

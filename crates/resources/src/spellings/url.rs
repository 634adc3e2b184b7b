//! Names in URLs (RFC 3986). Only what must be escaped is, since many routers match a path without decoding it.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// What no URL may contain.
const ILLEGAL: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
const SEGMENT: &AsciiSet = &ILLEGAL.add(b'%').add(b'/').add(b'?').add(b'#').add(b'[').add(b']');
const QUERY_VALUE: &AsciiSet = &SEGMENT.add(b'&').add(b'=').add(b'+').add(b';').add(b',');

/// `name` as one segment of a path.
#[must_use]
pub fn segment(name: &str) -> String {
    if matches!(name, "." | "..") {
        return "%2E".repeat(name.len());
    }
    utf8_percent_encode(name, SEGMENT).to_string()
}

/// `text` as the value of a query parameter.
#[must_use]
pub fn query_value(text: &str) -> String {
    utf8_percent_encode(text, QUERY_VALUE).to_string()
}

/// A URL, or a path with its query, as a person wrote it. Its delimiters and escapes stay.
#[must_use]
pub fn legal(url: &str) -> String {
    utf8_percent_encode(url, ILLEGAL).to_string()
}

#[cfg(test)]
mod tests {
    use super::{legal, query_value, segment};

    #[test]
    fn only_what_must_be_escaped_is() {
        for name in ["nightly-report", "a_b.c~d", "order:7@eu", "a+b=c,d;e!$&'()*", "..."] {
            assert_eq!(segment(name), name);
        }
        assert_eq!(segment("a/b c?d#e%2F\u{e9}"), "a%2Fb%20c%3Fd%23e%252F%C3%A9");
        assert_eq!([segment("../admin"), segment("..")], ["..%2Fadmin", "%2E%2E"]);
        assert_eq!(query_value("a-b&c=d+e f"), "a-b%26c%3Dd%2Be%20f");
        assert_eq!(legal("/new orders/%2F?a=\u{e9}"), "/new%20orders/%2F?a=%C3%A9");
    }
}

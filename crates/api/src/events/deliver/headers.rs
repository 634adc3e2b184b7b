//! Forwards message metadata to the app as request headers.

use http::{HeaderMap, HeaderName, HeaderValue};
use std::collections::BTreeMap;

/// Most bytes of message metadata that go along as headers: servers refuse requests whose headers are too long.
const METADATA_BYTES_MAX: usize = 4 * 1024;

/// What is attached to a message (why it is a dead letter, what its publisher added) as headers. What would say something
/// about the request itself, cannot be a header, or would make too many of them stays behind.
pub(crate) fn attach(headers: &mut HeaderMap, metadata: &BTreeMap<String, String>) {
    let mut room = METADATA_BYTES_MAX;
    for (name, value) in metadata {
        let bytes = name.len() + value.len();
        if bytes > room {
            continue;
        }
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value))
            && !is_ours(name.as_str())
        {
            room -= bytes;
            headers.insert(name, value);
        }
    }
}

/// Headers that no publisher may set: they say what the request is, or who sends it.
fn is_ours(name: &str) -> bool {
    const OURS: [&str; 17] = [
        "host",
        "connection",
        "keep-alive",
        "proxy-connection",
        "transfer-encoding",
        "te",
        "trailer",
        "upgrade",
        "expect",
        "content-type",
        "content-length",
        "content-encoding",
        "authorization",
        "cookie",
        "forwarded",
        "user-agent",
        "pubsubname",
    ];
    // In gRPC the ending "-bin" announces another encoding.
    let parts = ["grpc-", "dapr-", "proxy-", "x-forwarded-"];
    OURS.contains(&name)
        || parts.iter().any(|part| name.starts_with(part))
        || name.ends_with("-bin")
}

#[cfg(test)]
mod tests {
    use super::attach;
    use http::HeaderMap;
    use std::collections::BTreeMap;

    #[test]
    fn only_what_can_be_a_header_goes_along() {
        let mut headers = HeaderMap::new();
        let metadata = [
            ("dead-letter.reason", "the app answered 500"),
            ("with space", "x"),
            ("line", "a\r\nhost: evil"),
            ("trace-bin", "x"),
            ("Host", "h"),
            ("Authorization", "Bearer x"),
            ("dapr-api-token", "x"),
            ("__key", "42"),
        ];
        let mut metadata: BTreeMap<String, String> =
            metadata.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        metadata.insert("long".to_owned(), "x".repeat(5_000));
        attach(&mut headers, &metadata);
        let mut names: Vec<_> = headers.keys().map(http::HeaderName::as_str).collect();
        names.sort_unstable();
        assert_eq!(names, ["__key", "dead-letter.reason"]);
    }
}

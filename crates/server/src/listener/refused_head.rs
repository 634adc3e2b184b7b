//! Error responses for requests that cannot be parsed: too many headers, too long a head, not HTTP.
//!
//! hyper refuses these by itself, with a bare status, before any handler sees them. Here that response gets the error code
//! and remedy that all other errors have. But it checks the size only between reads, so a head of up to twice the limit can get past it.

use crate::{
    errors::{Entry, Fault, catalogue},
    names,
};
use http::{Request, Response, Version};
use outrigger_calls::Body;
use outrigger_kernel::BoxFuture;

const TOO_LARGE: &str = "the request has too large a head";
/// The headers with which hyper's own error responses begin, and no other response.
const BARE: &str = "\r\nconnection: close\r\ncontent-length: 0\r\n";

/// Whether the target and the headers of an HTTP/1.1 request have more than `bytes_max`. The limit of HTTP/2 is exact already.
pub(super) fn is_too_large<B>(request: &Request<B>, bytes_max: usize) -> bool {
    if request.version() == Version::HTTP_2 {
        return false;
    }
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let headers = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    target + headers.sum::<usize>() > bytes_max
}

/// The handler of a request that [is too large](is_too_large).
pub(super) fn refuse_head(_request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
    Box::pin(async { Fault::new(&catalogue::HEAD_TOO_LARGE, TOO_LARGE).into_reply() })
}

/// The replacement for one of hyper's own error responses; `None` for any other response.
pub(super) fn replace_bare_error(response: &[u8]) -> Option<Vec<u8>> {
    let (entry, message): (&'static Entry, _) = match response.get(..13)? {
        b"HTTP/1.1 431 " => (&catalogue::HEAD_TOO_LARGE, TOO_LARGE),
        b"HTTP/1.1 414 " => (&catalogue::HEAD_TOO_LARGE, "the request has too long a path"),
        b"HTTP/1.1 400 " => (&catalogue::MALFORMED_REQUEST, "the request is not valid HTTP"),
        _ => return None,
    };

    let (status, rest) = std::str::from_utf8(response).ok()?.split_once(BARE)?;
    let body = Fault::new(entry, message).to_json().to_string();
    let kind = names::JSON;
    let length = body.len();
    let text = format!("connection: close\r\ncontent-type: {kind}\r\ncontent-length: {length}");
    // The status line is all that comes before.
    (!status.contains('\n')).then(|| format!("{status}\r\n{text}\r\n{rest}{body}").into_bytes())
}

#[cfg(test)]
mod tests {
    use super::replace_bare_error;

    #[test]
    fn only_hypers_own_error_responses_are_replaced() {
        let bare =
            "HTTP/1.1 431 Too Large\r\nconnection: close\r\ncontent-length: 0\r\ndate: d\r\n\r\n";
        let text = String::from_utf8(replace_bare_error(bare.as_bytes()).unwrap()).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 431 Too Large\r\n") && head.ends_with("date: d"));
        assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{text}");
        assert!(body.contains("ERR_HEAD_TOO_LARGE"));

        for other in [
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 400 Bad Request\r\nx-app: 1\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 400 Bad Request\r\ncontent-length: 2\r\n\r\n{}",
        ] {
            assert_eq!(replace_bare_error(other.as_bytes()), None, "{other}");
        }
    }
}

//! Error responses for requests that cannot be parsed: too many headers, too long a head, not HTTP.
//!
//! hyper refuses these by itself, with a bare status, before any handler sees them. Here that response gets the error code
//! and remedy that all other errors have.

use crate::{
    errors::{Entry, Fault, catalogue},
    names,
};

/// The headers that such an answer begins with, and no other one.
const BARE: &str = "\r\nconnection: close\r\ncontent-length: 0\r\n";

/// The whole answer instead of this one, if it is such.
pub(super) fn explained(answer: &[u8]) -> Option<Vec<u8>> {
    let (entry, message): (&'static Entry, _) = match answer.get(..13)? {
        b"HTTP/1.1 431 " => (&catalogue::HEAD_TOO_LARGE, "the request has too large a head"),
        b"HTTP/1.1 414 " => (&catalogue::HEAD_TOO_LARGE, "the request has too long a path"),
        b"HTTP/1.1 400 " => (&catalogue::MALFORMED_REQUEST, "the request is not valid HTTP"),
        _ => return None,
    };
    let (status, rest) = std::str::from_utf8(answer).ok()?.split_once(BARE)?;
    let body = Fault::new(entry, message).to_json().to_string();
    let (kind, length) = (names::JSON, body.len());
    let told = format!("connection: close\r\ncontent-type: {kind}\r\ncontent-length: {length}");
    // The status line is all that comes before.
    (!status.contains('\n')).then(|| format!("{status}\r\n{told}\r\n{rest}{body}").into_bytes())
}

#[cfg(test)]
mod tests {
    use super::explained;

    #[test]
    fn only_what_the_library_says_by_itself() {
        let bare =
            "HTTP/1.1 431 Too Large\r\nconnection: close\r\ncontent-length: 0\r\ndate: d\r\n\r\n";
        let told = String::from_utf8(explained(bare.as_bytes()).unwrap()).unwrap();
        let (head, body) = told.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 431 Too Large\r\n") && head.ends_with("date: d"));
        assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{told}");
        assert!(body.contains("ERR_HEAD_TOO_LARGE"));
        for other in [
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 400 Bad Request\r\nx-app: 1\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 400 Bad Request\r\ncontent-length: 2\r\n\r\n{}",
        ] {
            assert_eq!(explained(other.as_bytes()), None, "{other}");
        }
    }
}

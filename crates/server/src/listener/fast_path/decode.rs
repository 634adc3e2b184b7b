//! Recognises the head of a plain request. `httparse` does the parsing, as it does for hyper.
//!
//! What an earlier request of the connection has had in the same place is only compared, which is the idea of HTTP/2's header compression.

use super::fields::{FieldReader, split_line};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Uri, request::Parts};

/// The limit of a plain head. That of every listener is at least as high.
const HEAD_BYTES_MAX: usize = 4 << 10;

pub(super) struct Head {
    pub(super) parts: Parts,
    /// Its length.
    pub(super) bytes: usize,
    pub(super) body_bytes: usize,
}

/// Decodes the heads of one connection.
#[derive(Default)]
pub(super) struct Decoder {
    /// Apart from the others, since many clients read and write in turns.
    of_get: Earlier,
    of_other_methods: Earlier,
    /// An empty map, whose memory the next request can use.
    spare_headers: HeaderMap,
}

/// What is kept of earlier requests.
#[derive(Default)]
struct Earlier {
    line: Option<RequestLine>,
    fields: FieldReader,
}

struct RequestLine {
    /// With its line break. It is a copy, so that it does not keep the connection's buffer.
    text: Bytes,
    method: Method,
    uri: Uri,
}

impl Decoder {
    /// The head at the start of `received`, if it is whole and plain.
    pub(super) fn head(&mut self, received: &Bytes) -> Option<Head> {
        let allowed = &received[..received.len().min(HEAD_BYTES_MAX)];
        let is_get = allowed.starts_with(b"GET ");
        let earlier = if is_get { &mut self.of_get } else { &mut self.of_other_methods };
        let line = match &mut earlier.line {
            Some(line) if allowed.starts_with(&line.text) => line,
            other => other.insert(RequestLine::parse(split_line(allowed)?.0)?),
        };
        let rest = &allowed[line.text.len()..];
        let fields = earlier.fields.read(received, rest, &mut self.spare_headers)?;

        let (mut parts, ()) = Request::new(()).into_parts();
        parts.method = line.method.clone();
        parts.uri = line.uri.clone();
        parts.headers = fields.headers;
        Some(Head { parts, bytes: line.text.len() + fields.bytes, body_bytes: fields.body_bytes })
    }

    /// Takes the headers of a response that has been encoded.
    pub(super) fn recycle(&mut self, mut headers: HeaderMap) {
        if self.spare_headers.capacity() == 0 {
            headers.clear();
            self.spare_headers = headers;
        }
    }
}

impl RequestLine {
    /// `line` ends with its only line break.
    fn parse(line: &[u8]) -> Option<Self> {
        let text = Bytes::copy_from_slice(line);
        let mut parsed = httparse::Request::new(&mut []);
        // It sets the parts that it has read, and then waits for fields.
        parsed.parse(&text).ok()?;

        let method = Method::from_bytes(parsed.method?.as_bytes()).ok()?;
        let target = parsed.path?;
        let is_http_11 = parsed.version == Some(1);
        // The responses to these two methods are framed differently.
        let is_usual_method = method != Method::HEAD && method != Method::CONNECT;
        if !is_http_11 || !is_usual_method || !target.starts_with('/') {
            return None;
        }
        let uri = Uri::from_maybe_shared(text.slice_ref(target.as_bytes())).ok()?;
        Some(Self { text, method, uri })
    }
}

#[cfg(test)]
mod tests {
    use super::Decoder;
    use bytes::Bytes;
    use proptest::{
        collection::vec,
        option::weighted,
        prelude::*,
        sample::{Index, select},
    };

    const LINES: &[&str] = &["POST /a", "POST /a", "POST /ab?c", "GET /a", "PUT /a", "HEAD /a"];
    const LENGTHS: &[&str] = &[" 4", " 4", " 4", "17\t", " 0", "", " +4", " 4, 4", " 99999"];
    const CONNECTIONS: &[&str] = &[" keep-alive", " keep-alive", "Keep-Alive ", " close"];
    const OTHERS: &[&str] =
        &[" b", " b", "", " \t", " b c ", " \u{e9}", " b\r\nX-A: c", " b\r\n c"];

    fn decoded(decoder: &mut Decoder, head: &[u8]) -> Option<String> {
        let head = decoder.head(&Bytes::copy_from_slice(head))?;
        Some(format!("{:?} {} {}", head.parts, head.bytes, head.body_bytes))
    }

    fn heads() -> impl Strategy<Value = Vec<u8>> {
        let field = |name: &'static str, values: &'static [&'static str]| {
            let line = select(values).prop_map(move |value| format!("{name}:{value}\r\n"));
            weighted(0.9, line).prop_map(Option::unwrap_or_default)
        };
        let fields = [
            field("Content-Length", LENGTHS),
            field("Connection", CONNECTIONS),
            field("X-A", OTHERS),
        ];
        let damage = (any::<Index>(), select(b"\r\n \t:1a\0\x0c\x7f".as_slice()), 0..3);
        (select(LINES), fields, weighted(0.3, damage)).prop_map(|(line, fields, damage)| {
            let mut head = format!("{line} HTTP/1.1\r\n{}\r\nbody", fields.concat()).into_bytes();
            match damage.map(|(place, byte, kind)| (place.index(head.len()), byte, kind)) {
                Some((place, byte, 0)) => head[place] = byte,
                Some((place, byte, 1)) => head.insert(place, byte),
                Some((place, ..)) => drop(head.remove(place)),
                None => {}
            }
            head
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn earlier_requests_change_nothing(heads in vec((heads(), 1..4), 1..30)) {
            let mut decoder = Decoder::default();
            for (head, times) in heads {
                let expected = decoded(&mut Decoder::default(), &head);
                for _ in 0..times {
                    prop_assert_eq!(&decoded(&mut decoder, &head), &expected, "{:?}", String::from_utf8_lossy(&head));
                }
            }
        }
    }
}

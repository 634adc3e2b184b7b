//! Recognises the head of a plain request. `httparse` does the parsing, as it does for hyper.
//!
//! Where one request ends decides where the next begins. So only one way to say that is accepted: at most one `Content-Length`, all digits.

use crate::reply::COUNTED_FROM;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Uri, header, request::Parts};
use httparse::Status;
use outrigger_calls::http1_wire::{decimal, header_name};
use std::mem::MaybeUninit;

/// The limits of a plain head. Those of every listener are at least as high.
const HEAD_BYTES_MAX: usize = 4 << 10;
const HEADERS_MAX: usize = 64;
/// The limit of a plain body. It is read before the handler can refuse it, so it is too small to count towards the limit on memory.
pub(super) const BODY_BYTES_MAX: usize = COUNTED_FROM - 1;

pub(super) struct Head {
    pub(super) parts: Parts,
    /// Its length.
    pub(super) bytes: usize,
    pub(super) body_bytes: usize,
}

/// The head at the start of `received`, if it is whole and plain. Its fields are put into the empty map `headers`.
pub(super) fn head(received: &Bytes, mut headers: HeaderMap) -> Option<Head> {
    let mut room = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut parsed = httparse::Request::new(&mut []);
    let allowed = &received[..received.len().min(HEAD_BYTES_MAX)];
    let Ok(Status::Complete(bytes)) = parsed.parse_with_uninit_headers(allowed, &mut room) else {
        return None;
    };

    let method = Method::from_bytes(parsed.method?.as_bytes()).ok()?;
    let target = parsed.path?;
    let is_http_11 = parsed.version == Some(1);
    // The responses to these two methods are framed differently.
    if !is_http_11
        || method == Method::HEAD
        || method == Method::CONNECT
        || !target.starts_with('/')
    {
        return None;
    }

    let mut length = None;
    headers.try_reserve(parsed.headers.len()).ok()?;
    for field in &*parsed.headers {
        let name = header_name(field.name)?;
        match name {
            header::TRANSFER_ENCODING | header::EXPECT | header::UPGRADE | header::TE => {
                return None;
            }
            header::CONNECTION if !field.value.eq_ignore_ascii_case(b"keep-alive") => return None,
            header::CONTENT_LENGTH if length.is_some() => return None,
            header::CONTENT_LENGTH => length = Some(body_bytes(field.value)?),
            _ => {}
        }
        let value = HeaderValue::from_maybe_shared(received.slice_ref(field.value)).ok()?;
        headers.try_append(name, value).ok()?;
    }

    let (mut parts, ()) = Request::new(()).into_parts();
    parts.method = method;
    parts.uri = Uri::from_maybe_shared(received.slice_ref(target.as_bytes())).ok()?;
    parts.headers = headers;
    Some(Head { parts, bytes, body_bytes: length.unwrap_or_default() })
}

fn body_bytes(digits: &[u8]) -> Option<usize> {
    let length = usize::try_from(decimal(digits)?).ok()?;
    (length <= BODY_BYTES_MAX).then_some(length)
}

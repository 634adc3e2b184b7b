//! The stored form of an app's response, and which responses are stored.

use super::{REFUSAL, REPLAYED, meaning::decompressed, owner::Owner};
use crate::{
    errors::http_of,
    reply::{Reply, Whole},
};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use outrigger_calls::{
    body,
    grpc::{GRPC_STATUS, is_grpc},
};
use outrigger_keyspace::Record;
use outrigger_work::idempotency::Ending;

/// The largest body that is stored, in bytes.
const BODY_BYTES_MAX: usize = 1 << 20;
const UNPACKED_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct StoredResponse {
    #[prost(uint32, tag = "1")]
    status: u32,
    /// Names and values, alternately.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    headers: Vec<Bytes>,
    /// `None` if it was too large, or cut off.
    #[prost(bytes = "bytes", optional, tag = "3")]
    body: Option<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    trailers: Vec<Bytes>,
    /// The hash of the request's [`Owner`].
    #[prost(bytes = "bytes", optional, tag = "5")]
    owner: Option<Bytes>,
    /// Its [`Owner::session_hash`].
    #[prost(bytes = "bytes", optional, tag = "6")]
    session: Option<Bytes>,
}

/// Why a stored response is not given.
pub(super) enum Withheld {
    /// Other credentials have made the request.
    OtherOwner,
    /// It was stored without its owner.
    UnknownOwner { status: u32 },
    /// Only its status was stored.
    NoBody { status: u32 },
}

/// Whether a response with this status is the request's last word. The others ask the client to try again.
fn is_final(status: StatusCode, stores_server_errors: bool) -> bool {
    match status.as_u16() {
        401 | 403 | 408 | 425 | 429 | 431 | 503 => false,
        500.. => stores_server_errors,
        _ => true,
    }
}

/// The status of a response, given its headers or trailers: that of gRPC, if it has one.
fn status_in(headers: &HeaderMap, otherwise: StatusCode) -> StatusCode {
    headers
        .get(GRPC_STATUS)
        .map_or(otherwise, |code| http_of(tonic::Code::from_bytes(code.as_bytes())))
}

pub(super) fn is_server_error(reply: &Reply) -> bool {
    status_in(reply.headers(), reply.status()).is_server_error()
}

/// Reads as much of `reply` as can be stored. Returns what becomes of its key, and the response for its caller.
pub(super) async fn keep(
    reply: Reply,
    owner: &Owner,
    stores_server_errors: bool,
) -> (Ending, Reply) {
    let status = status_in(reply.headers(), reply.status());
    // The app may pass on the answer of another whose key is under way.
    let asks_again =
        [&header::RETRY_AFTER, &REFUSAL].iter().any(|name| reply.headers().contains_key(*name));
    if !is_final(status, stores_server_errors) || status == StatusCode::CONFLICT && asks_again {
        return (Ending::NotDone, reply);
    }

    let (head, mut rest) = reply.into_parts();
    let content_type =
        head.headers.get(header::CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    let mut content = BytesMut::new();
    let mut trailers = HeaderMap::new();
    let mut error = None;
    let mut is_whole = false;
    while !is_whole
        && error.is_none()
        && content.len() <= BODY_BYTES_MAX
        && !content_type.starts_with(b"text/event-stream")
    {
        match rest.frame().await.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => content.extend_from_slice(&data),
            Some(Ok(Err(last))) => {
                trailers = last.into_trailers().unwrap_or_default();
                is_whole = true;
            }
            Some(Err(cause)) => error = Some(cause),
            None => is_whole = true,
        }
    }

    let content = content.freeze();
    let stored = StoredResponse {
        status: head.status.as_u16().into(),
        headers: encode_headers(&head.headers),
        body: is_whole.then(|| content.clone()),
        trailers: encode_headers(&trailers),
        owner: Some(owner.hash.clone()),
        session: owner.session_hash.clone(),
    };

    let ending = if is_grpc(&head.headers) && error.is_some() {
        // The status of gRPC comes last, so it is unknown.
        Ending::Interrupted
    } else if is_final(status_in(&trailers, status), stores_server_errors) {
        Ending::Answered(stored.encode_record())
    } else {
        Ending::NotDone
    };

    let body = if is_whole {
        whole(content, trailers)
    } else {
        let first = stream::iter([Ok(Frame::data(content))].into_iter().chain(error.map(Err)));
        body::streamed(StreamBody::new(first.chain(BodyStream::new(rest))))
    };
    (ending, Reply::from_parts(head, body))
}

/// The response that was stored, if it is for `owner`.
pub(super) fn replay(
    stored: Bytes,
    owner: &Owner,
    accepted_encodings: Option<&HeaderValue>,
) -> Result<Reply, Withheld> {
    let stored = StoredResponse::decode_record(stored).unwrap_or_default();
    if !owner.owns(stored.owner.as_ref()) && !owner.continues(stored.session.as_ref()) {
        // If the owner is not known, this may be its own retry. It must not be told that its key is another request's.
        return Err(match stored.owner {
            Some(_) => Withheld::OtherOwner,
            None => Withheld::UnknownOwner { status: stored.status },
        });
    }

    let status = u16::try_from(stored.status).ok().and_then(|code| StatusCode::from_u16(code).ok());
    let (status, content) =
        status.zip(stored.body).ok_or(Withheld::NoBody { status: stored.status })?;
    let mut headers = decode_headers(&stored.headers);
    let content = unpacked(&mut headers, &content, accepted_encodings).unwrap_or(content);
    let counted = if stored.trailers.is_empty() { Whole::of(&content) } else { None };
    let mut reply = Reply::new(whole(content, decode_headers(&stored.trailers)));
    *reply.status_mut() = status;
    *reply.headers_mut() = headers;
    reply.headers_mut().insert(&REPLAYED, HeaderValue::from_static("true"));
    if let Some(whole) = counted {
        reply.extensions_mut().insert(whole);
    }
    Ok(reply)
}

/// `content` without a compression that the first attempt has accepted, and the retry does not.
fn unpacked(
    headers: &mut HeaderMap,
    content: &[u8],
    accepted: Option<&HeaderValue>,
) -> Option<Bytes> {
    let encoding = headers.get(header::CONTENT_ENCODING)?.as_bytes();
    let mut accepted =
        accepted.into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    if accepted.any(|coding| coding.trim_ascii().eq_ignore_ascii_case(encoding)) {
        return None;
    }
    let plain = decompressed(encoding, content, UNPACKED_BYTES_MAX)?;
    headers.remove(header::CONTENT_ENCODING);
    headers.insert(header::CONTENT_LENGTH, plain.len().into());
    Some(plain.into())
}

fn whole(content: Bytes, trailers: HeaderMap) -> outrigger_calls::Body {
    match (content.is_empty(), trailers.is_empty()) {
        (true, true) => body::empty(),
        (false, true) => body::full(content),
        (_, false) => body::with_trailers(content, trailers),
    }
}

fn encode_headers(headers: &HeaderMap) -> Vec<Bytes> {
    let kept = headers.iter().filter(|(name, _)| **name != header::DATE);
    kept.flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()])
        .map(Bytes::copy_from_slice)
        .collect()
}

fn decode_headers(encoded: &[Bytes]) -> HeaderMap {
    let header = |[name, value]: &[Bytes; 2]| {
        Some((HeaderName::from_bytes(name).ok()?, HeaderValue::from_bytes(value).ok()?))
    };
    encoded.as_chunks().0.iter().filter_map(header).collect()
}

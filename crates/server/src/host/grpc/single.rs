//! The one message of a unary call, in each direction.
//!
//! tonic treats it as a stream, with several boxes and two buffers of 8 KB. Nearly every request is one uncompressed message in one
//! frame, which is decoded here in place. All others are left to tonic, which thus also words every refusal.

use crate::{
    RareHeaders,
    body_memory::{BodyMemory, ResponseReservation},
};
use bytes::Bytes;
use futures_util::{StreamExt, future::ready, stream};
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Request, Response, Version, header};
use http_body::{Body as HttpBody, Frame};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use outrigger_calls::BoxError;
use outrigger_kernel::BoxFuture;
use prost::Message;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::{
    Status,
    body::Body,
    codec::CompressionEncoding,
    metadata::GRPC_CONTENT_TYPE,
    server::{Grpc, UnaryService},
};
use tonic_prost::ProstCodec;

/// What precedes a message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// The headers that the metadata of a response cannot set.
static RESERVED: [HeaderName; 5] = [
    header::TE,
    header::CONTENT_TYPE,
    Status::GRPC_MESSAGE,
    HeaderName::from_static("grpc-message-type"),
    Status::GRPC_STATUS,
];

/// tonic's codec, for requests of at most `bytes_max`.
pub(super) fn codec<A, Q>(bytes_max: usize) -> Grpc<ProstCodec<A, Q>>
where
    A: Message + 'static,
    Q: Message + Default + 'static,
{
    Grpc::new(ProstCodec::default())
        .max_decoding_message_size(bytes_max)
        .max_encoding_message_size(usize::MAX)
        .accept_compressed(CompressionEncoding::Gzip)
}

/// The message of a request, with its headers and trailers; or the response that refuses it.
pub(super) type Read<Q> = Result<(Q, HeaderMap), Box<Response<Body>>>;

/// Reads a request to its end.
pub(super) async fn read<Q, B>(headers: HeaderMap, mut body: B, bytes_max: usize) -> Read<Q>
where
    Q: Message + Default + 'static,
    B: HttpBody<Data = Bytes, Error = BoxError> + Unpin + Send + 'static,
{
    let mut first = None;
    let mut other = None;
    if headers.get_rare(&ENCODING).is_none_or(|encoding| encoding == "identity") {
        match next(&mut body).await {
            Next::Data(data) => first = Some(data),
            unusual => other = Some(unusual),
        }
    }
    if let Some(message) = first.as_deref().and_then(|data| decode(data, bytes_max)) {
        match next(&mut body).await {
            Next::End => return Ok((message, headers)),
            unusual => other = Some(unusual),
        }
    }
    read_any(headers, replayed(first, other, body), bytes_max).await
}

/// What a body has returned. The rare kinds are boxed, since the future of every call has room for this.
enum Next {
    Data(Bytes),
    End,
    Other(Box<Result<Frame<Bytes>, BoxError>>),
}

/// Skips empty frames, with which many clients end a request.
async fn next(body: &mut (impl HttpBody<Data = Bytes, Error = BoxError> + Unpin)) -> Next {
    loop {
        return match body.frame().await.map(|frame| frame.map(Frame::into_data)) {
            None => Next::End,
            Some(Ok(Ok(data))) if data.is_empty() => continue,
            Some(Ok(Ok(data))) => Next::Data(data),
            Some(Ok(Err(trailers))) => Next::Other(Box::new(Ok(trailers))),
            Some(Err(error)) => Next::Other(Box::new(Err(error))),
        };
    }
}

/// The message, if `data` is exactly one that is valid, uncompressed and within the limit.
fn decode<Q: Message + Default>(data: &[u8], bytes_max: usize) -> Option<Q> {
    let ([0, length @ ..], encoded) = data.split_first_chunk::<PREFIX_BYTES>()? else {
        return None;
    };
    let is_whole = u32::try_from(encoded.len()) == Ok(u32::from_be_bytes(*length));
    if is_whole && encoded.len() <= bytes_max { Q::decode(encoded).ok() } else { None }
}

/// `body` as it was before `first` and `other` were taken from it.
fn replayed<B>(first: Option<Bytes>, other: Option<Next>, body: B) -> outrigger_calls::Body
where
    B: HttpBody<Data = Bytes, Error = BoxError> + Send + 'static,
{
    let has_ended = matches!(other, Some(Next::End));
    let taken = first.map(Next::Data).into_iter().chain(other).filter_map(|next| match next {
        Next::Data(data) => Some(Ok(Frame::data(data))),
        Next::End => None,
        Next::Other(frame) => Some(*frame),
    });
    let rest = stream::iter((!has_ended).then(|| BodyStream::new(body))).flatten();
    StreamBody::new(stream::iter(taken).chain(rest)).boxed_unsync()
}

/// Reads any request, through tonic.
fn read_any<Q: Message + Default + 'static>(
    headers: HeaderMap,
    body: outrigger_calls::Body,
    bytes_max: usize,
) -> BoxFuture<'static, Read<Q>> {
    /// tonic gives its request only to a service. This one keeps it, and its response is dropped.
    struct Keep<'a, Q>(&'a mut Option<tonic::Request<Q>>);

    impl<Q> UnaryService<Q> for Keep<'_, Q> {
        type Response = ();
        type Future = futures_util::future::Ready<Result<tonic::Response<()>, Status>>;

        fn call(&mut self, request: tonic::Request<Q>) -> Self::Future {
            *self.0 = Some(request);
            ready(Err(Status::ok("")))
        }
    }

    let mut request = Request::new(body);
    *request.headers_mut() = headers;
    Box::pin(async move {
        let mut kept = None;
        let refusal = codec::<(), Q>(bytes_max).unary(Keep(&mut kept), request).await;
        let (metadata, _, message) = kept.ok_or_else(|| Box::new(refusal))?.into_parts();
        Ok((message, metadata.into_headers()))
    })
}

/// The response with the message of `answer`. A large one counts against `memory` until it is sent.
pub(super) fn respond<A: Message>(
    answer: tonic::Response<A>,
    memory: &Arc<BodyMemory>,
) -> Result<Response<Body>, Status> {
    let (metadata, message, extensions) = answer.into_parts();
    let length = message.encoded_len();
    let sending = ResponseReservation::new(memory, length)?;
    let mut data = with_prefix(length)?;
    message.encode_raw(&mut data);
    Ok(response(metadata.into_headers(), extensions, data.into(), sending))
}

/// A buffer with the prefix of a message of `length` bytes, and room for exactly that.
fn with_prefix(length: usize) -> Result<Vec<u8>, Status> {
    let announced = u32::try_from(length).map_err(|_| {
        let message =
            format!("Cannot return body with more than 4GB of data but got {length} bytes");
        Status::resource_exhausted(message)
    })?;
    let mut data = Vec::with_capacity(PREFIX_BYTES + length);
    data.push(0);
    data.extend_from_slice(&announced.to_be_bytes());
    Ok(data)
}

fn response(
    mut headers: HeaderMap,
    extensions: Extensions,
    data: Bytes,
    sending: Option<ResponseReservation>,
) -> Response<Body> {
    for name in &RESERVED {
        if headers.has_rare(name) {
            headers.remove(name);
        }
    }
    headers.insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);

    let data = match sending {
        Some(sending) => sending.part(data),
        None => data,
    };
    let mut response = Response::new(Body::new(Single { data: Some(data), has_ended: false }));
    *response.version_mut() = Version::HTTP_2;
    *response.headers_mut() = headers;
    *response.extensions_mut() = extensions;
    response
}

/// One message, and then the trailers of a success.
struct Single {
    data: Option<Bytes>,
    has_ended: bool,
}

impl HttpBody for Single {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(data) = self.data.take() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if std::mem::replace(&mut self.has_ended, true) {
            return Poll::Ready(None);
        }
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::{Read, codec, read, read_any, respond};
    use crate::BodyMemory;
    use bytes::Bytes;
    use futures_util::{future, stream};
    use http::{HeaderMap, Request, Response};
    use http_body::Frame;
    use http_body_util::{BodyExt, StreamBody};
    use outrigger_calls::{Body, BoxError, body};
    use std::sync::Arc;
    use tonic::{Status, server::UnaryService};

    const BYTES_MAX: usize = 6;
    const VALID: &[u8] = b"\0\0\0\0\x04\x0a\x02hi";
    const TRAILERS: &[u8] = b"trailers";
    const ERROR: &[u8] = b"error";
    const CANCELLED: &[u8] = b"cancelled";
    const PIECES: [&[u8]; 12] = [
        VALID,
        b"",
        b"\0\0\0\0\0",
        b"\0\0\0\0\x04\x0a",
        b"\x02hi",
        b"\0\0\0\0\x07\x0a\x05large",
        b"\0\0\0\0\x02\x0a\x02",
        b"\x01\0\0\0\x04\x0a\x02hi",
        b"\0\0\0\0\x04\x0a\x02hi\0",
        TRAILERS,
        ERROR,
        CANCELLED,
    ];

    fn headers(name: &'static str, value: Option<&str>) -> HeaderMap {
        value.into_iter().map(|value| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    fn body_of(pieces: [&'static [u8]; 3]) -> Body {
        let frames = pieces.map(|piece| match piece {
            TRAILERS => Ok(Frame::trailers(headers("late", Some("1")))),
            ERROR => Err(BoxError::from("broken")),
            CANCELLED => Err(Status::cancelled("gone").into()),
            data => Ok(Frame::data(Bytes::from_static(data))),
        });
        StreamBody::new(stream::iter(frames)).boxed_unsync()
    }

    fn comparable(read: Read<String>) -> Result<(String, HeaderMap), HeaderMap> {
        read.map_err(|refusal| refusal.headers().clone())
    }

    #[tokio::test]
    async fn every_request_is_read_as_tonic_reads_it() {
        let pairs = PIECES.into_iter().flat_map(|first| PIECES.map(|second| (first, second)));
        for pieces in pairs.flat_map(|(first, second)| PIECES.map(|third| [first, second, third])) {
            for encoding in [None, Some("identity"), Some("gzip"), Some("unknown")] {
                let headers = headers("grpc-encoding", encoding);
                let quick = read(headers.clone(), body_of(pieces), BYTES_MAX).await;
                let general = read_any(headers, body_of(pieces), BYTES_MAX).await;
                assert_eq!(comparable(quick), comparable(general), "{pieces:?}, {encoding:?}");
            }
        }
        let read = read(HeaderMap::new(), body::full(VALID), BYTES_MAX).await;
        assert_eq!(comparable(read).unwrap().0, "hi");
    }

    /// Answers with a text of this length, and with metadata of which some is reserved.
    struct Text(usize);

    impl UnaryService<String> for Text {
        type Response = String;
        type Future = future::Ready<Result<tonic::Response<String>, Status>>;

        fn call(&mut self, _: tonic::Request<String>) -> Self::Future {
            let mut answer = tonic::Response::new("a".repeat(self.0));
            for name in ["grpc-status", "own", "content-type", "te", "other", "grpc-message"] {
                answer.metadata_mut().insert(name, 7.into());
            }
            future::ok(answer)
        }
    }

    async fn sent(response: Response<tonic::body::Body>) -> (String, Option<HeaderMap>, Bytes) {
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap();
        (format!("{head:?}"), body.trailers().cloned(), body.to_bytes())
    }

    #[tokio::test]
    async fn a_response_is_written_as_tonic_writes_it() {
        let memory = Arc::new(BodyMemory::new(1));
        for length in [0, 1, 300, 100_000] {
            let answer = Text(length).call(tonic::Request::new(String::new())).await.unwrap();
            let quick = respond(answer, &memory).unwrap();
            let request = Request::new(body::full(VALID));
            let general = codec(BYTES_MAX).unary(Text(length), request).await;
            assert_eq!(sent(quick).await, sent(general).await);
        }
    }
}

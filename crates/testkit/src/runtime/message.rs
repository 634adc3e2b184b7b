//! A request or response whose body a proxy has read ahead, so that it can be looked at and sent twice.

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use outrigger_calls::{Body, body};
use outrigger_kernel::{Deadline, World, within};
use outrigger_server::names;
use std::time::Duration;
use tonic::Code;

/// A longer body is passed on as a stream.
const BYTES_MAX: usize = 16 << 20;
/// So is one that pauses for this long: with a known length, and without.
const PAUSE_MAX: Duration = Duration::from_secs(10);
const STREAM_PAUSE_MAX: Duration = Duration::from_millis(250);
/// The flag and the length before a gRPC message.
const GRPC_PREFIX_BYTES: usize = 5;

pub(super) struct ReadAhead {
    pub(super) content: Bytes,
    trailers: Option<HeaderMap>,
    /// `None` if the body has ended.
    rest: Option<Body>,
}

impl ReadAhead {
    pub(super) async fn of(world: &dyn World, mut body: Body) -> Self {
        let pause = if body.size_hint().exact().is_some() { PAUSE_MAX } else { STREAM_PAUSE_MAX };
        let until = Deadline::after(world, pause);
        let mut content = BytesMut::new();
        let mut trailers = None;
        let rest = loop {
            if content.len() > BYTES_MAX {
                break Some(body);
            }
            match within(world, until, body.frame()).await {
                Ok(None) => break None,
                Ok(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => content.extend_from_slice(&data),
                    Err(frame) => {
                        trailers = frame.into_trailers().ok();
                        break None;
                    }
                },
                Ok(Some(Err(error))) => {
                    break Some(StreamBody::new(stream::iter([Err(error)])).boxed_unsync());
                }
                Err(_) => break Some(body),
            }
        };
        Self { content: content.freeze(), trailers, rest }
    }

    /// The same body again, if it is whole.
    pub(super) fn copy(&self) -> Option<Body> {
        self.rest.is_none().then(|| self.whole())
    }

    pub(super) fn into_body(mut self) -> Body {
        let Some(rest) = self.rest.take() else { return self.whole() };
        let first = stream::iter([Ok(Frame::data(self.content))]);
        StreamBody::new(first.chain(BodyStream::new(rest))).boxed_unsync()
    }

    fn whole(&self) -> Body {
        match &self.trailers {
            Some(trailers) => body::with_trailers(self.content.clone(), trailers.clone()),
            None => body::full(self.content.clone()),
        }
    }

    /// The status of the response with this body.
    pub(super) fn status(&self, head: &http::response::Parts) -> u16 {
        let of_grpc = self.trailers.as_ref().unwrap_or(&head.headers).get("grpc-status");
        let status = match of_grpc.map(|value| Code::from_bytes(value.as_bytes())) {
            None | Some(Code::Ok) => head.status,
            Some(Code::InvalidArgument | Code::FailedPrecondition) => StatusCode::BAD_REQUEST,
            Some(Code::NotFound) => StatusCode::NOT_FOUND,
            Some(Code::Aborted | Code::AlreadyExists) => StatusCode::CONFLICT,
            Some(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        status.as_u16()
    }
}

/// The first gRPC message of a body; an empty one if it cannot be read.
pub(super) fn grpc_message<M: prost::Message + Default>(content: &[u8]) -> M {
    M::decode(content.get(GRPC_PREFIX_BYTES..).unwrap_or_default()).unwrap_or_default()
}

/// The value of a header; empty if there is none.
pub(super) fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    header(headers, CONTENT_TYPE.as_str()).starts_with("application/grpc")
}

pub(super) fn json_response(status: StatusCode, json: &impl serde::Serialize) -> Response<Body> {
    let mut response = Response::new(body::full(serde_json::to_vec(json).unwrap_or_default()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(names::JSON));
    response
}

/// An error in the form that the runtime's own errors have.
pub(super) fn error_response(status: StatusCode, code: &str, message: &str) -> Response<Body> {
    json_response(status, &serde_json::json!({ "errorCode": code, "message": message }))
}

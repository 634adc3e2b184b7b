//! The metadata of a failed call, for clients that look for it in the response's headers.
//!
//! An error is one block of headers, which gRPC libraries take for the trailers; they then report no headers at all.

use crate::names;
use futures_util::stream;
use http::{HeaderName, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use tonic::{Status, body::Body};

/// Sends an error that has the metadata of a binding, or the HTTP status of an app, as headers followed by trailers.
/// Both have the metadata.
pub(crate) fn with_metadata_first(answer: Response<Body>) -> Response<Body> {
    let is_metadata = |name: &HeaderName| {
        name.as_str().starts_with(names::METADATA_PREFIX) || name == names::HTTP_STATUS
    };
    let headers = answer.headers();
    if !headers.contains_key(Status::GRPC_STATUS) || !headers.keys().any(is_metadata) {
        return answer;
    }

    let (mut head, _) = answer.into_parts();
    let mut trailers = head.headers.clone();
    trailers.remove(http::header::CONTENT_TYPE);
    for name in [Status::GRPC_STATUS, Status::GRPC_MESSAGE, Status::GRPC_STATUS_DETAILS] {
        head.headers.remove(name);
    }
    let last = stream::iter([Ok::<_, Status>(Frame::trailers(trailers))]);
    Response::from_parts(head, Body::new(StreamBody::new(last)))
}

#[cfg(test)]
#[tokio::test]
async fn the_metadata_of_an_error_is_in_headers_and_trailers() {
    use http_body_util::BodyExt;
    let mut status = Status::internal("refused");
    let plain = with_metadata_first(status.clone().into_http());
    assert_eq!(plain.headers()["grpc-status"], "13");
    status.metadata_mut().insert("metadata.statuscode", "404".parse().unwrap());
    let (head, body) = with_metadata_first(status.into_http()).into_parts();
    assert_eq!(head.headers["metadata.statuscode"], "404");
    assert!(!head.headers.contains_key("grpc-status"));

    let trailers = body.collect().await.unwrap().trailers().cloned().unwrap();
    for (name, value) in
        [("grpc-status", "13"), ("grpc-message", "refused"), ("metadata.statuscode", "404")]
    {
        assert_eq!(trailers[name], value);
    }
}

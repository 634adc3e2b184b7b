//! gRPC proxying: any service and any message, never decoded.
//!
//! A gRPC call is an HTTP/2 exchange whose status comes last, in trailers. The proxy forwards frames, metadata (binary
//! `-bin` entries included) and trailers unchanged. It produces two things itself: the deadline, which travels as a
//! remaining duration in `grpc-timeout`, and a gRPC status when the app gives no response.

pub use crate::grpc_error::{code, refused};
pub use crate::grpc_wire::{
    Code, GRPC_MESSAGE, GRPC_STATUS, GRPC_TIMEOUT, format_timeout, is_grpc, is_native_grpc,
    parse_timeout, refusal,
};

use super::{Invocation, Invoker};
use crate::{
    Body, CallError, Target, grpc_wire::put_status, observed_body::observed, outcome::CallKind,
};
use http::{HeaderMap, Response};
use http_body::Frame;
use outrigger_kernel::{BoxFuture, Deadline};

impl Invoker {
    /// Proxies a gRPC call.
    ///
    /// A `grpc-timeout` bounds the whole call, streams included, and the app receives the time left. Without one, a
    /// stream may be idle indefinitely.
    ///
    /// # Errors
    /// [`CallError`] when there is no response; [`refused`] converts it into one.
    pub fn proxy<'a>(
        &'a self,
        mut call: Invocation<'a>,
    ) -> BoxFuture<'a, Result<Response<Body>, CallError>> {
        Box::pin(async move {
            if let Some(budget) = call.headers.get(GRPC_TIMEOUT).and_then(parse_timeout) {
                call.timeouts = call.timeouts.end_by(Deadline::after(self.world(), budget));
            }
            self.call(CallKind::Grpc, call).await
        })
    }
}

/// Refuses a target that does not speak HTTP/2.
pub(super) fn check_protocol(target: &Target) -> Result<(), CallError> {
    if let Target::App(instances) = target
        && instances.protocol().is_some_and(|protocol| !protocol.is_http2())
    {
        let reason = "gRPC needs HTTP/2, and it does not speak that";
        return Err(CallError::BadTarget { target: target.id().to_owned(), reason });
    }
    Ok(())
}

/// Ensures that a response ends with a status: a body error before the status becomes trailers.
pub(super) fn with_status(response: Response<Body>) -> Response<Body> {
    let has_status = response.headers().contains_key(GRPC_STATUS);
    response.map(|rest| {
        observed(rest, move |frame, _| {
            if let Some(Err(error)) = frame
                && !has_status
            {
                let mut trailers = HeaderMap::new();
                put_status(&mut trailers, crate::http_client::grpc_code(error), &error.to_string());
                *frame = Some(Ok(Frame::trailers(trailers)));
            }
        })
    })
}

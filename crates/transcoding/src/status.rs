//! A gRPC status other than OK: read from trailers, and shown as an HTTP status and JSON.

use crate::json::Writer;
use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::percent_decode;
use prost::Message;
use prost_reflect::{DescriptorPool, prost_types::Any};
use serde_json::{Value, json};

const UNKNOWN: u32 = 2;
const INVALID_ARGUMENT: u32 = 3;
pub(crate) const NOT_FOUND: u32 = 5;
const PERMISSION_DENIED: u32 = 7;
pub(crate) const RESOURCE_EXHAUSTED: u32 = 8;
pub(crate) const UNIMPLEMENTED: u32 = 12;
const INTERNAL: u32 = 13;
const UNAVAILABLE: u32 = 14;
const UNAUTHENTICATED: u32 = 16;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message} (gRPC code {code})")]
pub struct Status {
    /// The number of the gRPC code.
    pub code: u32,
    /// What went wrong, for people.
    pub message: String,
    /// Each is a JSON object.
    details: Vec<String>,
}

/// The part of `google.rpc.Status` that the other trailers do not have.
#[derive(Message)]
struct Details {
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

impl Status {
    /// A status without details, such as 14 for a server that cannot be reached.
    pub fn new(code: u32, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), details: Vec::new() }
    }

    /// The status of a response that has only an HTTP `status`, as from a load balancer. The mapping is that of gRPC's clients.
    #[must_use]
    pub fn of_http(status: StatusCode) -> Self {
        let code = match status.as_u16() {
            400 => INTERNAL,
            401 => UNAUTHENTICATED,
            403 => PERMISSION_DENIED,
            404 => UNIMPLEMENTED,
            429 | 502..=504 => UNAVAILABLE,
            _ => UNKNOWN,
        };
        Self::new(code, format!("the backend has responded with HTTP {status}"))
    }

    pub(crate) fn invalid(cause: impl ToString) -> Self {
        Self::new(INVALID_ARGUMENT, cause.to_string())
    }

    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(INTERNAL, message)
    }

    pub(crate) fn too_large(what: &str, max: usize) -> Self {
        Self::new(RESOURCE_EXHAUSTED, format!("{what} is larger than {max} bytes"))
    }

    pub(crate) fn check(trailers: &HeaderMap, pool: &DescriptorPool) -> Result<(), Self> {
        let text = |name| trailers.get(name).map(HeaderValue::as_bytes).unwrap_or_default();
        let code = match String::from_utf8_lossy(text("grpc-status")).parse() {
            Ok(0) => return Ok(()),
            Ok(code) => code,
            Err(_) => return Err(Self::internal("the response has no valid grpc-status")),
        };
        let message = percent_decode(text("grpc-message")).decode_utf8_lossy().into_owned();
        let packed = String::from_utf8_lossy(text("grpc-status-details-bin"));
        let packed =
            BASE64_STANDARD_NO_PAD.decode(packed.trim_end_matches('=')).unwrap_or_default();

        // Code and message matter more than a detail that cannot be read, of which only the type is shown.
        let show = |any: &Any| {
            let mut writer = Writer::new(0);
            match writer.any(any, pool) {
                Ok(()) => String::from_utf8_lossy(&writer.out).into_owned(),
                Err(_) => json!({"@type": any.type_url}).to_string(),
            }
        };
        let details = Details::decode(packed.as_slice()).unwrap_or_default().details;
        Err(Self { code, message, details: details.iter().map(show).collect() })
    }

    /// The HTTP status that stands for the code.
    pub fn http(&self) -> StatusCode {
        const BY_CODE: [u16; 17] =
            [200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401];
        let known =
            BY_CODE.get(self.code as usize).and_then(|code| StatusCode::from_u16(*code).ok());
        known.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// The body of an error response.
    pub fn json(&self) -> Vec<u8> {
        let code = self.code;
        let message = Value::from(self.message.as_str());
        let details = self.details.join(",");
        format!(r#"{{"code":{code},"message":{message},"details":[{details}]}}"#).into_bytes()
    }

    /// The last line of a stream that failed.
    pub fn line(&self) -> Vec<u8> {
        [br#"{"error":"#.as_slice(), &self.json(), b"}\n"].concat()
    }
}

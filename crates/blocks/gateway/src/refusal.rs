//! [`Refusal`]: a response of the gateway's own, as `application/problem+json` or a gRPC status. It names nothing internal.

use crate::api::codes;
use http::{HeaderName, HeaderValue, StatusCode, header};
use outrigger_calls::{CallError, grpc, header_value};
use outrigger_kernel::Kind;
use outrigger_server::{
    errors::Entry,
    http::{Reply, reply},
    trace::Trace,
};
use serde_json::json;

#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) entry: &'static Entry,
    pub(crate) status: StatusCode,
    pub(crate) detail: String,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
}

impl Refusal {
    pub(crate) fn new(entry: &'static Entry, detail: impl Into<String>) -> Self {
        Self {
            entry,
            status: StatusCode::from_u16(entry.http).unwrap_or_default(),
            detail: detail.into(),
            headers: Vec::new(),
        }
    }

    pub(crate) fn no_route() -> Self {
        Self::new(&codes::NO_ROUTE, "there is nothing at this path")
    }

    pub(crate) fn malformed(detail: impl ToString) -> Self {
        Self::new(&codes::REQUEST, detail.to_string())
    }

    pub(crate) fn header(mut self, name: HeaderName, value: impl ToString) -> Self {
        self.headers.extend(header_value(value.to_string()).map(|value| (name, value)));
        self
    }

    pub(crate) fn of_call(error: &CallError) -> Self {
        let (entry, detail) = match error.kind() {
            _ if matches!(error, CallError::NoTenant { .. }) => {
                (&codes::REQUEST, "the request names no tenant")
            }
            _ if matches!(error.root(), CallError::RequestBody(_)) => {
                (&codes::REQUEST, "the body has ended early")
            }
            _ if matches!(error.root(), CallError::BadPath(_)) => {
                (&codes::REQUEST, "the path could lead past the access list of the backend")
            }
            _ if error.is_over_limit() => (&codes::RATE, "too many requests have been sent"),
            Kind::Forbidden => (&codes::FORBIDDEN, "the request is not allowed"),
            Kind::Timeout => (&codes::TIMEOUT, "the backend has not answered in time"),
            Kind::Invalid => (&codes::BACKEND, "the backend cannot take such a request"),
            _ if error.nothing_sent() => (&codes::UNAVAILABLE, "the backend is not available"),
            _ => (&codes::BACKEND, "the backend has not answered"),
        };

        let headers =
            error.advice().into_iter().filter(|(name, _)| name == header::RETRY_AFTER).collect();
        Self { headers, ..Self::new(entry, detail) }
    }

    pub(crate) fn into_reply(self, trace: &Trace, is_grpc: bool) -> Reply {
        let Self { entry, status, detail, headers } = self;
        let mut reply = if is_grpc {
            let code = grpc::Code::from_number(entry.grpc as u8).unwrap_or(grpc::Code::Unknown);
            grpc::refusal(code, &format!("{}: {detail}", entry.code))
        } else {
            let trace_id = format!("{:032x}", trace.context.trace_id);
            let problem = json!({"title": status.canonical_reason(), "status": status.as_u16(), "detail": detail, "code": entry.code, "traceId": trace_id});
            let mut reply = reply(
                status,
                HeaderValue::from_static("application/problem+json"),
                bytes::Bytes::new(),
            );
            *reply.body_mut() = outrigger_calls::body::full(problem.to_string());
            reply
        };
        reply.headers_mut().extend(headers);
        reply
    }
}

//! Renders an API error as an HTTP response: `{"errorCode", "message", "details"}`.

use super::Fault;
use crate::{
    names,
    reply::{ErrorCode, Reply, reply},
};
use http::{HeaderValue, header};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

const TYPE_PREFIX: &str = "type.googleapis.com/google.rpc.";

/// The body of an error response.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Error")]
pub struct ErrorBody {
    /// Messages of `google.rpc`, for the errors that Dapr has standardised.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<Value>,
    /// The stable code.
    pub error_code: &'static str,
    /// What has happened, and the remedy.
    pub message: String,
}

impl Fault {
    /// The body of its response.
    #[must_use]
    pub fn body(&self) -> ErrorBody {
        ErrorBody {
            details: self.details_json(),
            error_code: self.code(),
            message: self.message().to_owned(),
        }
    }

    /// The same as a JSON value.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!(self.body())
    }

    /// Converts the fault to an HTTP response.
    pub fn into_reply(self) -> Reply {
        let body = self.to_json().to_string().into();
        let mut reply = reply(self.http(), HeaderValue::from_static(names::JSON), body);
        if let Some(pause) = self.0.retry_after {
            let seconds = pause.as_secs().max(1);
            reply.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        for (name, value) in &self.0.headers {
            reply.headers_mut().insert(name.clone(), value.clone());
        }
        reply.extensions_mut().insert(ErrorCode(self.code()));
        reply
    }

    fn details_json(&self) -> Vec<Value> {
        let fault = &self.0;
        if fault.entry.reason.is_empty() {
            return Vec::new();
        }

        let mut details = vec![json!({
            "@type": format!("{TYPE_PREFIX}ErrorInfo"),
            "reason": fault.entry.reason,
            "domain": names::ERROR_DOMAIN,
            "metadata": fault.info,
        })];
        if let Some(resource) = &fault.resource {
            details.push(json!({
                "@type": format!("{TYPE_PREFIX}ResourceInfo"),
                "resource_type": resource.kind,
                "resource_name": resource.name,
                "owner": "",
                "description": resource.description,
            }));
        }

        if !fault.violations.is_empty() {
            let violations: Vec<Value> = fault
                .violations
                .iter()
                .map(|(field, description)| json!({ "field": field, "description": description }))
                .collect();
            details.push(json!({
                "@type": format!("{TYPE_PREFIX}BadRequest"),
                "field_violations": violations,
            }));
        }
        details
    }
}

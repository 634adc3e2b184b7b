//! Stubs: responses that a test has given for an app or an external system.

use super::message::json_response;
use crate::fault::fits;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, header::CONTENT_TYPE};
use outrigger_calls::{Body, body, header_value};
use outrigger_resources::json::Json;
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Stub {
    pub(super) target: String,
    method: String,
    path: String,
    status: Option<u16>,
    headers: BTreeMap<String, String>,
    body: Option<Json>,
    text: Option<String>,
    /// For how many more requests it applies; for all if it is not given.
    times: Option<u64>,
}

impl Stub {
    /// The default has the status 200 and an empty JSON object.
    pub(super) fn response(&self) -> Result<Response<Body>, http::Error> {
        let status = self.status.map_or(Ok(StatusCode::OK), StatusCode::from_u16)?;
        let mut response =
            json_response(status, self.body.as_ref().unwrap_or(&Json::Object(BTreeMap::new())));
        if let Some(text) = &self.text {
            *response.body_mut() = body::full(text.clone());
            response
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        }

        for (name, value) in &self.headers {
            response.headers_mut().insert(HeaderName::try_from(name)?, header_value(value)?);
        }
        Ok(response)
    }
}

/// Like [`fits`], but a leading slash does not matter.
pub(super) fn fits_path(pattern: &str, path: &str) -> bool {
    fits(pattern, path) || fits(pattern, path.trim_start_matches('/'))
}

pub(super) fn fits_method(pattern: &str, method: &str) -> bool {
    fits(&pattern.to_ascii_uppercase(), method)
}

#[derive(Default)]
pub(super) struct Stubs(Mutex<Vec<Stub>>);

impl Stubs {
    pub(super) fn add(&self, stub: Stub) {
        self.0.lock().push(stub);
    }

    /// The stub for a request. Those with `times` are used up in the order in which they were added; of the others the last applies.
    pub(super) fn take(&self, target: &str, method: &Method, path: &str) -> Option<Stub> {
        let mut stubs = self.0.lock();
        let applies = |stub: &Stub| {
            stub.target == target
                && fits_method(&stub.method, method.as_str())
                && fits_path(&stub.path, path)
        };
        if let Some(counted) = stubs.iter_mut().find(|stub| stub.times > Some(0) && applies(stub)) {
            counted.times = counted.times.map(|times| times - 1);
            return Some(counted.clone());
        }
        stubs.iter().rfind(|stub| stub.times.is_none() && applies(stub)).cloned()
    }
}

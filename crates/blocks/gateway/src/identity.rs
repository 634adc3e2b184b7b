//! [`Identity`], and the headers that tell a backend of it.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderMap, HeaderValue};
use outrigger_calls::{header_value, marks};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::Value;

/// What is percent-encoded in a subject, besides all that is not ASCII.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b' ');

/// Who a client has proved to be.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) claims: Value,
    subject: HeaderValue,
    encoded: HeaderValue,
}

impl Identity {
    pub(crate) fn of(claims: Value) -> Self {
        let value = |text: String| header_value(text).unwrap_or(HeaderValue::from_static(""));
        let subject = claims["sub"].as_str().map_or_else(
            || claims.get("sub").map(Value::to_string).unwrap_or_default(),
            str::to_owned,
        );
        let subject = value(utf8_percent_encode(&subject, ESCAPED).to_string());
        Self { subject, encoded: value(URL_SAFE_NO_PAD.encode(claims.to_string())), claims }
    }

    pub(crate) fn subject(&self) -> Option<&str> {
        self.subject.to_str().ok().filter(|subject| !subject.is_empty())
    }

    pub(crate) fn write_to(&self, headers: &mut HeaderMap) {
        headers.insert(marks::SUBJECT, self.subject.clone());
        headers.insert(marks::CLAIMS, self.encoded.clone());
    }
}

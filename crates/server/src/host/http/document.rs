//! [`Document`]: an OpenAPI document that is being written, to which the types of a route add their parts.

use crate::{errors::ErrorBody, names};
use http::StatusCode;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// A document that is being written.
pub struct Document {
    pub(crate) requests: SchemaGenerator,
    pub(crate) responses: SchemaGenerator,
    pub(crate) paths: Map<String, Value>,
    /// The block whose routes are being added.
    pub(crate) block: &'static str,
}

impl Document {
    /// The parameter object of a query parameter.
    pub fn parameter<T: JsonSchema>(&mut self, name: &str, description: &str) -> Value {
        let schema = self.requests.subschema_for::<T>();
        json!({ "name": name, "in": "query", "description": description.trim(), "schema": schema })
    }
}

/// The responses of one operation.
pub struct Responses<'a> {
    pub(crate) generator: &'a mut SchemaGenerator,
    pub(crate) all: Map<String, Value>,
}

impl Responses<'_> {
    /// A response without a body.
    pub fn empty(&mut self, status: u16) {
        self.response(status);
    }

    /// A response with `T` as JSON. With an error status, the usual error body remains possible too.
    pub fn json<T: JsonSchema>(&mut self, status: u16) {
        let mut schema = self.generator.subschema_for::<T>().to_value();
        let error = (status >= 400).then(|| self.generator.subschema_for::<ErrorBody>().to_value());
        let earlier = &mut self.response(status)["content"][names::JSON]["schema"];
        if let Some(other) = Some(earlier.take()).filter(|earlier| !earlier.is_null()).or(error) {
            schema = json!({ "anyOf": [other, schema] });
        }
        *earlier = schema;
    }

    /// A response with other content.
    pub fn content(&mut self, status: u16, media_type: &str) {
        self.response(status)["content"][media_type] = json!({});
    }

    /// Any status and content: the response is that of another program.
    pub fn any(&mut self, description: &str) {
        for status in ["2XX", "3XX", "401", "4XX", "500", "5XX"] {
            self.all.insert(
                status.to_owned(),
                json!({ "description": description, "content": { "*/*": {} } }),
            );
        }
    }

    fn response(&mut self, status: u16) -> &mut Value {
        let reason = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        self.all
            .entry(status.to_string())
            .or_insert_with(|| json!({ "description": reason.unwrap_or_default() }))
    }
}

//! `middleware.http.cel`: lets requests through for which a condition holds.
//!
//! The condition sees one document, `request`: `method`, `path`, `query`, `headers` (names in lower case), `client`,
//! and `claims` if a `bearer` handler precedes it.

use super::{
    HandlerSettings, SetupError, bearer::Claims, decoded_path, refuse_ambiguous_path, refused,
};
use crate::{errors::Fault, request::Query};
use http::{HeaderMap, StatusCode, request::Parts};
use outrigger_conditions::{Condition, Subject};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

pub(super) struct RequestCondition {
    condition: Condition,
    may_read_path: bool,
}

impl RequestCondition {
    pub(super) fn new(settings: HandlerSettings<'_>) -> Result<Self, SetupError> {
        let rule = settings.required(&["rule"])?;
        let condition = Condition::compile(rule, "request")?;
        Ok(Self { condition, may_read_path: rule.contains("path") })
    }

    pub(super) fn pass(&self, client: &str, head: &Parts) -> Result<(), Fault> {
        if self.may_read_path {
            refuse_ambiguous_path(head)?;
        }
        // Servers differ in which value of a repeated parameter they take, so the rule sees all.
        let mut query = BTreeMap::<_, String>::new();
        for (name, value) in Query(head.uri.query().unwrap_or_default()).pairs() {
            query
                .entry(name)
                .and_modify(|joined| joined.extend([",", &value]))
                .or_insert_with(|| value.into_owned());
        }

        let request = json!({
            "method": head.method.as_str(),
            "path": decoded_path(head),
            "query": query,
            "headers": headers(&head.headers),
            "client": client,
            "claims": head.extensions.get::<Claims>().map(|claims| &claims.0),
        });
        if self.condition.holds(&Subject::new(&request)) {
            return Ok(());
        }
        let message = "a condition of the pipeline does not hold for the request";
        Err(refused(StatusCode::FORBIDDEN, tonic::Code::PermissionDenied, message))
    }
}

/// The headers by name; repeated headers are joined with commas.
fn headers(headers: &HeaderMap) -> Map<String, Value> {
    let line = |name| {
        let values = headers.get_all(name).iter().map(|value| value.as_bytes());
        String::from_utf8_lossy(&values.collect::<Vec<_>>().join(&b", "[..])).into_owned()
    };
    headers.keys().map(|name| (name.as_str().to_owned(), line(name).into())).collect()
}

//! Upcasting: a version may have a step that converts payloads of the version before it.
//!
//! A step is a CEL expression over `data`. Its value is applied to the payload as a JSON Merge Patch (RFC 7396).

use crate::SchemaError;
use outrigger_conditions::{Condition, Subject};
use serde_json::{Map, Value};

/// Most steps of one subject.
pub(crate) const STEPS_MAX: usize = 100;
/// Longest reason of a failure, in bytes: it may quote the payload.
const REASON_BYTES_MAX: usize = 300;

#[derive(Debug)]
pub(crate) struct Step(Condition);

impl Step {
    pub(crate) fn compile(expression: &str) -> Result<Self, SchemaError> {
        let compiled = Condition::compile(expression, "data");
        compiled.map(Self).map_err(|error| SchemaError::Invalid(format!("upcast: {error}")))
    }

    /// Applies the step. Input and output are text, so that the parser's nesting limit holds along a chain of steps.
    pub(crate) fn apply(&self, payload: &[u8]) -> Result<Vec<u8>, String> {
        let mut data = serde_json::from_slice(payload).map_err(|error| error.to_string())?;
        let patch = self.0.value(&Subject::new(&data));
        let patch =
            patch.map_err(|why| why[..why.floor_char_boundary(REASON_BYTES_MAX)].to_owned())?;
        merge(&mut data, patch);
        Ok(data.to_string().into_bytes())
    }
}

fn merge(target: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else { return *target = patch };
    let mut members = if let Value::Object(members) = target.take() { members } else { Map::new() };
    for (name, value) in patch {
        if value.is_null() {
            members.remove(&name);
        } else {
            merge(members.entry(name).or_insert(Value::Null), value);
        }
    }
    *target = members.into();
}

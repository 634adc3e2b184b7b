//! Upcasting: a version may have a step that converts payloads of the version before it.
//!
//! A step is a CEL expression over `data`. Its value is applied to the payload as a JSON Merge Patch (RFC 7396).

use crate::SchemaError;
use outrigger_conditions::{Condition, EvaluationError, Subject};
use outrigger_resources::json::Json;
use serde_json::Value;
use std::collections::BTreeMap;

/// Most steps of one subject.
pub(crate) const STEPS_MAX: usize = 100;
/// Longest reason of a failure, in bytes: it may quote the payload.
const REASON_BYTES_MAX: usize = 300;

/// Why a step cannot convert a payload.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    #[error(transparent)]
    NotJson(#[from] serde_json::Error),
    #[error("{}", shortened(.0))]
    Expression(#[from] EvaluationError),
}

fn shortened(error: &EvaluationError) -> String {
    let mut reason = error.to_string();
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason
}

#[derive(Debug)]
pub(crate) struct Step(Condition);

impl Step {
    pub(crate) fn compile(expression: &str) -> Result<Self, SchemaError> {
        let compiled = Condition::compile(expression, "data");
        compiled.map(Self).map_err(|error| SchemaError::Invalid(format!("upcast: {error}")))
    }

    /// Applies the step. Input and output are text, so that the parser's nesting limit holds along a chain of steps.
    pub(crate) fn apply(&self, payload: &[u8]) -> Result<Vec<u8>, StepError> {
        let mut data: Json = serde_json::from_slice(payload)?;
        let mut originals = Originals::new();
        let rounded = data.to_value(&mut |digits| {
            let number: Value = serde_json::from_str(digits.get()).unwrap_or_default();
            let original = Some(Json::Digits(digits.to_owned()));
            let known = originals.entry(number.to_string()).or_insert_with(|| original.clone());
            known.take_if(|known| Some(&*known) != original.as_ref());
            number
        });

        let patch = self.0.value(&Subject::new(&rounded))?;
        let mut patch = Json::from(patch);
        restore(&mut patch, &originals);
        merge(&mut data, patch);
        Ok(data.to_string().into_bytes())
    }
}

/// The numbers of a payload that CEL cannot hold, by their rounded form; `None` if several have that form.
type Originals = BTreeMap<String, Option<Json>>;

/// Gives the numbers that an expression has only moved their digits back.
fn restore(patch: &mut Json, originals: &Originals) {
    match patch {
        Json::Plain(number @ Value::Number(_)) => {
            if let Some(Some(original)) = originals.get(&number.to_string()) {
                *patch = original.clone();
            }
        }
        Json::Array(items) => items.iter_mut().for_each(|item| restore(item, originals)),
        Json::Object(members) => members.values_mut().for_each(|one| restore(one, originals)),
        Json::Plain(_) | Json::Digits(_) => {}
    }
}

fn merge(target: &mut Json, patch: Json) {
    let Json::Object(patch) = patch else { return *target = patch };
    let mut members = match std::mem::replace(target, Json::NULL) {
        Json::Object(members) => members,
        _ => BTreeMap::new(),
    };
    for (name, value) in patch {
        if value.is_null() {
            members.remove(&name);
        } else {
            merge(members.entry(name).or_insert(Json::NULL), value);
        }
    }
    *target = Json::Object(members);
}

#[cfg(test)]
mod tests {
    use super::Step;

    #[test]
    fn numbers_that_are_kept_or_moved_keep_their_digits() {
        let step = Step::compile("{'total': data.sum, 'sum': null}").unwrap();
        let payload = br#"{"id":1234567890123456789012345,"sum":1234567890123456789.01}"#;
        let expected = br#"{"id":1234567890123456789012345,"total":1234567890123456789.01}"#;
        assert_eq!(step.apply(payload).unwrap(), expected);
    }
}

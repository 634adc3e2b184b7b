//! A YAML value as the text of a setting.

use crate::{
    json::Json,
    yaml::{Node, Value},
};

/// A value as the text a component gets: scalars as written, lists and mappings as compact JSON.
pub(crate) fn text(node: &Node) -> String {
    match &node.value {
        Value::Scalar(scalar) => scalar.text.clone(),
        Value::List(_) | Value::Map(_) => exact(node).to_string(),
    }
}

/// `node` as JSON. A number that is written as in JSON keeps its digits.
fn exact(node: &Node) -> Json {
    match &node.value {
        Value::List(items) => Json::Array(items.iter().map(|item| exact(item)).collect()),
        Value::Map(entries) => Json::Object(
            entries.iter().map(|entry| (entry.key.clone(), exact(&entry.node))).collect(),
        ),
        Value::Scalar(scalar) => match node.to_json() {
            number if number.is_f64() => {
                serde_json::from_str(&scalar.text).unwrap_or_else(|_| number.into())
            }
            other => other.into(),
        },
    }
}

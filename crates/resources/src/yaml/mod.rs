//! A YAML document as a tree in which every value has its source position.
//!
//! Deserialising straight into structs would stop at the first mistake and forget where values came from. So documents
//! become a small tree first, and readers walk it, taking what they can and reporting the rest. The tree is made by
//! [`documents`] from the events of the YAML parser; JSON is read as the YAML it nearly is.
//!
//! The invariant: a tree is at most [`DEPTH_MAX`] deep and, with its aliases written out, at most [`VALUES_MAX`] values
//! large, so that walking one recursively is safe and cheap.

mod compose;
pub(crate) mod hidden;
mod repair;
mod scalar;
mod syntax_error;

pub(crate) use compose::documents;
pub(crate) use scalar::Scalar;

use std::sync::Arc;

/// The maximum nesting depth of a document.
pub(crate) const DEPTH_MAX: usize = 48;
/// The maximum number of values in a document, including those that aliases and merge keys repeat.
pub(crate) const VALUES_MAX: usize = 100_000;
/// The maximum number of documents in a file; further ones are not read.
pub(crate) const DOCUMENTS_MAX: usize = 10_000;

/// A position in a file, from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// Line.
    pub(crate) line: u32,
    /// Column in characters.
    pub(crate) column: u32,
}

/// A value with its position.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) value: Value,
    pub(crate) position: Position,
    /// The number of values in this subtree, with aliases expanded.
    size: usize,
    /// The height of this subtree, including this node.
    height: usize,
}

/// The content of a node. Lists and maps share their elements, because an alias repeats them.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Scalar(Scalar),
    List(Vec<Arc<Node>>),
    Map(Vec<Entry>),
}

/// A key with its value. Keys are unique within a map.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) key: String,
    pub(crate) key_position: Position,
    pub(crate) node: Arc<Node>,
}

impl Node {
    fn new(value: Value, position: Position) -> Self {
        let children: &mut dyn Iterator<Item = &Arc<Self>> = match &value {
            Value::Scalar(_) => &mut std::iter::empty(),
            Value::List(items) => &mut items.iter(),
            Value::Map(entries) => &mut entries.iter().map(|entry| &entry.node),
        };
        let (size, height) = children.fold((1_usize, 0), |(size, height), child| {
            (size.saturating_add(child.size), height.max(child.height))
        });
        Self { value, position, size, height: height + 1 }
    }

    /// Whether the value is a null or an empty plain scalar.
    pub(crate) fn is_null(&self) -> bool {
        matches!(&self.value, Value::Scalar(scalar) if scalar.is_null())
    }

    /// Whether it is null, blank, or a list or mapping without content.
    pub(crate) fn is_empty(&self) -> bool {
        self.text().map_or(self.size == 1, |text| text.trim().is_empty())
    }

    /// The text of a scalar, which is empty for null.
    pub(crate) fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Scalar(scalar) if scalar.is_null() => Some(""),
            Value::Scalar(scalar) => Some(&scalar.text),
            Value::List(_) | Value::Map(_) => None,
        }
    }

    /// The items of a list; none for any other value.
    pub(crate) fn items(&self) -> &[Arc<Self>] {
        if let Value::List(items) = &self.value { items } else { &[] }
    }

    /// The entries of a mapping; none for any other value.
    pub(crate) fn entries(&self) -> &[Entry] {
        if let Value::Map(entries) = &self.value { entries } else { &[] }
    }

    /// The value of a mapping's `key`, whatever its case.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let matching = self.entries().iter().find(|entry| entry.key.eq_ignore_ascii_case(key));
        matching.map(|entry| &*entry.node)
    }

    /// The first result of `test` for the entries at any depth.
    pub(crate) fn find_below<T>(&self, test: &dyn Fn(&Entry) -> Option<T>) -> Option<T> {
        let in_entry = |entry: &Entry| test(entry).or_else(|| entry.node.find_below(test));
        let result = self.entries().iter().find_map(in_entry);
        result.or_else(|| self.items().iter().find_map(|item| item.find_below(test)))
    }

    /// Whether an entry at any depth passes `test`.
    pub(crate) fn any_below(&self, test: &dyn Fn(&Entry) -> bool) -> bool {
        self.entries().iter().any(|entry| test(entry) || entry.node.any_below(test))
            || self.items().iter().any(|item| item.any_below(test))
    }

    /// Whether a mapping at any depth has `key`.
    pub(crate) fn has_key_below(&self, key: &str) -> bool {
        self.any_below(&|entry| entry.key.eq_ignore_ascii_case(key))
    }

    /// Whether both have the same texts in the same order.
    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        match (&self.value, &other.value) {
            (Value::Scalar(a), Value::Scalar(b)) => a.text == b.text && a.is_null() == b.is_null(),
            (Value::List(a), Value::List(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.has_same_content(b))
            }
            (Value::Map(a), Value::Map(b)) => {
                let is_same =
                    |(a, b): (&Entry, &Entry)| a.key == b.key && a.node.has_same_content(&b.node);
                a.len() == b.len() && a.iter().zip(b).all(is_same)
            }
            _ => false,
        }
    }

    /// The value's type, for messages.
    pub(crate) fn describe(&self) -> &'static str {
        match &self.value {
            Value::Scalar(scalar) => scalar.describe(),
            Value::List(_) => "a list",
            Value::Map(_) => "a mapping",
        }
    }

    /// The value as JSON, plain scalars typed as YAML types them.
    pub(crate) fn to_json(&self) -> serde_json::Value {
        match &self.value {
            Value::Scalar(scalar) => scalar.to_json(),
            Value::List(items) => items.iter().map(|item| item.to_json()).collect(),
            Value::Map(entries) => entries
                .iter()
                .map(|entry| (entry.key.clone(), entry.node.to_json()))
                .collect::<serde_json::Map<_, _>>()
                .into(),
        }
    }
}

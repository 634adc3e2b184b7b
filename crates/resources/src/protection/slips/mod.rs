//! For tests: makes everyday slips in the protective settings of a right document.
//!
//! The tests of this crate compare what the files mean. The end-to-end tests start a runtime on them, and send requests.

mod kinds;

use crate::protective::{RUN_FILE, Setting, declared};
use serde_json::{Value, json};

/// The name that a document must have where the path of a setting has `*`.
const ANY_NAME: &str = "shop";

/// A right document with one setting to try.
#[derive(Debug)]
pub struct Sample {
    /// The kind of the document or, for a metadata entry, the type of the component.
    pub(crate) owner: String,
    pub(crate) setting: &'static Setting,
    pub(crate) document: Value,
    /// The JSON pointer of the setting's value.
    pub(crate) pointer: String,
    /// Whether the setting is a metadata entry of a component.
    pub(crate) is_entry: bool,
}

/// A file with one mistake.
#[derive(Clone, Debug)]
pub struct Slip {
    /// What the mistake is.
    pub what: String,
    /// The text of the file.
    pub file: String,
}

impl Sample {
    /// One sample for each declared setting that `document` has. Of a list, only the first item counts.
    #[must_use]
    pub fn all_in(document: &Value) -> Vec<Self> {
        let sample = |owner: &str, setting, pointer, is_entry| Self {
            owner: owner.to_owned(),
            setting,
            document: document.clone(),
            pointer,
            is_entry,
        };

        let mut samples = Vec::new();
        let kind = document["kind"].as_str().unwrap_or(RUN_FILE);
        for setting in declared::fields_of(kind) {
            let pointer = pointer_of(setting);
            if document.pointer(&pointer).is_some() {
                samples.push(sample(kind, setting, pointer, false));
            }
        }

        let type_name = document["spec"]["type"].as_str().unwrap_or_default();
        let entries = document["spec"]["metadata"].as_array().into_iter().flatten();
        for (index, entry) in entries.enumerate() {
            let name = entry["name"].as_str().unwrap_or_default();
            if let Some(setting) = declared::entry(type_name, name) {
                let pointer = format!("/spec/metadata/{index}/value");
                samples.push(sample(type_name, setting, pointer, true));
            }
        }
        samples
    }

    /// The setting and what it belongs to, for messages.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{} {}", self.owner, self.setting.path)
    }

    /// The document without the setting, and the setting's value.
    pub(crate) fn without(&self) -> (Value, Value) {
        let mut document = self.document.clone();
        let value = slot(&mut document, &self.pointer).take();
        let holder = if self.is_entry { "/spec/metadata" } else { parent(&self.pointer) };
        match slot(&mut document, holder) {
            Value::Array(entries) => entries.retain(|entry| entry["name"] != self.setting.path),
            Value::Object(fields) => drop(fields.remove(self.setting.key())),
            _ => {}
        }
        (document, value)
    }
}

/// The JSON pointer of a field.
pub(crate) fn pointer_of(setting: &Setting) -> String {
    format!("/{}", setting.path.replace("[]", ".0").replace('*', ANY_NAME).replace('.', "/"))
}

fn parent(pointer: &str) -> &str {
    pointer.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// The value at `pointer`, which is made if it is not there.
pub(crate) fn slot<'v>(document: &'v mut Value, pointer: &str) -> &'v mut Value {
    pointer.split('/').skip(1).fold(document, |value, key| match key.parse::<usize>() {
        Ok(index) => {
            if value.is_null() {
                *value = json!([null]);
            }
            &mut value[index]
        }
        Err(_) => &mut value[key],
    })
}

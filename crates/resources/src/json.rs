//! A JSON tree whose numbers keep every digit, for values that belong to a user.
//!
//! [`serde_json::Value`] rounds what does not fit 64 bits. A value that is only passed on needs no tree at all, and stays
//! a [`RawValue`].

pub mod scan;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, de::Error};
use serde_json::{Value, value::RawValue};
use std::{borrow::Cow, collections::BTreeMap, fmt, ops::Index};

/// The deepest nesting, as for [`Value`].
const DEPTH_MAX: usize = 127;

/// A JSON value. It can be serialized and deserialized as JSON text only.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum Json {
    /// Null, a boolean, a string, or a number that [`Value`] prints as it was written.
    Plain(Value),
    /// Any other number, as it was written.
    Digits(Box<RawValue>),
    /// An array.
    Array(Vec<Self>),
    /// An object.
    Object(BTreeMap<String, Self>),
}

impl Json {
    /// JSON's `null`.
    pub const NULL: Self = Self::Plain(Value::Null);

    /// `bytes` as JSON if they are that, and otherwise as a string.
    #[must_use]
    pub fn or_text(bytes: &[u8]) -> Self {
        let text = |_| Self::Plain(String::from_utf8_lossy(bytes).into());
        serde_json::from_slice(bytes).unwrap_or_else(text)
    }

    /// Whether two stored values are equal, though a store may have reformatted JSON.
    #[must_use]
    pub fn is_same(one: &[u8], other: &[u8]) -> bool {
        let parse = |data| serde_json::from_slice::<Self>(data).ok();
        one == other || parse(one).is_some_and(|value| Some(value) == parse(other))
    }

    /// `value` as it is serialized; null if it cannot be.
    #[must_use]
    pub fn of(value: &impl Serialize) -> Self {
        let text = serde_json::to_vec(value);
        text.and_then(|text| serde_json::from_slice(&text)).unwrap_or(Self::NULL)
    }

    /// Sets the member `name`, if this is an object.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Self>) -> Self {
        if let Self::Object(members) = &mut self {
            members.insert(name.to_owned(), value.into());
        }
        self
    }

    /// Whether it is null.
    #[must_use]
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Plain(Value::Null))
    }

    /// The text of a string, and the JSON of any other value.
    #[must_use]
    pub fn into_text(self) -> String {
        match self {
            Self::Plain(Value::String(text)) => text,
            other => other.to_string(),
        }
    }

    /// The same tree with numbers of 64 bits, for conditions and other readers that pass nothing on.
    #[must_use]
    pub fn rounded(&self) -> Value {
        self.to_value(&mut |digits| serde_json::from_str(digits.get()).unwrap_or_default())
    }

    /// The same tree, with `convert` applied to each number that is kept as [`Json::Digits`].
    pub fn to_value(&self, convert: &mut impl FnMut(&RawValue) -> Value) -> Value {
        match self {
            Self::Plain(value) => value.clone(),
            Self::Digits(digits) => convert(digits),
            Self::Array(items) => items.iter().map(|item| item.to_value(convert)).collect(),
            Self::Object(members) => members
                .iter()
                .map(|(name, member)| (name.clone(), member.to_value(convert)))
                .collect(),
        }
    }

    fn read(raw: &RawValue, depth: usize) -> serde_json::Result<Self> {
        let text = raw.get();
        let inner = |raw| Self::read(raw, depth + 1);
        match text.as_bytes().first() {
            Some(b'[' | b'{') if depth == DEPTH_MAX => {
                Err(Error::custom("it is nested too deeply"))
            }
            Some(b'[') => {
                let items: Vec<&RawValue> = serde_json::from_str(text)?;
                items.into_iter().map(inner).collect::<Result<_, _>>().map(Self::Array)
            }
            Some(b'{') => {
                let members: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
                let members = members.into_iter().map(|(name, raw)| Ok((name, inner(raw)?)));
                members.collect::<Result<_, _>>().map(Self::Object)
            }
            Some(b'-' | b'0'..=b'9') => {
                if let Ok(number) = serde_json::from_str::<Value>(text) {
                    let printed = number.to_string();
                    if printed == text {
                        return Ok(Self::Plain(number));
                    }
                }
                Ok(Self::Digits(raw.to_owned()))
            }
            _ => serde_json::from_str(text).map(Self::Plain),
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::read(&Box::<RawValue>::deserialize(deserializer)?, 0).map_err(Error::custom)
    }
}

impl JsonSchema for Json {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Json".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        true.into()
    }
}

impl From<Value> for Json {
    fn from(value: Value) -> Self {
        match value {
            Value::Array(items) => Self::Array(items.into_iter().map(Self::from).collect()),
            Value::Object(members) => Self::Object(
                members.into_iter().map(|(name, member)| (name, member.into())).collect(),
            ),
            plain => Self::Plain(plain),
        }
    }
}

/// The member of an object; null if there is none.
impl Index<&str> for Json {
    type Output = Self;

    fn index(&self, name: &str) -> &Self {
        static NULL: Json = Json::NULL;
        let Self::Object(members) = self else { return &NULL };
        members.get(name).unwrap_or(&NULL)
    }
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Plain(one), Self::Plain(other)) => one == other,
            (Self::Digits(one), Self::Digits(other)) => one.get() == other.get(),
            (Self::Array(one), Self::Array(other)) => one == other,
            (Self::Object(one), Self::Object(other)) => one == other,
            _ => false,
        }
    }
}

/// Compact JSON.
impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

/// `json` without the byte order mark that some editors and shells put before it.
#[must_use]
pub fn without_bom(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)
}

#[cfg(test)]
mod tests {
    use super::Json;
    use serde_json::json;

    #[test]
    fn numbers_keep_their_digits() {
        let text = r#"{"a":[1234567890123456789,-1234567890123456789012345,1e999],"b":{"c":0.10000000000000000000001,"d":1.50,"e":null}}"#;
        let json: Json = serde_json::from_str(&text.replace(',', " ,\n ")).unwrap();
        assert_eq!(json.to_string(), text);
        assert_eq!(Json::of(&json), json);
        assert_eq!(json["b"].rounded(), json!({ "c": 0.1, "d": 1.5, "e": null }));
        assert_ne!(Json::or_text(b"0.10000000000000000000001"), Json::or_text(b"0.1"));
    }

    #[test]
    fn what_is_not_json_or_too_deep_is_text() {
        let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
        for text in ["", "007", "{", "1 2", &deep] {
            assert_eq!(Json::or_text(text.as_bytes()), json!(text).into());
        }
    }
}

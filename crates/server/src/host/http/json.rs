//! Parsing of JSON request bodies (with case-insensitive field names), and JSON responses.

use crate::{
    errors::{Fault, catalogue, malformed},
    names,
    reply::{Reply, reply},
};
use http::{HeaderValue, StatusCode};
use outrigger_resources::{
    json::{Json, without_bom},
    spellings::{nearest, text},
};
use schemars::{JsonSchema, Schema, json_schema};
use serde::{
    Deserializer, Serialize,
    de::{Deserialize, Error},
};
use serde_json::Value;
use std::{borrow::Cow, collections::BTreeMap, fmt::Display};

/// Declares a struct that is read from a JSON object as existing clients expect: field names are case-insensitive (one
/// SDK writes `entryID`, another `entryId`), null counts as absent, unknown fields are ignored. Types are strict: a
/// field of the wrong type is an error, and an array is not accepted as an object. With `besides` and a list of names,
/// only those are ignored and other unknown fields are errors. A field may have a second name after `|`. Doc comments are
/// the descriptions in the OpenAPI document.
#[macro_export]
macro_rules! any_case {
    ($(#[doc = $doc:literal])* $name:ident<$a:lifetime> $(besides [$($ignored:literal),*])? { $($(#[doc = $field_doc:literal])* $field:ident: $type:ty = $json:literal $(| $alias:literal)?,)* }) => {
        $(#[doc = $doc])*
        #[derive(Debug, Default)]
        pub struct $name<$a> {
            $($(#[doc = $field_doc])* pub $field: Option<$type>,)*
            /// Uses the lifetime in structs that borrow nothing.
            pub borrowed: std::marker::PhantomData<&$a ()>,
        }

        impl serde::Serialize for $name<'_> {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut map = serializer.serialize_map(None)?;
                $(if let Some(value) = &self.$field {
                    serde::ser::SerializeMap::serialize_entry(&mut map, $json, value)?;
                })*
                serde::ser::SerializeMap::end(map)
            }
        }

        impl<$a> schemars::JsonSchema for $name<$a> {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                let fields = vec![$(($json, concat!($($field_doc),*), generator.subschema_for::<$type>())),*];
                $crate::http::json::object_schema(concat!($($doc),*), fields)
            }
        }

        impl<'de: $a, $a> serde::Deserialize<'de> for $name<$a> {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Read;

                impl<'de> serde::de::Visitor<'de> for Read {
                    type Value = $name<'de>;

                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str("a JSON object")
                    }

                    fn visit_map<A: serde::de::MapAccess<'de>>(
                        self,
                        mut map: A,
                    ) -> Result<$name<'de>, A::Error> {
                        let mut read = $name::default();
                        while let Some($crate::http::json::FieldName(name)) = map.next_key()? {
                            $(if name.eq_ignore_ascii_case($json) $(|| name.eq_ignore_ascii_case($alias))? {
                                read.$field = map.next_value()?;
                                continue;
                            })*
                            let ignored: &[&[&str]] = &[$(&[$($ignored),*])?];
                            $crate::http::json::check_unknown_field(&name, &[$($json),*], ignored)
                                .map_err(serde::de::Error::custom)?;
                            map.next_value::<serde::de::IgnoredAny>()?;
                        }
                        Ok(read)
                    }
                }

                deserializer.deserialize_map(Read)
            }
        }
    };
}
pub use any_case;

/// The name of a field, for [`any_case!`]. A bare `Cow` would always be copied.
#[doc(hidden)]
#[derive(serde::Deserialize)]
#[serde(transparent)]
pub struct FieldName<'a>(#[serde(borrow)] pub Cow<'a, str>);

/// Any JSON value. A user's value, whose numbers must keep their digits, is a `RawValue` instead.
pub type Any = Value;

/// The schema of an object with these optional fields: name, description and schema. For [`any_case!`].
#[doc(hidden)]
#[must_use]
pub fn object_schema(description: &str, fields: Vec<(&str, &str, Schema)>) -> Schema {
    let described = |(name, description, mut schema): (&str, &str, Schema)| {
        schema.insert("description".to_owned(), description.trim().into());
        (name.to_owned(), schema)
    };
    let properties: BTreeMap<String, Schema> = fields.into_iter().map(described).collect();
    json_schema!({ "type": "object", "description": description.trim(), "properties": properties })
}

/// A field that a request does not have.
#[derive(Debug, thiserror::Error)]
#[error("unknown field {name:?}: {hint}")]
pub struct UnknownField {
    name: String,
    /// What may have been meant.
    hint: String,
}

/// Checks that a field which is not in `fields` may be ignored: it is in `ignored`, or there is no such list.
pub fn check_unknown_field(
    name: &str,
    fields: &[&str],
    ignored: &[&[&str]],
) -> Result<(), UnknownField> {
    let is_ignored = |list: &&[&str]| list.iter().any(|field| field.eq_ignore_ascii_case(name));
    if ignored.is_empty() || ignored.iter().any(is_ignored) {
        return Ok(());
    }
    let hint = match nearest(name, fields.iter().copied()) {
        Some(suggestion) => format!("did you mean {suggestion:?}?"),
        None if name.eq_ignore_ascii_case(names::TTL_IN_SECONDS) => {
            format!("{name:?} goes into \"metadata\"")
        }
        None => format!("there are {}", fields.join(", ")),
    };
    Err(UnknownField { name: name.to_owned(), hint })
}

/// Metadata: strings by name. Numbers and booleans are converted to strings.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct Metadata(pub BTreeMap<String, String>);

impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let members = BTreeMap::<String, Json>::deserialize(deserializer)?.into_iter();
        let text = |(name, value): (String, Json)| match value {
            Json::Plain(Value::Null) => None,
            Json::Plain(_) | Json::Digits(_) => Some(Ok((name, value.into_text()))),
            Json::Array(_) | Json::Object(_) => {
                Some(Err(Error::custom(format!("the metadata {name:?} is not a string"))))
            }
        };
        members.filter_map(text).collect::<Result<_, _>>().map(Self)
    }
}

/// Parses a body that is a JSON array.
pub fn parse_list<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<Vec<T>, Fault> {
    if without_bom(body).trim_ascii_start().first() == Some(&b'{') {
        return Err(malformed(
            "the request body is an object, not a list of them: send a list: [{\u{2026}}]",
        ));
    }
    parse(body)
}

/// Why `body` cannot be parsed: its encoding if that is not UTF-8, else `error`. The JSON parser's error would not name
/// the encoding.
pub fn why_unread(body: &[u8], error: &dyn Display) -> String {
    match text(body) {
        Ok(Cow::Borrowed(_)) => error.to_string(),
        Ok(Cow::Owned(_)) => "not UTF-8 but UTF-16: send it as UTF-8".to_owned(),
        Err(other) => other.to_string(),
    }
}

/// Parses a JSON body of any shape.
pub fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Fault> {
    serde_json::from_slice(without_bom(body)).map_err(|error| {
        malformed(&format!("could not read the request body: {}", why_unread(body, &error)))
    })
}

/// Parses a body that must be a JSON object; `what` names it in errors. Serde alone would also accept an array of the
/// fields in order.
pub fn parse_object<'a, T: Deserialize<'a>>(body: &'a [u8], what: &str) -> Result<T, Fault> {
    let body = without_bom(body);
    let read = match body.trim_ascii_start().first() {
        Some(b'{') => serde_json::from_slice(body),
        _ => Err(serde_json::Error::custom("it is not a JSON object")),
    };
    read.map_err(|error| {
        malformed(&format!("the body is not {what}: {}", why_unread(body, &error)))
    })
}

/// A JSON response with status 200.
pub fn json(value: &impl Serialize) -> Result<Reply, Fault> {
    json_as(StatusCode::OK, value)
}

/// A JSON response with this status.
pub fn json_as(status: StatusCode, value: &impl Serialize) -> Result<Reply, Fault> {
    let body = serde_json::to_vec(value).map_err(|error| {
        Fault::new(&catalogue::INTERNAL, format!("could not write the answer: {error}"))
    })?;
    Ok(reply(status, HeaderValue::from_static(names::JSON), body.into()))
}

//! Parsing of JSON request bodies (with case-insensitive field names), and JSON responses.

use super::{Exchange, Reply, reply};
use crate::{
    errors::{Fault, catalogue, malformed},
    names,
};
use http::{HeaderValue, StatusCode};
use outrigger_calls::Body;
use outrigger_events::envelope::without_bom;
use outrigger_resources::{
    json::Json,
    spellings::{nearest, text},
};
use serde::{
    Deserializer, Serialize,
    de::{Deserialize, DeserializeOwned, Error},
};
use serde_json::Value;
use std::{borrow::Cow, collections::BTreeMap, fmt::Display};

/// Declares a struct that is read from a JSON object as existing clients expect: field names are case-insensitive (one
/// SDK writes `entryID`, another `entryId`), null counts as absent, unknown fields are ignored. Types are strict: a
/// field of the wrong type is an error, and an array is not accepted as an object. With `besides` and a list of names,
/// only those are ignored and other unknown fields are errors. A field may have a second name after `|`.
macro_rules! any_case {
    ($(#[$doc:meta])* $name:ident<$a:lifetime> $(besides [$($ignored:literal),*])? { $($(#[$field_doc:meta])* $field:ident: $type:ty = $json:literal $(| $alias:literal)?,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Default)]
        struct $name<$a> {
            $($(#[$field_doc])* $field: Option<$type>,)*
            /// Uses the lifetime in structs that borrow nothing.
            borrowed: std::marker::PhantomData<&$a ()>,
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
                        while let Some(name) = map.next_key::<std::borrow::Cow<'_, str>>()? {
                            $(if name.eq_ignore_ascii_case($json) $(|| name.eq_ignore_ascii_case($alias))? {
                                read.$field = map.next_value()?;
                                continue;
                            })*
                            let ignored: &[&[&str]] = &[$(&[$($ignored),*])?];
                            $crate::server::http::json::check_unknown_field(&name, &[$($json),*], ignored)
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
pub(crate) use any_case;

/// Checks that a field which is not in `known` may be ignored: it is in `ignored`, or there is no such list. The error
/// suggests a known field.
pub(crate) fn check_unknown_field(
    name: &str,
    known: &[&str],
    ignored: &[&[&str]],
) -> Result<(), String> {
    let is_ignored = |list: &&[&str]| list.iter().any(|one| one.eq_ignore_ascii_case(name));
    if ignored.is_empty() || ignored.iter().any(is_ignored) {
        return Ok(());
    }
    let hint = match nearest(name, known.iter().copied()) {
        Some(suggestion) => format!("did you mean {suggestion:?}?"),
        None if name.eq_ignore_ascii_case(names::TTL_IN_SECONDS) => {
            format!("{name:?} goes into \"metadata\"")
        }
        None => format!("there are {}", known.join(", ")),
    };
    Err(format!("unknown field {name:?}: {hint}"))
}

/// Metadata: strings by name. Numbers and booleans are converted to strings.
#[derive(Debug, Default)]
pub(crate) struct Metadata(pub(crate) BTreeMap<String, String>);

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
pub(crate) fn parse_list<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<Vec<T>, Fault> {
    if without_bom(body).trim_ascii_start().first() == Some(&b'{') {
        return Err(malformed(
            "the request body is an object, not a list of them: send a list: [{\u{2026}}]",
        ));
    }
    parse(body)
}

/// Why `body` cannot be parsed: its encoding if that is not UTF-8, else `error`. The JSON parser's error would not name
/// the encoding.
pub(crate) fn why_unread(body: &[u8], error: &dyn Display) -> String {
    match text(body) {
        Ok(Cow::Borrowed(_)) => error.to_string(),
        Ok(Cow::Owned(_)) => "not UTF-8 but UTF-16: send it as UTF-8".to_owned(),
        Err(other) => other.to_string(),
    }
}

/// Parses a JSON body of any shape.
pub(crate) fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Fault> {
    serde_json::from_slice(without_bom(body)).map_err(|error| {
        malformed(&format!("could not read the request body: {}", why_unread(body, &error)))
    })
}

/// Reads a body that must be a JSON object; `what` names it in errors. Serde alone would also accept an array of the
/// fields in order.
pub(crate) async fn object<T: DeserializeOwned>(
    x: &Exchange<'_>,
    body: Body,
    what: &str,
) -> Result<T, Fault> {
    let body = x.read(body).await?;
    let body = without_bom(&body);
    let read = match body.trim_ascii_start().first() {
        Some(b'{') => serde_json::from_slice(body),
        _ => Err(serde_json::Error::custom("it is not a JSON object")),
    };
    read.map_err(|error| {
        malformed(&format!("the body is not {what}: {}", why_unread(body, &error)))
    })
}

/// A JSON response with status 200.
pub(crate) fn json(value: &impl Serialize) -> Result<Reply, Fault> {
    json_as(StatusCode::OK, value)
}

/// A JSON response with this status.
pub(crate) fn json_as(status: StatusCode, value: &impl Serialize) -> Result<Reply, Fault> {
    let body = serde_json::to_vec(value).map_err(|error| {
        Fault::new(&catalogue::INTERNAL, format!("could not write the answer: {error}"))
    })?;
    Ok(reply(status, HeaderValue::from_static(names::JSON), body.into()))
}

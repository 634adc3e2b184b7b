//! Parsing of JSON request bodies (with case-insensitive field names), and JSON responses.

use super::{Exchange, Reply, reply};
use crate::{
    errors::{Fault, catalogue, malformed},
    names,
};
use http::{HeaderValue, StatusCode};
use outrigger_calls::Body;
use outrigger_events::envelope::without_mark;
use outrigger_resources::spellings::{nearest, text};
use serde::{
    Deserializer, Serialize,
    de::{Deserialize, DeserializeOwned, Error},
};
use serde_json::Value;
use std::{borrow::Cow, collections::BTreeMap, fmt::Display};

/// Declares a struct that is read from a JSON object as the clients out there expect it: field names count whatever their case
/// (one SDK writes `entryID`, another `entryId`), null is as good as absent, unknown fields are passed over. Types are strict:
/// a field of the wrong type is an error, and an array is no object. With `besides` and a list of names, only those are passed over
/// and other unknown fields are errors.
macro_rules! any_case {
    ($(#[$doc:meta])* $name:ident<$a:lifetime> $(besides [$($passed:literal),*])? { $($(#[$field_doc:meta])* $field:ident: $type:ty = $json:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Default)]
        struct $name<$a> {
            $($(#[$field_doc])* $field: Option<$type>,)*
            /// Some have nothing borrowed in them.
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
                            $(if name.eq_ignore_ascii_case($json) {
                                read.$field = map.next_value()?;
                                continue;
                            })*
                            let passed: &[&[&str]] = &[$(&[$($passed),*])?];
                            $crate::server::http::json::pass(&name, &[$($json),*], passed)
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

/// Whether a field may be passed over that is none of `known`: one of those that are `passed`, or any where there is no such list.
pub(crate) fn pass(name: &str, known: &[&str], passed: &[&[&str]]) -> Result<(), String> {
    let is_passed = |list: &&[&str]| list.iter().any(|one| one.eq_ignore_ascii_case(name));
    if passed.is_empty() || passed.iter().any(is_passed) {
        return Ok(());
    }
    let hint = match nearest(name, known.iter().copied()) {
        Some(meant) => format!("did you mean {meant:?}?"),
        None if name.eq_ignore_ascii_case(names::TTL_IN_SECONDS) => {
            format!("{name:?} goes into \"metadata\"")
        }
        None => format!("there are {}", known.join(", ")),
    };
    Err(format!("unknown field {name:?}: {hint}"))
}

/// Metadata: texts by name. Numbers and switches count as the text that they are.
#[derive(Debug, Default)]
pub(crate) struct Metadata(pub(crate) BTreeMap<String, String>);

impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let members = BTreeMap::<String, Value>::deserialize(deserializer)?.into_iter();
        let text = |(name, value): (String, Value)| match value {
            Value::String(text) => Some(Ok((name, text))),
            Value::Number(number) => Some(Ok((name, number.to_string()))),
            Value::Bool(switch) => Some(Ok((name, switch.to_string()))),
            Value::Null => None,
            Value::Array(_) | Value::Object(_) => {
                Some(Err(Error::custom(format!("the metadata {name:?} is no text"))))
            }
        };
        members.filter_map(text).collect::<Result<_, _>>().map(Self)
    }
}

/// Reads a body that is a list.
pub(crate) fn parse_list<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<Vec<T>, Fault> {
    if without_mark(body).trim_ascii_start().first() == Some(&b'{') {
        return Err(malformed(
            "the request body is an object, not a list of them: send a list: [{\u{2026}}]",
        ));
    }
    parse(body)
}

/// Why `body` cannot be read: its encoding, where that is not UTF-8, else `error`. A JSON reader stumbles over the encoding
/// without a name for it.
pub(crate) fn why_unread(body: &[u8], error: &dyn Display) -> String {
    match text(body) {
        Ok(Cow::Borrowed(_)) => error.to_string(),
        Ok(Cow::Owned(_)) => "not UTF-8 but UTF-16: send it as UTF-8".to_owned(),
        Err(other) => other.to_string(),
    }
}

/// Reads a body whatever JSON it is.
pub(crate) fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Fault> {
    serde_json::from_slice(without_mark(body)).map_err(|error| {
        malformed(&format!("could not read the request body: {}", why_unread(body, &error)))
    })
}

/// Reads a body that is one JSON object, which is to be `what`. Serde would take a list for it, too, as the fields in their
/// order.
pub(crate) async fn object<T: DeserializeOwned>(
    x: &Exchange<'_>,
    body: Body,
    what: &str,
) -> Result<T, Fault> {
    let body = x.read(body).await?;
    let body = without_mark(&body);
    let read = match body.trim_ascii_start().first() {
        Some(b'{') => serde_json::from_slice(body),
        _ => Err(serde_json::Error::custom("it is no JSON object")),
    };
    read.map_err(|error| {
        malformed(&format!("the body is not {what}: {}", why_unread(body, &error)))
    })
}

/// An answer in JSON.
pub(crate) fn json(answer: &impl Serialize) -> Result<Reply, Fault> {
    json_as(StatusCode::OK, answer)
}

/// The same with another status.
pub(crate) fn json_as(status: StatusCode, answer: &impl Serialize) -> Result<Reply, Fault> {
    let body = serde_json::to_vec(answer).map_err(|error| {
        Fault::new(&catalogue::INTERNAL, format!("could not write the answer: {error}"))
    })?;
    Ok(reply(status, HeaderValue::from_static(names::JSON), body.into()))
}

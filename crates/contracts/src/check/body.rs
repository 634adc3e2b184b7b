//! Decides from a request's headers what its body must be, and checks it.

use super::{Violation, values::Values};
use crate::{document::Message, media, schemas::Id};
use http::{HeaderMap, StatusCode, header};
use serde::{
    Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};
use serde_json::{Map, Value};
use std::{fmt, marker::PhantomData};

/// How deep JSON may nest. With the deepest schemas at each level, the check still fits the 2 MiB of a thread's stack.
const NESTING_MAX: usize = 64;

/// What is left to check of a request once its head has passed.
pub struct BodyRule<'a> {
    values: &'a Values,
    is_required: bool,
    expected: Expected,
}

#[derive(Debug)]
enum Expected {
    Anything,
    Json(Option<Id>),
    /// A body would be refused, but the headers do not say whether there is one.
    Nothing(Violation),
}

impl<'a> BodyRule<'a> {
    pub(super) fn new(
        request: &Message,
        headers: &HeaderMap,
        values: &'a Values,
    ) -> Result<Self, Violation> {
        let text = |name| {
            let lines =
                headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
            lines.collect::<Vec<_>>().join(",").to_lowercase()
        };
        let refused = |place, message: &str| {
            Expected::Nothing(Violation::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, place, message))
        };
        let given = text(header::CONTENT_TYPE);
        let is_single = headers.get_all(header::CONTENT_TYPE).iter().count() < 2;
        let described = if is_single { media::best(&request.content, &given) } else { None };
        let expected = match described {
            _ if request.content.is_empty() => Expected::Anything,
            None => {
                let all: Vec<_> = request.content.iter().map(|(media, _)| media.as_str()).collect();
                refused("header.content-type", &format!("it must be {}", all.join(" or ")))
            }
            Some(_) if !media::is_json(&given) => Expected::Anything,
            Some((_, Some(id))) if values.schemas.all[*id]["format"] == "binary" => {
                Expected::Anything
            }
            Some(_) if !matches!(text(header::CONTENT_ENCODING).as_str(), "" | "identity") => {
                refused("header.content-encoding", "a compressed body cannot be checked")
            }
            Some((_, schema)) => Expected::Json(*schema),
        };

        let rule = Self { values, is_required: request.requires_body, expected };
        match (text(header::CONTENT_LENGTH).parse::<u64>(), &rule.expected) {
            (Ok(0), _) => rule.check(b"").map(|()| Self { expected: Expected::Anything, ..rule }),
            (Ok(_), Expected::Nothing(violation)) => Err(violation.clone()),
            _ => Ok(rule),
        }
    }

    /// Whether the body has to be read and given to [`check`](Self::check): it is JSON, or only an empty one can pass.
    #[must_use]
    pub fn needs_body(&self) -> bool {
        !matches!(self.expected, Expected::Anything)
    }

    /// Checks the whole body, whose size the caller bounds. An empty one counts as missing, whatever its media type.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(&self, body: &[u8]) -> Result<(), Violation> {
        match &self.expected {
            _ if body.is_empty() && self.is_required => {
                Err(Violation::bad("body", "it is required"))
            }
            _ if body.is_empty() => Ok(()),
            Expected::Anything => Ok(()),
            Expected::Nothing(violation) => Err(violation.clone()),
            Expected::Json(schema) => {
                let value =
                    parse(body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body), "body")?;
                schema.map_or(Ok(()), |id| self.values.check(id, value, "body"))
            }
        }
    }
}

impl fmt::Debug for BodyRule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.expected.fmt(f)
    }
}

pub(super) fn parse(json: &[u8], place: &str) -> Result<Value, Violation> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let parsed = Unique(0).deserialize(&mut reader).and_then(|value| reader.end().map(|()| value));
    parsed
        .map_err(|error| Violation::bad(place, format_args!("it cannot be read as JSON: {error}")))
}

/// JSON in which no object has a member twice. Otherwise the app might take the one that was not checked.
/// It holds the depth.
#[derive(Clone, Copy)]
struct Unique(usize);

impl<'de> DeserializeSeed<'de> for Unique {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        if self.0 > NESTING_MAX {
            return Err(Error::custom(format_args!("it has over {NESTING_MAX} levels")));
        }
        deserializer.deserialize_any(Self(self.0 + 1))
    }
}

macro_rules! scalars {
    ($($method:ident: $type:ty),*) => {
        $(fn $method<E>(self, value: $type) -> Result<Value, E> { Ok(value.into()) })*
    };
}

impl<'de> Visitor<'de> for Unique {
    type Value = Value;

    scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        std::iter::from_fn(|| items.next_element_seed(self).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let mut all = Map::new();
        while let Some((name, value)) = members.next_entry_seed(PhantomData, self)? {
            if all.insert(name, value).is_some() {
                return Err(Error::custom("a member is there twice"));
            }
        }
        Ok(all.into())
    }
}

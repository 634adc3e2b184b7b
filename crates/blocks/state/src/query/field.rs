//! One field of a stored value, for an index. Each write needs it, so the rest of the value is only skipped.

use super::{Comparable, Path, document};
use outrigger_resources::json::{Json, without_bom};
use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;
use std::{borrow::Cow, fmt};

/// The `field` of the value `data`, as a query sees it. But a list or an object may be returned empty.
pub(crate) fn indexed_value(data: &[u8], field: &str) -> Comparable {
    let data = without_bom(data);
    // What is not plain JSON on the way to the field is left to the reader of queries, which mends it or makes it null.
    follow(data, field).unwrap_or_else(|| Path::split(field).value(&document::read(data)))
}

fn follow(data: &[u8], field: &str) -> Option<Comparable> {
    let mut text = str::from_utf8(data).ok()?;
    for step in field.split('.') {
        let mut reader = serde_json::Deserializer::from_str(text);
        let part = reader.deserialize_any(Step(step)).ok()?;
        reader.end().ok()?;
        let Some(part) = part else { return Some(Comparable::Null) };
        text = part.get();
    }

    Some(match text.as_bytes().first()? {
        b'[' => Comparable::List(Vec::new()),
        b'{' => Comparable::Object(Vec::new()),
        b'"' => Comparable::Text(serde_json::from_str(text).ok()?),
        _ => Comparable::of(&serde_json::from_str::<Json>(text).ok()?),
    })
}

/// Finds the member with this name, or the item with this number.
struct Step<'a>(&'a str);

/// The name of a member, which is copied only if it has escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Visitor<'de> for Step<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or a list")
    }

    /// Of two members with one name, the last counts.
    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some((Name(name), value)) = members.next_entry::<Name<'de>, &'de RawValue>()? {
            if name == self.0 {
                found = Some(value);
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let wanted = self.0.parse::<usize>().ok();
        let mut found = None;
        let mut number = 0;
        while let Some(item) = items.next_element::<&'de RawValue>()? {
            if wanted == Some(number) {
                found = Some(item);
            }
            number += 1;
        }
        Ok(found)
    }
}

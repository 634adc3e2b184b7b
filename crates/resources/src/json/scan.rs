//! Finds the parts of JSON in its usual forms, for the paths that every event and every write takes.
//!
//! Nearly all strings have no escapes, and only have to be found. Where a function here returns `None`, the caller asks `serde_json`,
//! which also has the error messages. The functions are inlined, since this crate is optimised for size.

mod usual;

use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Deserializer, value::RawValue};

/// A word whose bytes are all 1.
const ONES: u64 = u64::MAX / 0xff;

/// How many bytes at the start of `text` stand for themselves in a JSON string.
#[inline]
#[must_use]
pub fn plain_length(text: &[u8]) -> usize {
    let mut rest = text;
    // Eight bytes at a time. A subtraction sets the top bit of the first byte that is too small for it, and of none before that.
    while let Some((word, later)) = rest.split_first_chunk() {
        let word = u64::from_le_bytes(*word);
        let controls = word.wrapping_sub(ONES * u64::from(b' '));
        let quotes = (word ^ (ONES * u64::from(b'"'))).wrapping_sub(ONES);
        let backslashes = (word ^ (ONES * u64::from(b'\\'))).wrapping_sub(ONES);
        let special = (controls | quotes | backslashes) & !word & (ONES << 7);
        if special != 0 {
            return text.len() - rest.len() + special.trailing_zeros() as usize / 8;
        }
        rest = later;
    }
    let is_special = |byte: &u8| matches!(byte, ..b' ' | b'"' | b'\\');
    text.len() - rest.len() + rest.iter().position(is_special).unwrap_or(rest.len())
}

/// Where the string without escapes ends that begins at `start`, if one does.
#[inline]
#[must_use]
pub fn end_of_plain_string(json: &[u8], start: usize) -> Option<usize> {
    let content = json.get(start..)?.strip_prefix(b"\"")?;
    let length = plain_length(content);
    (content.get(length) == Some(&b'"')).then_some(start + length + 2)
}

/// Where the value ends that begins exactly at `start`, if it is one that [`RawValue`] accepts. This reads it once, and `RawValue` twice.
#[inline]
#[must_use]
pub fn end_of_value(json: &str, start: usize) -> Option<usize> {
    usual::end_of_value(json.as_bytes(), start).or_else(|| end_of_any_value(json, start))
}

#[inline]
fn end_of_any_value(json: &str, start: usize) -> Option<usize> {
    let rest = json.get(start..).filter(|rest| !rest.bytes().next().is_some_and(is_space))?;
    let mut values = Deserializer::from_str(rest).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    let value = &rest[..values.byte_offset()];
    if may_have_reserved_name(value.as_bytes()) {
        <&RawValue>::deserialize(&mut Deserializer::from_str(value)).ok()?;
    }
    Some(start + value.len())
}

/// Whether an object in `json` may begin with the name that [`RawValue`] refuses, because `serde_json` would read it as something else.
#[inline]
fn may_have_reserved_name(json: &[u8]) -> bool {
    let is_suspect = |rest: &[u8]| rest.starts_with(b"$serde_json") || rest.starts_with(b"\\u00");
    memchr::memchr2_iter(b'$', b'\\', json).any(|at| is_suspect(&json[at..]))
}

#[inline]
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

/// Reads JSON from left to right, and passes over the space between its parts.
#[derive(Clone, Debug)]
pub struct Scanner<'a> {
    json: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    /// `None` unless `json` is UTF-8.
    #[inline]
    #[must_use]
    pub fn new(json: &'a [u8]) -> Option<Self> {
        Some(Self { json: simdutf8::basic::from_utf8(json).ok()?, at: 0 })
    }

    /// Takes `wanted`, which is a bracket, a comma or a colon.
    #[inline]
    pub fn expect(&mut self, wanted: u8) -> Option<()> {
        (self.peek()? == wanted).then(|| self.at += 1)
    }

    /// Takes a string without escapes, and returns its content.
    #[inline]
    pub fn plain_string(&mut self) -> Option<&'a str> {
        self.peek()?;
        let quoted = self.take_to(end_of_plain_string(self.json.as_bytes(), self.at)?);
        Some(&quoted[1..quoted.len() - 1])
    }

    /// Takes any value, and returns its JSON.
    #[inline]
    pub fn value(&mut self) -> Option<&'a str> {
        self.peek()?;
        Some(self.take_to(end_of_value(self.json, self.at)?))
    }

    /// Whether nothing but space is left.
    #[inline]
    pub fn is_at_end(&mut self) -> bool {
        self.peek().is_none()
    }

    /// Moves to the next byte that is no space, and returns it.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        loop {
            let next = *self.json.as_bytes().get(self.at)?;
            if !is_space(next) {
                return Some(next);
            }
            self.at += 1;
        }
    }

    #[inline]
    fn take_to(&mut self, end: usize) -> &'a str {
        &self.json[std::mem::replace(&mut self.at, end)..end]
    }
}

/// The JSON of the one value in `json`, without the space around it.
#[inline]
#[must_use]
pub fn only_value(json: &[u8]) -> Option<&str> {
    let mut scanner = Scanner::new(json)?;
    let value = scanner.value()?;
    scanner.is_at_end().then_some(value)
}

#[cfg(test)]
mod tests {
    use super::only_value;
    use proptest::{collection::vec, prelude::*, sample::select};
    use serde_json::value::RawValue;

    fn by_serde(json: &[u8]) -> Option<&str> {
        serde_json::from_slice::<&RawValue>(json).ok().map(RawValue::get)
    }

    #[test]
    fn the_reserved_name_is_treated_as_by_serde_in_every_spelling() {
        let refused = br#"[1,{"$serde_json::private::RawValue":"1"}]"#;
        assert_eq!(only_value(refused), None);
        for json in [
            r#"{"\u0024serde_json::private::RawValue":"1"}"#,
            r#"{"$serde_json::private::RawValu\u0065":"1"}"#,
            r#"{"a":"$serde_json::private::RawValue"}"#,
            r#"{"$ref":"\u00e9"}"#,
        ] {
            assert_eq!(only_value(json.as_bytes()), by_serde(json.as_bytes()), "{json}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]

        #[test]
        fn a_value_is_found_where_serde_finds_it(parts in vec(select(PARTS), 0..5)) {
            let json = parts.concat();
            prop_assert_eq!(only_value(&json), by_serde(&json), "{:?}", String::from_utf8_lossy(&json));
        }
    }

    const PARTS: &[&[u8]] = &[
        b" ",
        b"\n",
        b"\x0c",
        b"\"",
        b"\\",
        b"\xff",
        b"[",
        b"]",
        b"{\"a\":",
        b"}",
        b",",
        b"1",
        b"-0.5e3",
        b"null",
        b"\"more than eight bytes \xc3\xa9\"",
        b"\"a\\n\\u00e9\"",
        b"{\"b\": [true]}",
    ];
}

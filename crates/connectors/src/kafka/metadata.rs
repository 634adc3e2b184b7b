//! Reads the metadata of a message: entries in any case, and the key of its record.

use std::{collections::BTreeMap, fmt::Write};

/// Metadata names of the record key, by precedence.
const KEYS: [&str; 2] = ["partitionKey", KEY];
pub(super) const KEY: &str = "__key";

/// The key that `metadata` name.
pub(super) fn named_key(metadata: &BTreeMap<String, String>) -> Option<&str> {
    KEYS.iter().find_map(|name| entry(metadata, name))
}

pub(super) fn entry<'a>(metadata: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    let entry = metadata.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    entry.map(|(_, text)| text.as_str()).filter(|text| !text.is_empty())
}

/// URL-encodes `text` as for a query string.
pub(super) fn escaped(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    text.iter().fold(String::with_capacity(text.len()), |mut encoded, &byte| {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => {
                encoded.push(char::from(byte));
            }
            b' ' => encoded.push('+'),
            _ => drop(write!(encoded, "%{byte:02X}")),
        }
        encoded
    })
}

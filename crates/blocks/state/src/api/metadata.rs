//! The metadata of requests and responses.

use crate::Item;
use outrigger_resources::spellings;
use outrigger_server::{
    errors::{Fault, malformed},
    names,
};
use std::collections::BTreeMap;

/// What an entry takes besides its text.
const METADATA_ENTRY_BYTES: usize = 64;

pub(super) fn size(metadata: &BTreeMap<String, String>) -> usize {
    metadata.iter().map(|(name, value)| name.len() + value.len() + METADATA_ENTRY_BYTES).sum()
}

/// The metadata of an item, with the metadata of its request as defaults.
pub(super) fn merged(
    mut own: BTreeMap<String, String>,
    request: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    for (name, value) in request {
        own.entry(name.clone()).or_insert_with(|| value.clone());
    }
    own
}

/// Parses a boolean in the metadata; false if it is absent.
pub(super) fn flag(metadata: &BTreeMap<String, String>, name: &str) -> Result<bool, Fault> {
    let found = metadata.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
    let Some((_, text)) = found else { return Ok(false) };
    let wrong = || malformed(&format!("{name} is true or false, not {text:?}"));
    spellings::switch(text).map_err(|_| wrong())
}

/// The response metadata of a value.
pub(super) fn response_metadata(item: &Item) -> BTreeMap<String, String> {
    let Some(expiry) = item.expires_at else { return BTreeMap::new() };
    BTreeMap::from([(names::TTL_EXPIRE_TIME.to_owned(), outrigger_server::clock::rfc3339(expiry))])
}

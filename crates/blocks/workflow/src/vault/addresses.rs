//! The entries `stores.NAME` of the [component](super::component): the addresses of an app's [stores](crate::partitions).

use crate::partitions::PARTITIONS;
use outrigger_resources::{Component, Issue, Settings, spellings::nearest};
use std::{collections::BTreeMap, fmt};

/// What the name of each entry begins with, before a dot.
const GROUP: &str = "stores";
const NAME_BYTES_MAX: usize = 63;

/// The connection string of a store. It may contain a password, so it is never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreAddress(String);

impl StoreAddress {
    /// The text, for the driver.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<&str> for StoreAddress {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Debug for StoreAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoreAddress")
    }
}

/// The names of the stores in `component`.
pub(super) fn names<'a>(
    component: &'a Component,
    settings: &Settings<'_>,
) -> Result<Vec<&'a str>, Issue> {
    let mut names = Vec::new();
    for entry in &component.metadata {
        let refusal = |why: &str| Err(settings.unusable(&entry.name, why));
        match entry.name.split_once('.') {
            Some((GROUP, name)) if !is_name(name) => {
                return refusal(&format!(
                    "the name of a store has 1 to {NAME_BYTES_MAX} lower-case letters, digits, hyphens and underscores, and begins with a letter or digit"
                ));
            }
            Some((GROUP, _)) if names.len() == PARTITIONS as usize => {
                return refusal(&format!("an app can have at most {PARTITIONS} workflow stores"));
            }
            Some((GROUP, name)) => names.push(name),
            _ if is_misspelt(component, &entry.name) => {
                return refusal("the entry of a store is called stores.NAME, such as stores.a");
            }
            _ => {}
        }
    }
    Ok(names)
}

/// The stores of `component` by name. `values` are its resolved settings.
pub(super) fn addresses(
    component: &Component,
    values: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, StoreAddress>, Issue> {
    let settings = Settings::new(component, values);
    let mut addresses = BTreeMap::new();
    for name in names(component, &settings)? {
        let entry = format!("{GROUP}.{name}");
        let text = values.get(&entry).map_or("", |text| text.trim());
        if text.is_empty() {
            let why = "it is empty, and needs an address such as postgres://user@host/database";
            return Err(settings.unusable(&entry, why));
        }
        addresses.insert(name.to_owned(), StoreAddress::from(text));
    }
    Ok(addresses)
}

fn is_name(name: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(is_plain)
        && name.chars().all(|letter| is_plain(letter) || letter == '-' || letter == '_')
}

/// Whether `entry`, which is not that of a store, is meant to be.
fn is_misspelt(component: &Component, entry: &str) -> bool {
    if let Some((group, _)) = entry.split_once('.') {
        return nearest(group, [GROUP]).is_some();
    }
    let is_address = component.literal(entry).is_some_and(|text| text.starts_with("postgres"));
    let entry = entry.to_ascii_lowercase();
    entry.starts_with(GROUP) || entry.starts_with("store") && is_address
}

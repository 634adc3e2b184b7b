//! [`StorageName`]: the owned form of an [`AppName`].

use crate::AppName;
use std::{borrow::Borrow, fmt, ops::Deref};

/// An app's name in the form under which its data is stored: `live/shop`, or `shop` in the default namespace.
///
/// A bare id in its place would work in the default namespace, and reach the data of another app in every other one. So no
/// string converts into this type by itself. Keys and records hold it exactly as they would hold its text.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct StorageName(String);

impl StorageName {
    /// The app `id` of `namespace`, which may be empty for the default one.
    #[must_use]
    pub fn new(namespace: &str, id: &str) -> Self {
        AppName::new(namespace, id).into()
    }

    /// Takes text that is in this form already: from the store, from a peer, or from the command line.
    #[must_use]
    pub fn from_text(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Its id and its namespace.
    #[must_use]
    pub fn name(&self) -> AppName<'_> {
        AppName::from_storage_name(&self.0)
    }

    /// Its text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<AppName<'_>> for StorageName {
    fn from(name: AppName<'_>) -> Self {
        Self(name.storage_name())
    }
}

impl From<StorageName> for String {
    fn from(name: StorageName) -> Self {
        name.0
    }
}

impl Deref for StorageName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for StorageName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl PartialEq<str> for StorageName {
    fn eq(&self, text: &str) -> bool {
        self.0 == text
    }
}

impl PartialEq<&str> for StorageName {
    fn eq(&self, text: &&str) -> bool {
        self.0 == *text
    }
}

impl fmt::Display for StorageName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, formatter)
    }
}

/// As its text, because messages quote names with `{:?}`.
impl fmt::Debug for StorageName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, formatter)
    }
}

#[cfg(test)]
#[test]
fn one_id_in_two_namespaces_gives_two_names() {
    let live = StorageName::new("live", "shop");
    assert_eq!(live, "live/shop");
    assert_eq!(live.name(), AppName::new("live", "shop"));

    assert_eq!(StorageName::new("", "shop"), "shop");
    assert_eq!(StorageName::new("default", "shop"), StorageName::from_text("shop"));
}

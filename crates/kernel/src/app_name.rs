//! [`AppName`]: how the id of an app and its namespace combine.

/// The namespace of apps that name none.
pub const DEFAULT_NAMESPACE: &str = "default";

/// `namespace`, or the default one if it is empty.
#[must_use]
pub fn namespace_or_default(namespace: &str) -> &str {
    if namespace.is_empty() { DEFAULT_NAMESPACE } else { namespace }
}

/// `namespace`, unless it is the default one.
#[must_use]
pub fn non_default_namespace(namespace: &str) -> Option<&str> {
    (namespace_or_default(namespace) != DEFAULT_NAMESPACE).then_some(namespace)
}

/// The id of an app with its namespace. [`StorageName`](crate::StorageName) is its owned form.
///
/// | form | in `live` | in the default namespace | used for |
/// |---|---|---|---|
/// | storage name | `live/shop` | `shop` | stored keys, and the command line |
/// | address | `shop.live` | `shop.default` | calls |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppName<'a> {
    namespace: &'a str,
    id: &'a str,
}

impl<'a> AppName<'a> {
    /// The app `id` of `namespace`, which may be empty for the default one.
    #[must_use]
    pub fn new(namespace: &'a str, id: &'a str) -> Self {
        Self { namespace: namespace_or_default(namespace), id }
    }

    /// The inverse of [`Self::storage_name`].
    #[must_use]
    pub fn from_storage_name(name: &'a str) -> Self {
        let (namespace, id) = name.split_once('/').unwrap_or(("", name));
        Self::new(namespace, id)
    }

    /// The app that a caller in `namespace` reaches at `address`.
    #[must_use]
    pub fn from_address(address: &'a str, namespace: &'a str) -> Self {
        let (id, namespace) = address.split_once('.').unwrap_or((address, namespace));
        Self::new(namespace, id)
    }

    /// Reads either form. A plain id is in `namespace`.
    #[must_use]
    pub fn parse(text: &'a str, namespace: &'a str) -> Self {
        if text.contains('/') {
            Self::from_storage_name(text)
        } else {
            Self::from_address(text, namespace)
        }
    }

    /// Its namespace, which is never empty.
    #[must_use]
    pub fn namespace(self) -> &'a str {
        self.namespace
    }

    /// Its id.
    #[must_use]
    pub fn id(self) -> &'a str {
        self.id
    }

    /// Whether it is in `namespace`.
    #[must_use]
    pub fn is_in(self, namespace: &str) -> bool {
        self.namespace == namespace_or_default(namespace)
    }

    /// The name under which its data is stored.
    #[must_use]
    pub fn storage_name(self) -> String {
        match non_default_namespace(self.namespace) {
            Some(namespace) => [namespace, "/", self.id].concat(),
            None => self.id.to_owned(),
        }
    }

    /// Its address for callers in any namespace.
    #[must_use]
    pub fn address(self) -> String {
        [self.id, ".", self.namespace].concat()
    }

    /// Its shortest address for a caller in `namespace`.
    #[must_use]
    pub fn address_from(self, namespace: &str) -> String {
        if self.is_in(namespace) { self.id.to_owned() } else { self.address() }
    }
}

#[cfg(test)]
#[test]
fn both_forms_name_the_same_app() {
    for (namespace, stored, address) in [
        ("live", "live/shop", "shop.live"),
        ("", "shop", "shop.default"),
        ("default", "shop", "shop.default"),
    ] {
        let app = AppName::new(namespace, "shop");
        assert_eq!([app.storage_name(), app.address()], [stored, address]);
        assert_eq!([AppName::parse(stored, ""), AppName::parse(address, "other")], [app; 2]);
        assert_eq!([app.address_from(namespace), app.address_from("other")], ["shop", address]);
    }
}

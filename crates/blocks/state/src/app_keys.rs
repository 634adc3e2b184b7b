//! [`AppKeys`]: which keys of a store that apps share are those of one app.

use crate::StoredKey;

/// The keys that one app uses in one store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppKeys {
    /// How the keys of its values and counters begin. Other apps may have the same prefix.
    pub prefix: String,
    /// How the keys of its actors begin, whatever `keyPrefix` says.
    pub actor_prefix: String,
}

impl AppKeys {
    /// Whether the physical `key` is one of them.
    #[must_use]
    pub fn contains(&self, key: &str) -> bool {
        match StoredKey::parse(key) {
            StoredKey::ActorValue { .. } | StoredKey::ActorFence { .. } => {
                key.starts_with(&self.actor_prefix)
            }
            _ => StoredKey::parse_under(&self.prefix, key).is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AppKeys;

    #[test]
    fn a_prefix_selects_values_and_counters_but_not_actors() {
        let keys = [
            "k",
            "k||counter||3",
            "shop||k",
            "shop||k||counter||3",
            "shopping||k",
            "shop||Cart||7||total",
            "eu/shop||Cart||7||total",
        ];

        let selected = |prefix: &str| {
            let app = AppKeys { prefix: prefix.to_owned(), actor_prefix: "eu/shop||".to_owned() };
            Vec::from_iter(keys.into_iter().filter(|key| app.contains(key)))
        };
        assert_eq!(selected(""), ["k", "k||counter||3", "eu/shop||Cart||7||total"]);
        assert_eq!(
            selected("shop||"),
            ["shop||k", "shop||k||counter||3", "eu/shop||Cart||7||total"]
        );
    }
}

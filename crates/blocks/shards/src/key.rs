//! The keys of one app in the shards, and the *shard key* that places each.
//!
//! | stored key | its shard key is that of |
//! |---|---|
//! | `PREFIX KEY` | the part of `KEY` in braces, or else all of it |
//! | `PREFIX KEY||counter||N` | the counter |
//! | `PREFIX inbox:ID||of||SHARD_KEY` | the transaction that has the id |
//! | `PREFIX ||outbox||...{TAG}` | the transaction that has the events |
//!
//! No other key is touched, so other apps can have maps of their own in the same stores, or none.

use outrigger_state::{KEY_SEPARATOR, api::OutboxPublisher, counter_of};

/// What stands between the key of an inbox id and its shard key.
pub(crate) const BESIDE: &str = "||of||";

/// What the keys of the app begin with.
#[derive(Debug)]
pub(crate) struct Prefix(pub(crate) String);

impl Prefix {
    /// The form of a physical key in a shard.
    pub(crate) fn stored(&self, key: &str) -> String {
        if OutboxPublisher::owns(key) {
            [&self.0, KEY_SEPARATOR, key].concat()
        } else {
            key.to_owned()
        }
    }

    /// The inverse of [`Prefix::stored`].
    pub(crate) fn physical<'a>(&self, stored: &'a str) -> &'a str {
        let own = stored.strip_prefix(&self.0).and_then(|key| key.strip_prefix(KEY_SEPARATOR));
        own.filter(|key| OutboxPublisher::owns(key)).unwrap_or(stored)
    }

    /// `None` for a key that is not the app's.
    pub(crate) fn shard_key<'a>(&self, stored: &'a str) -> Option<&'a str> {
        let key = stored.strip_prefix(&self.0)?;
        if let Some(record) = key.strip_prefix("||outbox||") {
            let tag = record.split_once('{').and_then(|(_, rest)| rest.strip_suffix('}'));
            return Some(tag.map_or(record, |tag| self.shard_key(tag).unwrap_or(tag)));
        }
        let key = counter_of(key).unwrap_or(key);
        match key.split_once(BESIDE) {
            Some((id, shard_key)) if id.starts_with("inbox:") && !id.contains(KEY_SEPARATOR) => {
                Some(shard_key)
            }
            _ if key.contains(KEY_SEPARATOR) => None,
            _ => {
                let tag = key.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
                Some(tag.map(|(tag, _)| tag).filter(|tag| !tag.is_empty()).unwrap_or(key))
            }
        }
    }
}

#[test]
fn what_belongs_to_a_key_has_its_shard_key() {
    for prefix in ["shop||", ""].map(|it| Prefix(it.to_owned())) {
        let own = |key: &str| format!("{}{key}", prefix.0);
        for (key, expected) in [
            (own("a-7"), Some("a-7")),
            (own("cart:{a-7}:{b}"), Some("a-7")),
            (own("{}a"), Some("{}a")),
            (own("{a-7}||counter||3"), Some("a-7")),
            (own("inbox:{x}||of||a-7"), Some("a-7")),
            ("outbox||shop||00||default||db{a-7}".to_owned(), Some("a-7")),
            (format!("outbox||shop||00||default||db{{{}}}", own("a}7")), Some("a}7")),
            ("other||a-7".to_owned(), None),
            ("other||a||counter||3".to_owned(), None),
            ("||shards||shop||".to_owned(), None),
        ] {
            let stored = prefix.stored(&key);
            assert_eq!((prefix.shard_key(&stored), prefix.physical(&stored)), (expected, &*key));
        }
    }
}

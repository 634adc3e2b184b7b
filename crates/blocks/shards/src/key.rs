//! The keys of one app in the shards, and the *shard key* that places each.
//!
//! | stored key | its shard key is that of |
//! |---|---|
//! | `PREFIX KEY` | the part of `KEY` in braces, or else all of it |
//! | `PREFIX KEY||counter||N` | the counter |
//! | `PREFIX inbox:ID||of||SHARD_KEY` | the transaction that has the id |
//! | `PREFIX ||outbox||...{TAG}` | the transaction that has the events |
//! | `PREFIX TYPE||ID||KEY` | the actor, `TYPE||ID`, if the map places actors |
//!
//! No other key is touched, so other apps can have maps of their own in the same stores, or none.

use outrigger_state::{KEY_SEPARATOR, StoredKey};

/// What the keys of the app begin with.
#[derive(Debug)]
pub(crate) struct Prefix(pub(crate) String);

impl Prefix {
    /// The form of a physical key in a shard.
    pub(crate) fn stored(&self, key: &str) -> String {
        match StoredKey::parse(key) {
            StoredKey::Outbox { shard_prefix: None, app, name } => {
                StoredKey::Outbox { shard_prefix: Some(&self.0), app, name }.to_string()
            }
            _ => key.to_owned(),
        }
    }

    /// The inverse of [`Prefix::stored`].
    pub(crate) fn physical(&self, stored: &str) -> String {
        match self.parse(stored) {
            Some(StoredKey::Outbox { app, name, .. }) => {
                StoredKey::Outbox { shard_prefix: None, app, name }.to_string()
            }
            _ => stored.to_owned(),
        }
    }

    /// `None` for a key that is not the app's.
    pub(crate) fn parse<'a>(&self, stored: &'a str) -> Option<StoredKey<'a>> {
        StoredKey::parse_under(&self.0, stored)
    }

    /// The shard key of a key of an actor.
    pub(crate) fn actor<'a>(&self, stored: &'a str) -> Option<&'a str> {
        StoredKey::actor_under(&self.0, stored)
    }

    /// `None` for a key that is not the app's, or that stays in its shard. Actors that are not placed may use a shard directly.
    pub(crate) fn placed<'a>(&self, stored: &'a str, places_actors: bool) -> Option<&'a str> {
        self.shard_key(stored).or_else(|| if places_actors { self.actor(stored) } else { None })
    }

    /// The same without actors.
    pub(crate) fn shard_key<'a>(&self, stored: &'a str) -> Option<&'a str> {
        match self.parse(stored)? {
            StoredKey::Value { key, .. } | StoredKey::InboxId { key, shard_key: None, .. } => {
                let tag = key.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
                Some(tag.map(|(tag, _)| tag).filter(|tag| !tag.is_empty()).unwrap_or(key))
            }
            StoredKey::InboxId { shard_key, .. } => shard_key,
            StoredKey::CounterPart { counter, .. } => self.shard_key(counter),
            StoredKey::Outbox { name, .. } => {
                match name.split_once('{').and_then(|(_, rest)| rest.strip_suffix('}')) {
                    Some(tag) => self.shard_key(tag).or(Some(tag)),
                    None => {
                        stored[self.0.len()..].split_once(StoredKey::OUTBOXES).map(|(_, rest)| rest)
                    }
                }
            }
            StoredKey::ActorValue { .. }
            | StoredKey::ActorFence { .. }
            | StoredKey::EncryptionMark { .. }
            | StoredKey::CopyMark { .. }
            | StoredKey::ShardGuard { .. }
            | StoredKey::ShardProgress { .. }
            | StoredKey::ShardMarker { .. }
            | StoredKey::Foreign(_) => None,
        }
    }
}

/// Whether `text` has the form of an actor's shard key, `TYPE||ID`.
pub(crate) fn is_actor(text: &str) -> bool {
    text.split_once(KEY_SEPARATOR)
        .is_some_and(|(kind, id)| !kind.is_empty() && !id.is_empty() && !id.contains(KEY_SEPARATOR))
}

#[test]
fn what_belongs_to_a_key_has_its_shard_key() {
    for prefix in ["shop||", ""].map(|text| Prefix(text.to_owned())) {
        let own = |key: &str| format!("{}{key}", prefix.0);
        for (key, expected) in [
            (own("a-7"), Some("a-7")),
            (own("cart:{a-7}:{b}"), Some("a-7")),
            (own("{}a"), Some("{}a")),
            (own("{a-7}||counter||3"), Some("a-7")),
            (own("inbox:{x}||of||a-7"), Some("a-7")),
            ("outbox||shop||00||default||db{a-7}".to_owned(), Some("a-7")),
            (format!("outbox||shop||00||default||db{{{}}}", own("a}7")), Some("a}7")),
            (
                "outbox||shop||publishers||default||db".to_owned(),
                Some("shop||publishers||default||db"),
            ),
            ("other||a-7".to_owned(), None),
            ("other||a||counter||3".to_owned(), None),
            ("||shards||shop||".to_owned(), None),
        ] {
            let stored = prefix.stored(&key);
            assert_eq!((prefix.shard_key(&stored), prefix.physical(&stored)), (expected, key));
        }
    }
}

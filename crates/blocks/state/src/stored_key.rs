//! [`StoredKey`]: every kind of key that a state store holds, and the one place that knows their formats.
//!
//! `PREFIX` is empty or ends with `||`. An app's key never has `||`, which keeps it apart from the other kinds. Other runtimes and earlier
//! releases read the same keys, so no format may change.

use crate::KEY_SEPARATOR;
use std::fmt;

const COUNTER: &str = "||counter||";
const SHARD_KEY: &str = "||of||";
const OUTBOX: &str = "outbox||";
const ENCRYPTED: &str = "||encrypted:";
const COPIED: &str = "||copied:";
const SHARD_GUARD: &str = "||shards||";
const SHARD_PROGRESS: &str = "||progress||shards||";
const SHARD_MARKER: &str = "||moved||";

/// The parts of a counter in an external store are numbered from 0: first so many stripes, and then its window.
pub(crate) const STRIPES: u32 = 16;
/// The number in the key of the window.
pub(crate) const WINDOW: u32 = STRIPES;

/// A key as a store has it. [`StoredKey::parse`] and `to_string` are inverses.
///
/// Later releases may add kinds. It is exhaustive only so that the compiler finds each block that must handle a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the format of each variant explains its fields")]
pub enum StoredKey<'a> {
    /// `PREFIX KEY`: a value of an app.
    Value { prefix: &'a str, key: &'a str },
    /// `PREFIX KEY`, where the key is `inbox:ID`: a transaction was applied. In a shard, `||of||SHARD_KEY` may follow.
    InboxId { prefix: &'a str, key: &'a str, shard_key: Option<&'a str> },
    /// `COUNTER||counter||NUMBER`: a part of the counter with this physical key.
    CounterPart { counter: &'a str, number: u32 },
    /// `APP||TYPE||ID||KEY`: a value of an actor. If its type or id has `||`, that shows in `key`.
    ActorValue { app: &'a str, actor_type: &'a str, id: &'a str, key: &'a str },
    /// `APP||TYPE||ID||outrigger:fence`: the etag of this key is a condition of the actor's writes.
    ActorFence { app: &'a str, actor_type: &'a str, id: &'a str },
    /// `outbox||APP||NAME`: events that wait, or what their publishers keep. In a shard, `PREFIX||` comes first.
    Outbox { shard_prefix: Option<&'a str>, app: &'a str, name: &'a str },
    /// `PREFIX||encrypted:COMPONENT`: the values of that component are encrypted.
    EncryptionMark { prefix: &'a str, component: &'a str },
    /// `||copied:COMPONENT`: the embedded data of that component was copied to this database.
    CopyMark { component: &'a str },
    /// `||shards||PREFIX`: the map of a sharded store.
    ShardGuard { prefix: &'a str },
    /// `||progress||shards||PREFIX`: how far its keys have moved.
    ShardProgress { prefix: &'a str },
    /// `||moved||NAME`: a key has arrived at its new shard.
    ShardMarker { name: &'a str },
    /// A key of another program.
    Foreign(&'a str),
}

impl<'a> StoredKey<'a> {
    /// What the key of an inbox id begins with, after the prefix.
    pub const INBOX: &'static str = "inbox:";
    /// The last part of an actor's fence.
    pub const FENCE: &'static str = "outrigger:fence";
    /// What the keys of all outboxes begin with.
    pub const OUTBOXES: &'static str = OUTBOX;

    /// The kind and the parts of `text`.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let first_part = text.find(KEY_SEPARATOR).map_or(0, |at| at + KEY_SEPARATOR.len());
        let (prefix, rest) = text.split_at(first_part);
        Self::of_shards(text)
            .or_else(|| text.strip_prefix(COPIED).map(|component| Self::CopyMark { component }))
            .or_else(|| Self::of_counter(text))
            .or_else(|| Self::of_outbox(None, text))
            .or_else(|| Self::of_component("", text))
            .or_else(|| Self::of_component(prefix, rest))
            .or_else(|| Self::of_app("", text))
            .or_else(|| Self::of_app(prefix, rest))
            .or_else(|| Self::of_actor(text))
            .unwrap_or(Self::Foreign(text))
    }

    /// The kind and the parts of `text`, if it is a key of the component with this `prefix`.
    #[must_use]
    pub fn parse_under(prefix: &str, text: &'a str) -> Option<Self> {
        let (prefix, rest) =
            text.split_at_checked(prefix.len()).filter(|(start, _)| *start == prefix)?;
        Self::of_app(prefix, rest).or_else(|| Self::of_component(prefix, rest)).or_else(|| {
            let part @ Self::CounterPart { counter, .. } = Self::of_counter(text)? else {
                return None;
            };
            Self::of_app(prefix, counter.strip_prefix(prefix)?).and(Some(part))
        })
    }

    /// What all keys of one actor have in common, if `text` is a key of an actor of the app with this `prefix`: `TYPE||ID`, as far as
    /// those have no `||` themselves.
    #[must_use]
    pub fn actor_under(prefix: &str, text: &'a str) -> Option<&'a str> {
        if prefix.is_empty() || Self::parse_under(prefix, text).is_some() {
            return None;
        }
        let rest = text.strip_prefix(prefix)?;
        let (actor_type, after_type) = rest.split_once(KEY_SEPARATOR)?;
        let (id, _) = after_type.split_once(KEY_SEPARATOR)?;
        // Some keys of an actor with the id `counter` look like parts of the counter `TYPE`, and all must stay together.
        if rest[actor_type.len()..].starts_with(COUNTER) {
            return Some(actor_type);
        }
        Some(&rest[..actor_type.len() + KEY_SEPARATOR.len() + id.len()])
    }

    /// Whether a sharded store keeps it for itself, rather than for an app.
    #[must_use]
    pub fn is_of_shards(self) -> bool {
        matches!(
            self,
            Self::ShardGuard { .. } | Self::ShardProgress { .. } | Self::ShardMarker { .. }
        )
    }

    fn of_shards(text: &'a str) -> Option<Self> {
        let guard = text.strip_prefix(SHARD_GUARD).map(|prefix| Self::ShardGuard { prefix });
        guard
            .or_else(|| {
                text.strip_prefix(SHARD_PROGRESS).map(|prefix| Self::ShardProgress { prefix })
            })
            .or_else(|| text.strip_prefix(SHARD_MARKER).map(|name| Self::ShardMarker { name }))
    }

    fn of_outbox(shard_prefix: Option<&'a str>, text: &'a str) -> Option<Self> {
        let (app, name) = text.strip_prefix(OUTBOX)?.split_once(KEY_SEPARATOR)?;
        Some(Self::Outbox { shard_prefix, app, name })
    }

    fn of_component(prefix: &'a str, rest: &'a str) -> Option<Self> {
        match rest.strip_prefix(ENCRYPTED) {
            Some(component) => Some(Self::EncryptionMark { prefix, component }),
            None => Self::of_outbox(Some(prefix), rest.strip_prefix(KEY_SEPARATOR)?),
        }
    }

    fn of_counter(text: &'a str) -> Option<Self> {
        let (counter, digits) = text.rsplit_once(COUNTER)?;
        // All else is a key of an actor, such as one with the id `counter`.
        let number = digits.parse().ok().filter(|number| *number <= WINDOW)?;
        let is_plain = digits == "0" || !digits.starts_with(['0', '+']);
        let is_of_app = counter.matches(KEY_SEPARATOR).count() <= 1;
        (is_plain && is_of_app).then_some(Self::CounterPart { counter, number })
    }

    fn of_app(prefix: &'a str, rest: &'a str) -> Option<Self> {
        if !rest.starts_with(Self::INBOX) {
            return (!rest.contains(KEY_SEPARATOR)).then_some(Self::Value { prefix, key: rest });
        }
        let (key, shard_key) = rest
            .split_once(SHARD_KEY)
            .map_or((rest, None), |(key, shard_key)| (key, Some(shard_key)));
        (!key.contains(KEY_SEPARATOR)).then_some(Self::InboxId { prefix, key, shard_key })
    }

    fn of_actor(text: &'a str) -> Option<Self> {
        let (app, rest) = text.split_once(KEY_SEPARATOR).filter(|(app, _)| !app.is_empty())?;
        let (actor_type, rest) = rest.split_once(KEY_SEPARATOR)?;
        if let Some((id, Self::FENCE)) = rest.rsplit_once(KEY_SEPARATOR) {
            return Some(Self::ActorFence { app, actor_type, id });
        }
        let (id, key) = rest.split_once(KEY_SEPARATOR)?;
        Some(Self::ActorValue { app, actor_type, id, key })
    }
}

impl fmt::Display for StoredKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value { prefix, key } | Self::InboxId { prefix, key, shard_key: None } => {
                write!(f, "{prefix}{key}")
            }
            Self::InboxId { prefix, key, shard_key: Some(shard_key) } => {
                write!(f, "{prefix}{key}{SHARD_KEY}{shard_key}")
            }
            Self::CounterPart { counter, number } => write!(f, "{counter}{COUNTER}{number}"),
            Self::ActorValue { app, actor_type, id, key } => {
                write!(f, "{app}||{actor_type}||{id}||{key}")
            }
            Self::ActorFence { app, actor_type, id } => {
                write!(f, "{app}||{actor_type}||{id}||{}", Self::FENCE)
            }
            Self::Outbox { shard_prefix: None, app, name } => write!(f, "{OUTBOX}{app}||{name}"),
            Self::Outbox { shard_prefix: Some(prefix), app, name } => {
                write!(f, "{prefix}||{OUTBOX}{app}||{name}")
            }
            Self::EncryptionMark { prefix, component } => {
                write!(f, "{prefix}{ENCRYPTED}{component}")
            }
            Self::CopyMark { component } => write!(f, "{COPIED}{component}"),
            Self::ShardGuard { prefix } => write!(f, "{SHARD_GUARD}{prefix}"),
            Self::ShardProgress { prefix } => write!(f, "{SHARD_PROGRESS}{prefix}"),
            Self::ShardMarker { name } => write!(f, "{SHARD_MARKER}{name}"),
            Self::Foreign(text) => f.write_str(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StoredKey::{self, *};

    #[test]
    fn each_kind_has_its_released_format() {
        for (text, key) in [
            ("k", Value { prefix: "", key: "k" }),
            ("outbox||k", Value { prefix: "outbox||", key: "k" }),
            ("shop||inbox:7", InboxId { prefix: "shop||", key: "inbox:7", shard_key: None }),
            ("inbox:7||of||ada", InboxId { prefix: "", key: "inbox:7", shard_key: Some("ada") }),
            ("outbox||k||counter||3", CounterPart { counter: "outbox||k", number: 3 }),
            ("shop||k||counter||15", CounterPart { counter: "shop||k", number: 15 }),
            (
                "shop||Cart||counter||a||b",
                ActorValue { app: "shop", actor_type: "Cart", id: "counter", key: "a||b" },
            ),
            (
                "shop||Cart||counter||2026",
                ActorValue { app: "shop", actor_type: "Cart", id: "counter", key: "2026" },
            ),
            (
                "shop||Cart||7||counter||3",
                ActorValue { app: "shop", actor_type: "Cart", id: "7", key: "counter||3" },
            ),
            (
                "shop||Cart||7||outrigger:fence",
                ActorFence { app: "shop", actor_type: "Cart", id: "7" },
            ),
            ("outbox||shop||00||db", Outbox { shard_prefix: None, app: "shop", name: "00||db" }),
            (
                "shop||||outbox||shop||00",
                Outbox { shard_prefix: Some("shop||"), app: "shop", name: "00" },
            ),
            ("shop||||encrypted:db", EncryptionMark { prefix: "shop||", component: "db" }),
            ("||copied:db", CopyMark { component: "db" }),
            ("||shards||shop||", ShardGuard { prefix: "shop||" }),
            ("||progress||shards||", ShardProgress { prefix: "" }),
            ("||moved||1||2||x", ShardMarker { name: "1||2||x" }),
            ("lock||shop||k", Foreign("lock||shop||k")),
        ] {
            assert_eq!(StoredKey::parse(text), key);
            assert_eq!(key.to_string(), text);
        }
    }

    #[test]
    fn every_text_is_formatted_as_it_was_read() {
        let parts = [
            "",
            "|",
            "||",
            "a||",
            "outbox||",
            "inbox:",
            "||of||",
            "||counter||",
            "0",
            "||encrypted:",
        ];
        for number in 0..100_000 {
            let text = [1, 10, 100, 1_000, 10_000].map(|place| parts[number / place % 10]).concat();
            assert_eq!(StoredKey::parse(&text).to_string(), text);
            assert!(StoredKey::parse_under("a||", &text).is_none_or(|key| key.to_string() == text));
        }
    }
}

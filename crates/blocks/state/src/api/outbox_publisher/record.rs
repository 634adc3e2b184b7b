//! The stored form of the events of one transaction.
//!
//! The key is the app's prefix, 16 hexadecimal digits for the time in milliseconds, 8 for the publisher, 8 for its
//! sequence number, the scope (namespace and component), and a hash tag. So the keys of one publisher sort in the order of
//! its transactions. A stored key may lack the scope; then its tag and its events are the only signs of whose it is.

use super::{
    KeyOrder, Shared,
    shards::{PAGE, list_without},
};
use crate::{Change, Delete, ExternalStore, GetError, Set, StoredKey};
use base64::{Engine, engine::general_purpose::STANDARD};
use outrigger_events::NewMessage;
use outrigger_kernel::{Wall, namespace_or_default};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How many keys of a long backlog are read to see whose it is.
const SEARCHED_MAX: usize = 2_000;

/// The events of one transaction, and the key under which they are stored.
pub(super) struct Record {
    pub(super) key: String,
    pub(super) events: Vec<NewMessage>,
    pub(super) links: Links,
}

/// How a record is tied to others; see `pointers.rs`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Links {
    /// The keys of the records that must be published before it.
    pub(super) after: Vec<String>,
    /// The keys of the pointers that its transaction has made name it.
    pub(super) pointers: Vec<String>,
}

/// An event as it is written to the store.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredEvent {
    data: String,
    content_type: String,
    metadata: BTreeMap<String, String>,
    #[serde(default)]
    key: String,
    /// In milliseconds since 1970.
    #[serde(default)]
    not_before: Option<u64>,
    /// Those of the record, in its first event: the value has to stay a list of events for releases before 0.4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    links: Option<Links>,
}

/// What the key of a record says.
pub(super) struct Origin {
    pub(super) time: Wall,
    pub(super) publisher: u32,
    pub(super) has_scope: bool,
}

impl Shared {
    /// The key of a record. Clusters keep it with `sibling_key`, since both have the same hash tag in braces.
    pub(super) fn record_key(
        &self,
        id: u32,
        KeyOrder { time_ms, sequence }: KeyOrder,
        sibling_key: &str,
    ) -> String {
        let Self { prefix, scope, .. } = self;
        let tag = hash_tag(sibling_key);
        format!("{prefix}{time_ms:016x}{id:08x}{sequence:08x}{scope}{{{tag}}}")
    }

    /// `None` if `key` is not that of a record, or shows that it belongs to another namespace or component.
    pub(super) fn origin(&self, key: &str) -> Option<Origin> {
        let (time, publisher, rest) = split(key.strip_prefix(&self.prefix)?)?;
        let (is_ours, has_scope) = if let Some(tag) = rest.strip_prefix('{') {
            // With `keyPrefix: namespace`, the tag starts with the namespace and the app.
            let start =
                tag.split_once("||").and_then(|(start, _)| start.strip_suffix(&self.app_id));
            let has_namespace = start.is_some_and(|start| start.ends_with('.'));
            (!has_namespace || tag.starts_with(&self.key_prefix), false)
        } else {
            (rest.strip_prefix(&self.scope)?.starts_with('{'), true)
        };
        is_ours.then_some(Origin { time, publisher, has_scope })
    }
}

/// The part of a key that names the namespace and the component.
pub(super) fn scope(namespace: &str, component: &str) -> String {
    format!("||{}||{component}", namespace_or_default(namespace))
}

/// The time, the publisher, and the scope with the tag, from the key of a record without the app's prefix.
fn split(key: &str) -> Option<(Wall, u32, &str)> {
    let (digits, rest) = key.split_at_checked(32)?;
    let time = Wall(u64::from_str_radix(digits.get(..16)?, 16).ok()?);
    Some((time, u32::from_str_radix(digits.get(16..24)?, 16).ok()?, rest))
}

/// For each component of an app that has records in `store`, the time and the key of the oldest; and whether it has read all.
/// `lost` shards are left out.
pub(in crate::api) async fn oldest_records(
    store: &dyn ExternalStore,
    lost: &BTreeSet<String>,
    namespace: &str,
    app_id: &str,
) -> Result<(BTreeMap<String, (Wall, String)>, bool), GetError> {
    let prefix = StoredKey::Outbox { shard_prefix: None, app: app_id, name: "" }.to_string();
    let start = scope(namespace, "");
    let parse = |key: &str| {
        let (time, _, rest) = split(key.strip_prefix(&prefix)?)?;
        let (component, _) = rest.strip_prefix(&start)?.split_once('{')?;
        Some((component.to_owned(), time))
    };
    let mut oldest = BTreeMap::<_, (Wall, String)>::new();
    let mut after = None;
    let mut seen = 0;
    loop {
        let page = list_without(store, lost, &prefix, after.as_deref(), PAGE).await?;
        seen += page.entries.len();
        for entry in page.entries {
            if let Some((component, time)) = parse(&entry.key)
                && oldest.get(&component).is_none_or(|(known, _)| time < *known)
            {
                oldest.insert(component, (time, entry.key));
            }
        }

        after = page.next;
        if after.is_none() || seen >= SEARCHED_MAX {
            return Ok((oldest, after.is_none()));
        }
    }
}

/// The part of `key` by which clusters place it.
pub(super) fn hash_tag(key: &str) -> &str {
    let braced = key.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
    braced.map(|(tag, _)| tag).filter(|tag| !tag.is_empty()).unwrap_or(key)
}

impl Record {
    pub(super) fn read(key: String, value: &[u8]) -> Option<Self> {
        let stored: Vec<StoredEvent> = serde_json::from_slice(value).ok()?;
        let links = stored.first().and_then(|first| first.links.clone()).unwrap_or_default();
        let message = |stored: StoredEvent| {
            let StoredEvent { data, content_type, metadata, key, not_before, .. } = stored;
            let data = STANDARD.decode(data).ok()?.into();
            let not_before = not_before.map(Wall);
            let rest = NewMessage::default();
            Some(NewMessage { data, content_type, metadata, key, not_before, ..rest })
        };
        Some(Self { key, links, events: stored.into_iter().map(message).collect::<Option<_>>()? })
    }

    /// Whether an envelope in the record names a topic other than `topic`.
    pub(super) fn names_other_topic(&self, topic: &str) -> bool {
        #[derive(Deserialize)]
        struct Address {
            topic: String,
            #[serde(rename = "pubsubname")]
            _broker: String,
        }
        let address = |event: &NewMessage| serde_json::from_slice::<Address>(&event.data).ok();
        self.events.iter().filter_map(address).any(|address| address.topic != topic)
    }

    /// The change that stores the record, or deletes it if it has no events.
    pub(super) fn change(&self) -> Change {
        if self.events.is_empty() {
            return Change::Delete(Delete::new(&self.key));
        }
        let content_type = Some("application/json".to_owned());
        Change::Set(Set { content_type, ..Set::new(&self.key, self.value()) })
    }

    fn value(&self) -> Vec<u8> {
        let mut links = Some(self.links.clone()).filter(|links| *links != Links::default());
        let stored = self.events.iter().map(|event| StoredEvent {
            data: STANDARD.encode(&event.data),
            content_type: event.content_type.clone(),
            metadata: event.metadata.clone(),
            key: event.key.clone(),
            not_before: event.not_before.map(|time| time.0),
            links: links.take(),
        });
        serde_json::to_vec(&stored.collect::<Vec<_>>()).unwrap_or_default()
    }

    /// The size of the payloads.
    pub(super) fn bytes(&self) -> usize {
        self.events.iter().map(|event| event.data.len()).sum()
    }

    /// The ordering keys of the events.
    pub(super) fn ordering_keys(&self) -> impl Iterator<Item = &String> {
        self.events.iter().map(|event| &event.key).filter(|key| !key.is_empty())
    }
}

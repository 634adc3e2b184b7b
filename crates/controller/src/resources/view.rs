//! The resources of each namespace as lines of the feed, and who gets which.
//!
//! A line is made once, and all streams share its bytes. A stream remembers only the view that it has sent.

use bytes::Bytes;
use outrigger_kubernetes::feed::{self, Content, Frame, Hello, Item, Version};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A sidecar. The API server has vouched for everything but `hello`.
#[derive(Debug, Default)]
pub(super) struct Subscriber {
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) app_id: String,
    pub(super) is_gateway: bool,
    pub(super) hello: Hello,
}

/// The sidecars of a namespace that get a resource.
#[derive(PartialEq, Eq)]
pub(super) enum Audience {
    All,
    /// A gateway faces the outside, so it gets no credentials that it has no use for.
    AllButGateways,
    Scoped(Vec<String>),
    /// Those that run with the Configuration of this name.
    Configured(String),
    /// The pods of the Gateway with this app id.
    Gateway(String),
}

impl Audience {
    pub(super) fn includes(&self, subscriber: &Subscriber) -> bool {
        match self {
            Self::All => true,
            Self::AllButGateways => !subscriber.is_gateway,
            Self::Scoped(app_ids) => app_ids.contains(&subscriber.app_id),
            Self::Configured(name) => subscriber.hello.configurations.contains(name),
            Self::Gateway(id) => subscriber.is_gateway && subscriber.app_id == *id,
        }
    }
}

/// One resource.
#[derive(PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) audience: Audience,
    /// The line of its [`Item`].
    pub(super) head: Bytes,
    /// The newest comes first.
    pub(super) versions: Vec<OfferedVersion>,
    /// The version for a sidecar that is no longer in the audience, in place of a removal.
    pub(super) revocation: Option<Bytes>,
}

/// One version of a resource.
#[derive(PartialEq, Eq)]
pub(super) struct OfferedVersion {
    /// The same in all replicas, and not derived from secret values. Empty for what the controller has made itself.
    pub(super) id: String,
    /// An older version may be for fewer apps than the audience.
    pub(super) scopes: Vec<String>,
    pub(super) line: Bytes,
}

impl OfferedVersion {
    pub(super) fn new(version: Version) -> Self {
        Self { id: String::new(), scopes: Vec::new(), line: feed::line(&Frame::Version(version)) }
    }

    pub(super) fn is_for(&self, subscriber: &Subscriber) -> bool {
        self.scopes.is_empty() || self.scopes.contains(&subscriber.app_id)
    }
}

impl Entry {
    /// All files of the Gateway whose pods have `app_id`.
    pub(super) fn of_gateway(app_id: &str, files: &BTreeMap<String, Vec<u8>>) -> Self {
        let key = feed::key("Gateway", app_id);
        let files =
            files.iter().map(|(path, bytes)| (path.clone(), Content(bytes.clone()))).collect();
        Self {
            head: feed::line(&Frame::Item(Item { key: key.clone(), ..Item::default() })),
            key,
            audience: Audience::Gateway(app_id.to_owned()),
            versions: vec![OfferedVersion::new(Version { files, ..Version::default() })],
            revocation: None,
        }
    }

    /// The id of the newest version.
    pub(super) fn id(&self) -> &str {
        self.versions.first().map_or("", |version| &version.id)
    }
}

/// An entry of a view.
pub(super) struct ListedEntry {
    pub(super) entry: Arc<Entry>,
    /// The revision that brought its newest version. An earlier report says nothing about that version.
    pub(super) since: u64,
}

/// The resources of one namespace.
#[derive(Default)]
pub(super) struct View {
    pub(super) revision: u64,
    pub(super) entries: BTreeMap<String, ListedEntry>,
    /// The revision of the view before this one.
    predecessor: u64,
    /// The keys in which the two differ, so that the streams need not each compare them.
    changed: Vec<String>,
}

impl View {
    /// The view with `entries` that follows this one, or this one if nothing has changed.
    fn next(self: &Arc<Self>, entries: Vec<Arc<Entry>>, revision: u64) -> Arc<Self> {
        let mut next = Self { revision, predecessor: self.revision, ..Self::default() };
        for entry in entries {
            let unchanged =
                self.entries.get(&entry.key).filter(|unchanged| unchanged.entry.id() == entry.id());
            let since = unchanged.map_or(revision, |unchanged| unchanged.since);
            next.entries.insert(entry.key.clone(), ListedEntry { entry, since });
        }
        next.changed = next.differing_keys(self).into_iter().cloned().collect();
        if next.changed.is_empty() { Arc::clone(self) } else { Arc::new(next) }
    }

    pub(super) fn entry(&self, key: &str) -> Option<&Arc<Entry>> {
        self.entries.get(key).map(|listed| &listed.entry)
    }

    pub(super) fn has_component(&self, name: &str) -> bool {
        self.entries.contains_key(&feed::key("Component", name))
    }

    /// A gateway without its files would drop its routes.
    pub(super) fn is_complete_for(&self, subscriber: &Subscriber) -> bool {
        !subscriber.is_gateway
            || self.entries.contains_key(&feed::key("Gateway", &subscriber.app_id))
    }

    fn differing_keys<'a>(&'a self, other: &'a Self) -> Vec<&'a String> {
        let changed = self.entries.iter().filter(|(key, ours)| {
            other
                .entries
                .get(*key)
                .is_none_or(|theirs| theirs.since != ours.since || theirs.entry != ours.entry)
        });
        let removed = other.entries.keys().filter(|key| !self.entries.contains_key(*key));
        changed.map(|(key, _)| key).chain(removed).collect()
    }

    /// The keys for which a stream that has sent the view `sent` may have [lines](Self::lines).
    pub(super) fn changes_since<'a>(&'a self, sent: &'a Self) -> Vec<&'a String> {
        if sent.revision == self.revision {
            Vec::new()
        } else if sent.revision == self.predecessor {
            self.changed.iter().collect()
        } else {
            self.differing_keys(sent)
        }
    }

    /// What `subscriber` is told about the changed resource `key`.
    pub(super) fn lines(&self, key: &str, sent: &Self, subscriber: &Subscriber) -> Vec<Bytes> {
        let entry = self.entry(key);
        if let Some(entry) = entry.filter(|entry| entry.audience.includes(subscriber)) {
            let versions = entry.versions.iter().filter(|version| version.is_for(subscriber));
            return std::iter::once(&entry.head)
                .chain(versions.map(|version| &version.line))
                .cloned()
                .collect();
        }

        if sent.entry(key).is_none_or(|entry| !entry.audience.includes(subscriber)) {
            return Vec::new();
        }
        match entry.and_then(|entry| entry.revocation.clone()) {
            Some(version) => vec![
                feed::line(&Frame::Item(Item { key: key.to_owned(), ..Item::default() })),
                version,
            ],
            None => vec![feed::line(&Frame::Remove(key.to_owned()))],
        }
    }
}

/// The views of all namespaces at one time.
#[derive(Default)]
pub(super) struct Views {
    pub(super) revision: u64,
    namespaces: BTreeMap<String, Arc<View>>,
    /// The namespaces that have resources and were not served. One that is served by now must not seem empty.
    skipped: BTreeSet<String>,
}

impl Views {
    /// The views with these entries of each namespace, unless they equal the present ones.
    pub(super) fn next(
        &self,
        entries: BTreeMap<String, Vec<Arc<Entry>>>,
        skipped: BTreeSet<String>,
    ) -> Option<Self> {
        let revision = self.revision + 1;
        let mut namespaces = BTreeMap::new();
        for (namespace, entries) in entries {
            let view = self.of(&namespace).unwrap_or_default().next(entries, revision);
            namespaces.insert(namespace, view);
        }
        let has_changed = skipped != self.skipped
            || namespaces.len() != self.namespaces.len()
            || namespaces.values().any(|view| view.revision == revision);
        has_changed.then_some(Self { revision, namespaces, skipped })
    }

    pub(super) fn of(&self, namespace: &str) -> Option<Arc<View>> {
        if self.skipped.contains(namespace) {
            return None;
        }
        Some(self.namespaces.get(namespace).cloned().unwrap_or_default())
    }
}

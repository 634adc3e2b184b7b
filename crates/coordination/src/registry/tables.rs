//! The tables of the registry. Numbers `0x0300` to `0x03ff` are this crate's; one that was used is never used again.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0300` | instance | [`InstanceRow`]: a process that shares this key space |
//! | `0x0301` | instance, namespace, app | [`AppRow`]: an app that the process hosts |
//! | `0x0302` | empty | [`StartsRow`]: how many processes have come so far |
//!
//! The instance comes first in both, so that what a process left behind is one range of each.
//!
//! Records are protocol buffers, so that later releases can add fields; the number of a removed field is never reused.

use super::{App, Profile};
use outrigger_keyspace::{KeyRange, Table};
use std::collections::BTreeMap;

pub(super) const INSTANCES: Table<(String,), InstanceRow> = Table::new(0x0300);
pub(super) const APPS: Table<(String, String, String), AppRow> = Table::new(0x0301);
pub(super) const STARTS: Table<(String,), StartsRow> = Table::new(0x0302);

/// Everything in the registry that watches are told of.
pub(super) fn everything() -> KeyRange {
    KeyRange { start: INSTANCES.range(&()).start, end: APPS.range(&()).end }
}

/// A process that shares the key space.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct InstanceRow {
    /// Its process id, for people; two processes may have had the same.
    #[prost(uint32, tag = "1")]
    pub(super) pid: u32,
    /// Where it is reached.
    #[prost(string, tag = "2")]
    pub(super) address: String,
    /// When it came, by its wall clock.
    #[prost(uint64, tag = "3")]
    pub(super) since_ms: u64,
    /// Its version.
    #[prost(string, tag = "4")]
    pub(super) version: String,
    /// Which of all who came it is, from 1; 0 in a row of a release that did not count, and sent no heartbeats.
    #[prost(uint64, tag = "5")]
    pub(super) incarnation: u64,
}

/// An app that a process hosts.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct AppRow {
    /// What it speaks; empty where it cannot be called.
    #[prost(string, tag = "1")]
    pub(super) protocol: String,
    /// Its share of the calls; absent for 1.
    #[prost(uint32, optional, tag = "2")]
    pub(super) weight: Option<u32>,
    /// Where it stands.
    #[prost(string, tag = "3")]
    pub(super) zone: String,
    /// Its version.
    #[prost(string, tag = "4")]
    pub(super) version: String,
    /// Whether it takes no calls.
    #[prost(bool, tag = "5")]
    pub(super) away: bool,
    /// Its own words.
    #[prost(btree_map = "string, string", tag = "6")]
    pub(super) metadata: BTreeMap<String, String>,
    /// What it does not do at the moment.
    #[prost(string, repeated, tag = "7")]
    pub(super) unready: Vec<String>,
}

impl From<&App> for AppRow {
    fn from(app: &App) -> Self {
        let Profile { weight, zone, version, ready, unready, metadata } = &app.profile;
        Self {
            protocol: app.protocol.clone().unwrap_or_default(),
            weight: (*weight != 1).then_some(*weight),
            zone: zone.clone(),
            version: version.clone(),
            away: !ready,
            metadata: metadata.clone(),
            unready: unready.iter().cloned().collect(),
        }
    }
}

impl AppRow {
    /// The app `id` of `namespace`.
    pub(super) fn into_app(self, namespace: String, id: String) -> App {
        let profile = Profile {
            weight: self.weight.unwrap_or(1),
            zone: self.zone,
            version: self.version,
            ready: !self.away,
            unready: self.unready.into_iter().collect(),
            metadata: self.metadata,
        };
        let protocol = (!self.protocol.is_empty()).then_some(self.protocol);
        App { id, namespace, protocol, profile }
    }
}

/// How many processes have come so far.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct StartsRow {
    #[prost(uint64, tag = "1")]
    pub(super) count: u64,
}

#[cfg(test)]
mod tests {
    use super::{APPS, INSTANCES, everything};

    #[test]
    fn keys_are_where_they_always_were() {
        assert_eq!(&INSTANCES.key(&("a".to_owned(),))[..2], [3, 0]);
        let app = APPS.key(&("a".to_owned(), "prod".to_owned(), "shop".to_owned()));
        assert_eq!(&app[..2], [3, 1]);
        assert_eq!(APPS.decode_key(&app).unwrap().2, "shop");
        assert!(everything().contains(&app));
        assert!(everything().contains(&INSTANCES.key(&("z".to_owned(),))));
        assert!(!everything().contains(&[3, 2]));
        assert!(!everything().contains(&[2, 255, 255]));
    }
}

//! The tables of the registry. Numbers `0x0300` to `0x03ff` are this crate's; one that was used is never used again.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0300` | instance | [`InstanceRow`]: a process that shares this key space |
//! | `0x0301` | instance, namespace, app | [`AppRow`]: an app that the process hosts |
//! | `0x0302` | empty | [`StartsRow`]: how many processes have registered so far |
//! | `0x0303` | namespace, app | nothing: the app has run |
//!
//! The instance comes first in the first two keys, so that the rows of a process are one range of each table.
//!
//! Records are protocol buffers, so that later releases can add fields; the number of a removed field is never reused.

use super::{App, Profile};
use outrigger_keyspace::{KeyRange, Table};
use std::collections::BTreeMap;

pub(super) const INSTANCES: Table<(String,), InstanceRow> = Table::new(0x0300);
pub(super) const APPS: Table<(String, String, String), AppRow> = Table::new(0x0301);
pub(super) const STARTS: Table<(String,), StartsRow> = Table::new(0x0302);
pub(super) const KNOWN_APPS: Table<(String, String), ()> = Table::new(0x0303);

/// The range that registry watches cover: instances and apps.
pub(super) fn watched_range() -> KeyRange {
    KeyRange { start: INSTANCES.range(&()).start, end: APPS.range(&()).end }
}

/// A process that shares the key space.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct InstanceRow {
    /// Its process id, for display; two processes may have had the same.
    #[prost(uint32, tag = "1")]
    pub(super) pid: u32,
    /// Its address.
    #[prost(string, tag = "2")]
    pub(super) address: String,
    /// When it started, by its wall clock.
    #[prost(uint64, tag = "3")]
    pub(super) since_ms: u64,
    /// Its version.
    #[prost(string, tag = "4")]
    pub(super) version: String,
    /// Its incarnation number, from 1; 0 in a row of a release that had none, and sent no heartbeats.
    #[prost(uint64, tag = "5")]
    pub(super) incarnation: u64,
    /// Where runtimes of other hosts call its apps.
    #[prost(string, tag = "6")]
    pub(super) direct_address: String,
    /// The address of its cluster node.
    #[prost(string, tag = "7")]
    pub(super) node: String,
    /// Whether its release keeps created namespaces apart.
    #[prost(bool, tag = "8")]
    pub(super) isolates: bool,
}

/// An app that a process hosts.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct AppRow {
    /// Its protocol; empty if it cannot be called.
    #[prost(string, tag = "1")]
    pub(super) protocol: String,
    /// Its share of the calls; absent for 1.
    #[prost(uint32, optional, tag = "2")]
    pub(super) weight: Option<u32>,
    /// Its zone.
    #[prost(string, tag = "3")]
    pub(super) zone: String,
    /// Its version.
    #[prost(string, tag = "4")]
    pub(super) version: String,
    /// Whether it takes no calls.
    #[prost(bool, tag = "5")]
    pub(super) not_ready: bool,
    /// The app's own entries.
    #[prost(btree_map = "string, string", tag = "6")]
    pub(super) metadata: BTreeMap<String, String>,
    /// The capabilities that are unavailable at the moment.
    #[prost(string, repeated, tag = "7")]
    pub(super) unready: Vec<String>,
    /// Whether it has no metrics port.
    #[prost(bool, tag = "8")]
    pub(super) lacks_metrics: bool,
}

impl From<&App> for AppRow {
    fn from(app: &App) -> Self {
        let Profile { weight, zone, version, ready, unready, metadata } = &app.profile;
        Self {
            protocol: app.protocol.clone().unwrap_or_default(),
            weight: (*weight != 1).then_some(*weight),
            zone: zone.clone(),
            version: version.clone(),
            not_ready: !ready,
            metadata: metadata.clone(),
            unready: unready.iter().cloned().collect(),
            lacks_metrics: app.lacks_metrics,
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
            ready: !self.not_ready,
            unready: self.unready.into_iter().collect(),
            metadata: self.metadata,
        };
        let protocol = (!self.protocol.is_empty()).then_some(self.protocol);
        App { id, namespace, protocol, profile, lacks_metrics: self.lacks_metrics }
    }
}

/// How many processes have registered so far.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct StartsRow {
    #[prost(uint64, tag = "1")]
    pub(super) count: u64,
    /// Whether each of them has entered its apps in [`KNOWN_APPS`]. A release that does not do so drops this field when it counts.
    #[prost(bool, tag = "2")]
    pub(super) knows_all_apps: bool,
    /// The incarnation from which on all had release 0.5 or later. An earlier release drops this field when it counts.
    #[prost(uint64, optional, tag = "3")]
    pub(super) upgraded_since: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::{APPS, INSTANCES, watched_range};

    #[test]
    fn key_encoding_is_stable() {
        assert_eq!(&INSTANCES.key(&("a".to_owned(),))[..2], [3, 0]);
        let app = APPS.key(&("a".to_owned(), "prod".to_owned(), "shop".to_owned()));
        assert_eq!(&app[..2], [3, 1]);
        assert_eq!(APPS.decode_key(&app).unwrap().2, "shop");
        assert!(watched_range().contains(&app));
        assert!(watched_range().contains(&INSTANCES.key(&("z".to_owned(),))));
        assert!(!watched_range().contains(&[3, 2]));
        assert!(!watched_range().contains(&[2, 255, 255]));
    }
}

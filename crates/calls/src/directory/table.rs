//! An immutable snapshot of the directory: the instances of each app, and the apps that lost their last one recently.

use super::{
    Directory, Entry, HttpEndpoint, Instances, Member, Registered, RemoteInstances,
    lookup::EndpointChannel,
};
use crate::discovery::Endpoint;
use outrigger_kernel::AppName;
use outrigger_resilience::{WEIGHT_MAX, rollout::Split};
use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak},
};

/// The maximum number of apps remembered without an instance.
const ABSENT_APPS_MAX: usize = 1_000;

type Apps = HashMap<String, Arc<Instances>, foldhash::fast::RandomState>;
type AppsById = HashMap<String, Vec<Arc<Instances>>, foldhash::fast::RandomState>;

#[derive(Default)]
pub(super) struct Table {
    /// By `id.namespace`.
    pub(super) apps: Apps,
    /// The same by id alone, for those that have an instance and that an address without a namespace names as it is.
    pub(super) by_id: AppsById,
    /// By `id.namespace`, for the apps of this process only.
    pub(super) hosted: Apps,
    /// Apps that have lost their last instance; they may only be restarting.
    pub(super) absent: Apps,
    /// Apps of this process that accept no new calls.
    pub(super) leaving: HashSet<String>,
    pub(super) endpoints: HashMap<String, Arc<HttpEndpoint>>,
    pub(super) splits: Arc<HashMap<String, Arc<Split>>>,
}

impl Table {
    /// The table that succeeds `self`, built from `registered`, for `directory`.
    pub(super) fn next(&self, registered: &Registered, directory: &Weak<Directory>) -> Self {
        let no_remote_apps = HashMap::new();
        let apps = || registered.apps.iter().filter(|entry| !entry.leaving);
        let hosted = registered.instances(apps(), &no_remote_apps, directory);
        let leaving = registered.apps.iter().filter(|entry| entry.leaving);
        let leaving = leaving.map(|entry| key(&entry.app_id, &entry.namespace)).collect();
        let apps = if registered.peers.is_empty() && registered.elsewhere.is_empty() {
            hosted.clone()
        } else {
            // This process's instances come first: their access lists are the ones that apply here.
            registered.instances(apps().chain(&registered.peers), &registered.elsewhere, directory)
        };

        let absent = self.absent(&apps);
        let named = |endpoint: &Arc<HttpEndpoint>| (endpoint.name.clone(), Arc::clone(endpoint));
        let endpoints = registered.endpoints.iter().map(named).collect();
        let by_id = by_id(&apps, &endpoints);
        let splits = Arc::clone(&registered.splits);
        Self { apps, by_id, hosted, absent, leaving, endpoints, splits }
    }

    /// The apps of this table that have no instance in `apps`.
    fn absent(&self, apps: &Apps) -> Apps {
        let is_absent = |key: &String| apps.get(key).is_none_or(|app| app.channels().is_empty());
        let left = self.apps.iter().filter(|(key, _)| is_absent(key));
        let left = left.filter_map(|(key, app)| Some((key.clone(), Arc::new(app.left()?))));
        let before = self.absent.iter().filter(|(key, app)| is_absent(key) && app.may_return());
        let before = before.map(|(key, app)| (key.clone(), Arc::clone(app)));
        left.chain(before).take(ABSENT_APPS_MAX).collect()
    }
}

/// See [`Table::by_id`]. An endpoint hides an app of its name.
fn by_id(apps: &Apps, endpoints: &HashMap<String, Arc<HttpEndpoint>>) -> AppsById {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let mut by_id = AppsById::default();
    for app in apps.values() {
        let id = app.app_id();
        let is_address =
            !id.is_empty() && id.bytes().all(is_plain) && !app.namespace().contains('.');
        if is_address && !app.channels().is_empty() && !endpoints.contains_key(id) {
            by_id.entry(id.to_owned()).or_default().push(Arc::clone(app));
        }
    }
    by_id
}

impl Registered {
    fn instances<'a>(
        &'a self,
        entries: impl Iterator<Item = &'a Entry>,
        elsewhere: &'a HashMap<String, RemoteInstances>,
        directory: &Weak<Directory>,
    ) -> Apps {
        let mut apps: HashMap<String, (&str, &str, Vec<Member>)> = HashMap::new();
        let own_zone = self.zone.as_ref().or(self.own_zone.as_ref());
        for Entry { app_id, namespace, channel, weight, zone, .. } in entries {
            let app = apps.entry(key(app_id, namespace));
            let (.., members) = app.or_insert_with(|| (app_id, namespace, Vec::new()));
            // An instance on this machine is local, unless both it and the caller have a zone and the zones differ.
            let here = own_zone.is_none() || zone.is_none() || own_zone == zone.as_ref();
            let zone = if here { None } else { zone.clone() };
            let member = |channel| Member { channel, weight: *weight, priority: 0, zone, here };
            members.extend(channel.clone().map(member));
        }

        for (key, RemoteInstances { app: found, discovered }) in elsewhere {
            // An app whose lookup has found nothing stays unknown.
            if !apps.contains_key(key) && discovered.is_empty() {
                continue;
            }
            let app = apps.entry(key.clone());
            let (.., members) =
                app.or_insert_with(|| (found.app_id(), found.namespace(), Vec::new()));
            members.extend(discovered.iter().map(Member::elsewhere));
        }

        let made = |(key, (app_id, namespace, members)): (String, (&str, &str, _))| {
            let lookup = elsewhere.get(&key).map(|found| Arc::clone(&found.app));
            let zone = own_zone.cloned();
            let mut app = Instances::new(app_id, namespace, members, zone, lookup);
            app.split = self.splits.get(&key).cloned();
            (key, Arc::new(app.in_directory(Weak::clone(directory))))
        };
        apps.into_iter().map(made).collect()
    }
}

impl Member {
    fn elsewhere(remote: &Endpoint<EndpointChannel>) -> Self {
        let EndpointChannel(channel) = &remote.at;
        let channel = Arc::clone(channel);
        let weight = remote.weight.min(WEIGHT_MAX);
        let priority = remote.priority;
        let zone = remote.zone.clone();
        Self { channel, weight, priority, zone, here: false }
    }
}

/// The key `id.namespace`. An app without a namespace is in `default`, and can be called by that full name.
pub(crate) fn key(app_id: &str, namespace: &str) -> String {
    AppName::new(namespace, app_id).address()
}

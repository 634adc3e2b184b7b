//! An immutable snapshot of the directory: the instances of each app, and the apps that lost their last one recently.

use super::{
    DEFAULT, Directory, Elsewhere, Entry, HttpEndpoint, Instances, Member, Registered, key,
};
use crate::discovery::{Endpoint, EndpointAddress};
use outrigger_resilience::WEIGHT_MAX;
use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak},
};

/// Most apps that are remembered though they have no instance any more.
const AWAY_MAX: usize = 1_000;

type Apps = HashMap<String, Arc<Instances>>;

#[derive(Default)]
pub(super) struct Table {
    /// By `id.namespace`.
    pub(super) apps: Apps,
    /// The same without what other processes host.
    pub(super) hosted: Apps,
    /// Those that had an instance before and have none: they may only be starting again.
    away: Apps,
    /// Apps of this process that take no new calls.
    pub(super) leaving: HashSet<String>,
    pub(super) endpoints: HashMap<String, Arc<HttpEndpoint>>,
}

impl Table {
    /// What follows from `registered` after `self`, in the directory `own`.
    pub(super) fn next(&self, registered: &Registered, own: &Weak<Directory>) -> Self {
        let nowhere = HashMap::new();
        let apps = || registered.apps.iter().filter(|entry| !entry.leaving);
        let hosted = registered.instances(apps(), &nowhere, own);
        let leaving = registered.apps.iter().filter(|entry| entry.leaving);
        let leaving = leaving.map(|entry| key(&entry.app_id, &entry.namespace)).collect();
        let apps = match registered.peers.is_empty() && registered.elsewhere.is_empty() {
            true => hosted.clone(),
            // Those of this process first: theirs are the access lists that hold here.
            false => {
                registered.instances(apps().chain(&registered.peers), &registered.elsewhere, own)
            }
        };
        let away = self.away(&apps);
        let named = |endpoint: &Arc<HttpEndpoint>| (endpoint.name.clone(), Arc::clone(endpoint));
        let endpoints = registered.endpoints.iter().map(named).collect();
        Self { apps, hosted, away, leaving, endpoints }
    }

    /// Those of before that have no instance among `apps`.
    fn away(&self, apps: &Apps) -> Apps {
        let is_away = |key: &String| apps.get(key).is_none_or(|app| app.channels().is_empty());
        let left = self.apps.iter().filter(|(key, _)| is_away(key));
        let left = left.filter_map(|(key, app)| Some((key.clone(), Arc::new(app.left()?))));
        let before = self.away.iter().filter(|(key, app)| is_away(key) && app.may_return());
        let before = before.map(|(key, app)| (key.clone(), Arc::clone(app)));
        left.chain(before).take(AWAY_MAX).collect()
    }

    /// An app by `id.namespace`: as it is, or as it was a moment ago if it has no instance now.
    pub(super) fn app(&self, key: &str) -> Option<&Arc<Instances>> {
        let known = self.apps.get(key);
        if known.is_some_and(|app| !app.channels().is_empty()) {
            return known;
        }
        self.away.get(key).filter(|app| app.may_return()).or(known)
    }

    /// An app of this machine, whatever its namespace: that without a name first, then by the alphabet.
    pub(super) fn of_any_namespace(&self, app_id: &str) -> Option<&Arc<Instances>> {
        let is_here = |app: &&Arc<Instances>| app.app_id() == app_id && app.is_of_this_machine();
        let order = |app: &&Arc<Instances>| {
            (app.channels().is_empty(), !app.is_of(DEFAULT), app.namespace().to_owned())
        };
        self.apps.values().chain(self.away.values()).filter(is_here).min_by_key(order)
    }
}

impl Registered {
    fn instances<'a>(
        &'a self,
        entries: impl Iterator<Item = &'a Entry>,
        elsewhere: &'a HashMap<String, Elsewhere>,
        own: &Weak<Directory>,
    ) -> Apps {
        let mut apps: HashMap<String, (&str, &str, Vec<Member>)> = HashMap::new();
        let own_zone = self.zone.as_ref().or(self.own_zone.as_ref());
        for Entry { app_id, namespace, channel, weight, zone, .. } in entries {
            let app = apps.entry(key(app_id, namespace));
            let (.., members) = app.or_insert_with(|| (app_id, namespace, Vec::new()));
            // One of this machine is near, unless both it and its caller name a zone, and another one.
            let here = own_zone.is_none() || zone.is_none() || own_zone == zone.as_ref();
            let zone = zone.clone().filter(|_| !here);
            let member = |channel| Member { channel, weight: *weight, priority: 0, zone, here };
            members.extend(channel.clone().map(member));
        }
        for (key, Elsewhere { app: found, discovered }) in elsewhere {
            // One that is looked for and not found is not known.
            if !apps.contains_key(key) && discovered.is_empty() {
                continue;
            }
            let app = apps.entry(key.clone());
            let (.., members) =
                app.or_insert_with(|| (found.app_id(), found.namespace(), Vec::new()));
            members.extend(discovered.iter().filter_map(Member::elsewhere));
        }
        let made = |(key, (app_id, namespace, members)): (String, (&str, &str, _))| {
            let lookup = elsewhere.get(&key).map(|found| Arc::clone(&found.app));
            let zone = own_zone.cloned();
            let app = Instances::new(app_id, namespace, members, zone, lookup);
            (key, Arc::new(app.known_to(Weak::clone(own))))
        };
        apps.into_iter().map(made).collect()
    }
}

impl Member {
    fn elsewhere(remote: &Endpoint) -> Option<Self> {
        let EndpointAddress::Channel(channel) = &remote.at else { return None };
        let (channel, weight) = (Arc::clone(channel), remote.weight.min(WEIGHT_MAX));
        let (priority, zone) = (remote.priority, remote.zone.clone());
        Some(Self { channel, weight, priority, zone, here: false })
    }
}

//! Watches the resources and the Secrets that they refer to, and publishes what follows from them.

use super::{
    Resources, packed,
    tracked::{Secrets, Standing, TrackedResource, Unresolved},
    view::Entry,
};
use crate::{
    api::{self, Api, Kind, SECRET},
    definitions::{KINDS, SUBSCRIPTION},
    gateways::Gateways,
    watch::{ReferredObjects, Selection, Watched, any_changed},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The pause after a change, so that the objects of one `kubectl apply` mostly arrive together.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// How many Secrets of one namespace are watched.
const SECRETS_MAX: usize = 1000;
/// These reach a gateway among its files.
const GATEWAY_KINDS: [&str; 2] = ["RoutePolicy", "Composition"];

pub(super) async fn run(resources: Arc<Resources>, gateways: Arc<Gateways>) {
    let context = &resources.context;
    let mut follower = Follower::default();
    for kind in KINDS {
        if !GATEWAY_KINDS.contains(&kind.name) {
            let selection = Selection { trim: Some(packed::pack), ..Selection::default() };
            follower.kinds.insert(kind, context.api.watch(kind, selection));
        }
    }

    for (kind, watched) in &follower.kinds {
        if *kind != SUBSCRIPTION {
            watched.synced().await;
        }
    }

    // To list Subscriptions, the API server may need a ready replica for their conversion.
    resources.listed.notify_one();
    follower.kinds[&SUBSCRIPTION].synced().await;
    let mut namespaces = context.namespaces.clone();
    let mut files = gateways.files();
    files.mark_changed();

    let mut of_gateways = Vec::new();
    loop {
        if files.has_changed().unwrap_or(false) {
            of_gateways.clear();
            for (app, of_gateway) in files.borrow_and_update().iter() {
                let app = app.name();
                let entry = Entry::of_gateway(app.id(), of_gateway);
                of_gateways.push((app.namespace().to_owned(), Arc::new(entry)));
            }
        }
        follower.watches().into_iter().for_each(Watched::mark_seen);

        let (standings, skipped) = follower.scan(&resources).await;
        publish(&resources, standings, &of_gateways, skipped);
        tokio::select! {
            () = any_changed(follower.watches()) => {}
            () = namespaces.changed() => {}
            Ok(()) = files.changed() => files.mark_changed(),
        }
        context.world.sleep(DEBOUNCE).await;
    }
}

fn publish(
    resources: &Resources,
    standings: Vec<Arc<Standing>>,
    of_gateways: &[(String, Arc<Entry>)],
    skipped: BTreeSet<String>,
) {
    let mut entries = BTreeMap::<String, Vec<_>>::new();
    for standing in &standings {
        let namespace = api::namespace(&standing.object).to_owned();
        entries.entry(namespace).or_default().push(Arc::clone(&standing.entry));
    }
    for (namespace, entry) in of_gateways {
        entries.entry(namespace.clone()).or_default().push(Arc::clone(entry));
    }

    let present = resources.views.borrow().clone();
    let is_first = present.is_none();
    let next = present.unwrap_or_default().next(entries, skipped);
    if is_first || next.is_some() {
        resources.views.send_replace(Some(Arc::new(next.unwrap_or_default())));
    }
    resources.standings.send_replace(standings);
}

#[derive(Default)]
struct Follower {
    kinds: BTreeMap<Kind, Watched>,
    /// By uid.
    tracked: BTreeMap<String, TrackedResource>,
    secrets: ReferredObjects,
}

impl Follower {
    fn watches(&mut self) -> Vec<&mut Watched> {
        self.kinds.values_mut().chain(self.secrets.watches_mut()).collect()
    }

    /// The standing of each served resource, and the namespaces of the others.
    async fn scan(&mut self, resources: &Resources) -> (Vec<Arc<Standing>>, BTreeSet<String>) {
        let context = &resources.context;
        let mut earlier = std::mem::take(&mut self.tracked);
        let mut secrets_in_use = BTreeMap::<String, BTreeSet<String>>::new();
        let mut standings = Vec::new();
        let mut skipped = BTreeSet::new();
        for (kind, watched) in &self.kinds {
            for object in watched.all() {
                let namespace = api::namespace(&object);
                if !context.namespaces.is_served(namespace) {
                    skipped.insert(namespace.to_owned());
                    continue;
                }
                let uid = object["metadata"]["uid"].as_str().unwrap_or_default();
                let mut tracked =
                    earlier.remove(uid).unwrap_or_else(|| TrackedResource::new(*kind));
                if tracked.update(&object, resources.check) {
                    // Reading thousands of documents must not hold up the webhooks.
                    tokio::task::yield_now().await;
                }

                let secrets = read_secrets(
                    &context.api,
                    &mut self.secrets,
                    namespace,
                    tracked.secret_names(),
                    secrets_in_use.entry(namespace.to_owned()).or_default(),
                );
                standings.push(tracked.standing(secrets));
                self.tracked.insert(uid.to_owned(), tracked);
            }
        }

        self.secrets.retain(|_, namespace, name| {
            secrets_in_use.get(namespace).is_some_and(|names| names.contains(name))
        });
        (standings, skipped)
    }
}

/// What is known of the Secrets `names`. They are added to those that the namespace has `in_use`, up to its limit.
fn read_secrets(
    api: &Api,
    watches: &mut ReferredObjects,
    namespace: &str,
    names: BTreeSet<String>,
    in_use: &mut BTreeSet<String>,
) -> Secrets {
    let mut secrets = Secrets::new();
    for name in names {
        if in_use.len() >= SECRETS_MAX && !in_use.contains(&name) {
            secrets.insert(name, Err(Unresolved::TooMany(SECRETS_MAX)));
            continue;
        }
        in_use.insert(name.clone());
        let watched = watches.watch(api, SECRET, namespace, &name);
        let secret = if watched.is_synced() {
            Ok(watched.get(namespace, &name))
        } else {
            Err(Unresolved::Pending(name.clone()))
        };
        secrets.insert(name, secret);
    }
    secrets
}

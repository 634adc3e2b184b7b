//! The routes of one Gateway: which version of each is served, and by which listeners.

use super::{
    Planner,
    budget::{self, Budget, GATEWAY_BYTES_MAX, size_of_files},
    closing::guarded_matches,
    model::Gateway,
    route::{Route, files_of},
    status::{Refusal, condition},
};
use crate::{
    api::items,
    gateway_marks::GATEWAY,
    gateways::{cluster::Key, compiler::Mistake, documents::Files},
    last_good,
    status::Condition,
};
use serde_json::{Value, json};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The current version of a route that concerns a gateway.
struct Candidate<'a> {
    route: Route,
    object: &'a Value,
    /// Those of its `parentRefs` that name the gateway, by their indexes.
    parents: BTreeMap<usize, &'a Value>,
}

impl<'a> Planner<'a> {
    /// Returns all files of `gateway`.
    pub(super) fn routes(&mut self, gateway: &mut Gateway<'_>) -> Result<Files, Mistake> {
        // Each namespace gets an equal share of what the smaller ones have left.
        let mut namespaces = Vec::from_iter(self.candidates(gateway).into_values());
        namespaces.sort_by_cached_key(|unranked| {
            let admitted = unranked
                .iter()
                .map(|candidate| &candidate.route)
                .filter(|route| !route.rules.is_empty());
            Reverse(size_of_files(&files_of(gateway, admitted)))
        });

        let mut bytes_left = GATEWAY_BYTES_MAX;
        let mut routes = Vec::new();
        while let Some(mut candidates) = namespaces.pop() {
            candidates
                .sort_by(|one, other| one.route.resolved.rank.cmp(&other.route.resolved.rank));
            let share = bytes_left / (namespaces.len() + 1);
            let mut budget = Budget::new(share);
            let mut of_namespace = Vec::from_iter(
                candidates
                    .into_iter()
                    .filter_map(|candidate| self.route(gateway, candidate, &mut budget)),
            );
            let mut bytes = size_of_files(
                &of_namespace.iter().flat_map(|route| route.files(gateway)).collect(),
            );

            // Closed rules may exceed the share by half. They cannot be left out, except together with the open ones.
            if bytes > share + share / 2 {
                of_namespace.iter_mut().for_each(|route| self.withdraw(route));
                bytes = 0;
            }
            bytes_left -= bytes.min(share);
            routes.extend(of_namespace);
        }

        if gateway.files.is_empty() {
            return Ok(Files::new());
        }
        self.close_bypasses(gateway, &mut routes)?;
        Ok(files_of(gateway, routes.iter().filter(|route| !route.listeners.is_empty())))
    }

    /// By namespace. A guarded route none of whose Gateways exists may have been meant for this one.
    fn candidates(&self, gateway: &Gateway<'_>) -> BTreeMap<&'a str, Vec<Candidate<'a>>> {
        let cluster = self.cluster;
        let mut by_namespace = BTreeMap::<_, Vec<_>>::new();
        for (key, object) in cluster.routes() {
            let parent_refs = items(&object["spec"]["parentRefs"]);
            let target = |parent: &Value| key.target(parent, &[GATEWAY]);
            let parents = BTreeMap::from_iter(
                parent_refs
                    .iter()
                    .enumerate()
                    .filter(|(_, parent)| target(parent).as_ref() == Some(gateway.key)),
            );

            let is_orphan = parent_refs.iter().all(|parent| {
                target(parent).is_some_and(|target_key| cluster.get(&target_key).is_none())
            });
            if parents.is_empty() && !is_orphan {
                continue;
            }

            let mut route = self.translate_route(gateway, key, object, &object["spec"]);
            if !self.is_admitted(gateway, key) {
                route.rules.clear();
            }
            if !is_orphan || !guarded_matches(&route).is_empty() {
                by_namespace.entry(key.namespace.as_str()).or_default().push(Candidate {
                    route,
                    object,
                    parents,
                });
            }
        }
        by_namespace
    }

    fn is_admitted(&self, gateway: &Gateway<'_>, route: &Key) -> bool {
        gateway.listeners.iter().any(|listener| self.admits(gateway, listener, &route.namespace))
    }

    fn withdraw(&mut self, route: &mut Route) {
        route.listeners.clear();
        for (index, conditions) in self.parents.get_mut(&route.key).into_iter().flatten() {
            if route.parents.contains(index) {
                conditions.retain(|condition| condition.kind != "Accepted");
                conditions.push(condition("Accepted", Some(&budget::exceeded())));
            }
        }
    }

    /// Also returns a route that has missed all listeners, since its policies still say what must not be open.
    fn route(
        &mut self,
        gateway: &mut Gateway<'_>,
        candidate: Candidate<'_>,
        budget: &mut Budget,
    ) -> Option<Route> {
        let Candidate { mut route, object, parents } = candidate;
        let key = &route.key.clone();
        let mut resolved_refs = condition("ResolvedRefs", route.unresolved.as_ref());
        if resolved_refs.holds {
            resolved_refs.message.clone_from(&route.advice);
        }

        let mut refusal = None;
        if self.is_admitted(gateway, key) {
            refusal = self.fit(gateway, &route, budget).err();
            if !parents.is_empty() {
                *self.valid_routes.entry(key.clone()).or_insert(true) &= refusal.is_none();
            }
        }

        if let Some(refusal) = &mut refusal {
            let earlier = last_good::read(object)
                .map(|last_good| self.translate_route(gateway, key, object, &last_good["spec"]))
                .filter(|route| self.fit(gateway, route, budget).is_ok());
            if earlier.is_some() {
                refusal.note_last_good();
            }
            route = self.substitute(gateway, route, earlier);
        }

        let spec = json!({"hostnames": route.hostnames, "rules": route.rules});
        let mut listeners = BTreeSet::new();
        for (index, parent) in &parents {
            let attachment = self.attach(gateway, key, &spec, parent);
            if let Ok(attachment) = &attachment {
                listeners.extend(attachment.listeners.iter().copied());
            }

            let accepted = match (&attachment, &refusal) {
                (_, Some(refusal)) | (Err(refusal), None) => condition("Accepted", Some(refusal)),
                (Ok(attachment), None) => {
                    route.parents.push(*index);
                    Condition::new("Accepted", true, "Accepted", attachment.note)
                }
            };
            self.parents
                .entry(key.clone())
                .or_default()
                .insert(*index, vec![accepted, resolved_refs.clone()]);
        }

        for index in listeners {
            let listener = &mut gateway.listeners[index];
            listener.attached_routes += usize::from(refusal.is_none());
            if listener.is_served {
                route.listeners.insert(listener.name().to_owned());
            }
        }
        (!route.rules.is_empty()).then_some(route)
    }

    /// Checks a route, and takes room for it.
    fn fit(
        &mut self,
        gateway: &Gateway<'_>,
        route: &Route,
        budget: &mut Budget,
    ) -> Result<(), Refusal> {
        // With all listeners, so that the document which pods get is not larger than the one that was checked.
        let listeners =
            gateway.listeners.iter().map(|listener| listener.name().to_owned()).collect();
        let route = Route { listeners, ..route.clone() };
        self.compiler.check(&files_of(gateway, [&route]))?;
        budget.take(route.files(gateway))
    }
}

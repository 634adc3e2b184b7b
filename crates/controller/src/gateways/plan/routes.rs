//! The routes of one Gateway: which version of each is served, with all its names resolved.

use super::{
    Planner,
    closing::{closed, closing_policy},
    gateway::Gateway,
    status::{Reason, Refusal, condition},
};
use crate::{
    api::items,
    gateways::{
        cluster::{GATEWAY, GRPC_ROUTE, HTTP_ROUTE, Key, members, text},
        documents::{self, Files},
    },
    resources::last_good,
    status::Condition,
};
use outrigger_gateway::resolved::Resolved;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// What the routes of one gateway may fill, which leaves room in the feed for closed rules.
const BYTES_MAX: usize = 4 << 20;
const FILES_MAX: usize = 3_000;
/// No listener can have this name.
const NO_LISTENER: &str = "_none";

/// A route as one gateway gets it.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) key: Key,
    /// The name of its document, which metrics and traces show.
    pub(super) name: String,
    pub(super) listeners: BTreeSet<String>,
    pub(super) hostnames: Value,
    pub(super) rules: Vec<Value>,
    pub(super) resolved: Resolved,
    /// The policies and compositions of its rules.
    pub(super) needs: Files,
    /// The first reference that could not be resolved.
    pub(super) unresolved: Option<Refusal>,
    /// What the owner has to do beyond the Gateway API.
    pub(super) advice: String,
    /// The indexes of its `parentRefs` that are accepted.
    pub(super) parents: Vec<usize>,
}

impl Route {
    pub(super) fn path(&self) -> String {
        documents::path_of(self.key.kind, &self.name)
    }

    pub(super) fn files(&self, gateway: &Gateway<'_>) -> Files {
        // Without parents it would belong to all listeners.
        let none = self.listeners.is_empty().then_some(NO_LISTENER);
        let listeners = self.listeners.iter().map(String::as_str).chain(none);
        let parents: Value =
            listeners.map(|it| json!({"name": gateway.key.name, "sectionName": it})).collect();
        let rules: Value = self.rules.iter().map(without_empty_fields).collect();
        let spec = json!({"parentRefs": parents, "hostnames": self.hostnames, "rules": rules});
        let mut files = documents::document(
            self.key.kind,
            &self.name,
            &self.resolved,
            &without_empty_fields(&spec),
        );
        files.extend(self.needs.clone());
        files
    }

    fn note<T>(&mut self, result: Result<T, Refusal>) -> Option<T> {
        if let Err(refusal) = &result {
            self.unresolved.get_or_insert_with(|| refusal.clone());
        }
        result.ok()
    }
}

/// In a file these look like the remains of a template, and are refused. In Kubernetes they mean the same as no field.
fn without_empty_fields(object: &Value) -> Value {
    let filled = members(object)
        .filter(|(_, it)| !it.is_null() && !it.as_array().is_some_and(Vec::is_empty));
    filled.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The files of `gateway` with these routes.
pub(super) fn files_of<'r>(
    gateway: &Gateway<'_>,
    routes: impl IntoIterator<Item = &'r Route>,
) -> Files {
    let mut files = gateway.files.clone();
    files.extend(closing_policy());
    files.extend(routes.into_iter().flat_map(|it| it.files(gateway)));
    files
}

/// The files that a gateway has so far.
#[derive(Default)]
struct Budget {
    paths: BTreeSet<String>,
    bytes: usize,
}

impl Budget {
    fn take(&mut self, mut files: Files) -> Result<(), Refusal> {
        files.retain(|path, _| !self.paths.contains(path));
        let bytes = self.bytes + files.values().map(bytes::Bytes::len).sum::<usize>();
        if bytes > BYTES_MAX || self.paths.len() + files.len() > FILES_MAX {
            let why = format!(
                "the Gateway is full: it takes {FILES_MAX} routes, policies and files, with {} MiB in all",
                BYTES_MAX >> 20
            );
            return Err(Reason::UnsupportedValue.because(why));
        }
        self.bytes = bytes;
        self.paths.extend(files.into_keys());
        Ok(())
    }
}

/// As the Gateway API breaks ties: by age, and then by namespace and name.
fn rank(key: &Key, object: &Value) -> String {
    format!("{} {}/{}", text(&object["metadata"]["creationTimestamp"]), key.namespace, key.name)
}

impl Planner<'_> {
    /// Returns all files of `gateway`.
    pub(super) fn routes(&mut self, gateway: &mut Gateway<'_>) -> Files {
        let cluster = self.cluster;
        let mut candidates = Vec::new();
        for (key, object) in cluster.all(HTTP_ROUTE).chain(cluster.all(GRPC_ROUTE)) {
            let parents = items(&object["spec"]["parentRefs"]).iter().enumerate();
            let parents = BTreeMap::from_iter(
                parents.filter(|(_, it)| key.target(it, &[GATEWAY]).as_ref() == Some(gateway.key)),
            );
            if !parents.is_empty() {
                candidates.push((key, object, parents));
            }
        }
        candidates.sort_by_cached_key(|(key, object, _)| rank(key, object));
        let mut budget = Budget::default();
        let mut routes = Vec::new();
        for (key, object, parents) in candidates {
            routes.extend(self.route(gateway, key, object, &parents, &mut budget));
        }
        if gateway.files.is_empty() {
            return Files::new();
        }
        self.close_bypasses(gateway, &mut routes);
        files_of(gateway, routes.iter().filter(|it| !it.listeners.is_empty()))
    }

    /// Also returns a route that has missed all listeners, since its policies still say what must not be open.
    fn route(
        &mut self,
        gateway: &mut Gateway<'_>,
        key: &Key,
        object: &Value,
        parents: &BTreeMap<usize, &Value>,
        budget: &mut Budget,
    ) -> Option<Route> {
        let mut route = self.translate_route(gateway, key, object, &object["spec"]);
        let mut resolved_refs = condition("ResolvedRefs", route.unresolved.as_ref());
        if resolved_refs.holds {
            resolved_refs.message.clone_from(&route.advice);
        }
        let mut refusal = None;
        if gateway.listeners.iter().any(|it| self.admits(gateway, it, &key.namespace)) {
            refusal = self.fit(gateway, &route, budget).err();
            *self.valid_routes.entry(key.clone()).or_insert(true) &= refusal.is_none();
        } else {
            route.rules.clear();
        }
        if let Some(refusal) = &mut refusal {
            let earlier = last_good::read(object)
                .map(|it| self.translate_route(gateway, key, object, &it["spec"]))
                .filter(|it| self.fit(gateway, it, budget).is_ok());
            if earlier.is_some() {
                refusal.note_last_good();
            }
            route = self.substitute(gateway, route, earlier);
        }
        let spec = json!({"hostnames": route.hostnames, "rules": route.rules});
        let mut listeners = BTreeSet::new();
        for (index, parent) in parents {
            let attachment = self.attach(gateway, key, &spec, parent);
            listeners.extend(attachment.iter().flat_map(|it| &it.listeners).copied());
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
        let listeners = gateway.listeners.iter().map(|it| it.name().to_owned()).collect();
        let files = files_of(gateway, [&Route { listeners, ..route.clone() }]);
        self.compiler.check(&files)?;
        budget.take(files)
    }

    fn translate_route(
        &self,
        gateway: &Gateway<'_>,
        key: &Key,
        object: &Value,
        spec: &Value,
    ) -> Route {
        let is_local = key.namespace == gateway.key.namespace;
        let mut route = Route {
            key: key.clone(),
            name: if is_local { key.name.clone() } else { key.qualified() },
            listeners: BTreeSet::new(),
            hostnames: spec["hostnames"].clone(),
            rules: Vec::new(),
            resolved: Resolved::default(),
            needs: Files::new(),
            unresolved: None,
            advice: String::new(),
            parents: Vec::new(),
        };
        route.resolved.rank = rank(key, object);
        for rule in items(&spec["rules"]) {
            let rule = self.translate_rule(gateway, &mut route, rule);
            route.rules.push(rule);
        }
        route
    }

    /// The last good version is in an annotation, which no schema has checked. So this relies on no shape, and replaces each field
    /// that can have a name in all its spellings, since the loader ignores case.
    fn translate_rule(&self, gateway: &Gateway<'_>, route: &mut Route, rule: &Value) -> Value {
        let mut filters = Vec::new();
        let mut lacks_policy = false;
        for filter in items(&rule["filters"]) {
            let kind = text(&filter["type"]);
            if kind.eq_ignore_ascii_case("ExtensionRef") {
                let name = self.use_policy(gateway, route, &filter["extensionRef"]);
                let name = route.note(name);
                lacks_policy |= name.is_none();
                filters.push(json!({"type": "ExtensionRef", "extensionRef": {"name": name}}));
            } else if kind.eq_ignore_ascii_case("RequestMirror") {
                let mut mirror = without(&filter["requestMirror"], &["backendRef"]);
                let backend =
                    self.backend(gateway, route, &filter["requestMirror"]["backendRef"], false);
                let Some(backend) = route.note(backend) else { continue };
                mirror["backendRef"] = backend;
                filters.push(json!({"type": "RequestMirror", "requestMirror": mirror}));
            } else {
                let mut filter = without(filter, &["type"]);
                filter["type"] = kind.into();
                filters.push(filter);
            }
        }
        let mut backends = Vec::new();
        for reference in items(&rule["backendRefs"]) {
            let backend =
                self.backend(gateway, route, reference, !rule["sessionPersistence"].is_null());
            let mut backend = route.note(backend).unwrap_or_else(|| {
                let name = format!("_missing_{}", route.name);
                route.resolved.missing.insert(name.clone());
                json!({"name": name})
            });
            backend["weight"] = reference["weight"].clone();
            backend["filters"] = reference["filters"].clone();
            backends.push(without_empty_fields(&backend));
        }
        let mut translated = without(rule, &["filters", "backendRefs"]);
        translated["filters"] = filters.into();
        translated["backendRefs"] = backends.into();
        if lacks_policy { closed(&translated) } else { translated }
    }
}

/// A copy of `object` without any spelling of `fields`.
fn without(object: &Value, fields: &[&str]) -> Value {
    let others =
        members(object).filter(|(name, _)| !fields.iter().any(|it| it.eq_ignore_ascii_case(name)));
    others.map(|(name, value)| (name.clone(), value.clone())).collect()
}

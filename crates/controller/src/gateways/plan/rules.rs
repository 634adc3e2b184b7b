//! One version of a route, with all names in its rules resolved.

use super::{
    Planner,
    model::Gateway,
    route::{Route, closed, without_empty_fields},
    status::{Reason, Refusal},
};
use crate::{
    api::{SERVICE, items},
    gateways::{
        cluster::{COMPOSITION, ENDPOINT, GRPC_ROUTE, Key, members, text},
        documents::Files,
    },
};
use outrigger_gateway::resolved::Resolved;
use outrigger_resources::gateway::TcpRoute;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// As the Gateway API breaks ties: by age, and then by namespace and name.
fn rank(key: &Key, object: &Value) -> String {
    format!("{} {}/{}", text(&object["metadata"]["creationTimestamp"]), key.namespace, key.name)
}

impl Planner<'_> {
    pub(super) fn translate_route(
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
            annotations: Map::new(),
            needs: Files::new(),
            unresolved: None,
            advice: String::new(),
            parents: Vec::new(),
        };
        route.resolved.rank = rank(key, object);
        if route.is_tcp() {
            self.translate_tcp_route(gateway, &mut route, object, spec);
            return route;
        }

        // For the loader to refuse: its author takes the route for guarded.
        let annotation = TcpRoute::POLICY_ANNOTATION;
        if let Some(policy) = object["metadata"]["annotations"].get(annotation) {
            route.annotations.insert(annotation.to_owned(), policy.clone());
        }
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

    /// The reference that pods get.
    fn backend(
        &self,
        gateway: &Gateway<'_>,
        route: &mut Route,
        reference: &Value,
        has_sessions: bool,
    ) -> Result<Value, Refusal> {
        let Some(key) = route.key.target(reference, &[SERVICE, ENDPOINT, COMPOSITION]) else {
            let why = format!(
                "the backend {} must be a Service, an HTTPEndpoint of dapr.io or a Composition of outrigger.dev",
                reference["name"]
            );
            return Err(Reason::InvalidKind.because(why));
        };
        self.permit(&route.key, &key)?;

        let port = &reference["port"];
        let name = if key.kind == COMPOSITION {
            return self.use_composition(gateway, route, &key);
        } else if key.kind == ENDPOINT {
            self.endpoint(gateway, &key)?
        } else if let Some(id) = self.app_behind(&key, port) {
            self.address_of_app(gateway, route, &key.namespace, id)?
        } else {
            let service = self.service(&key, port, route.key.kind == GRPC_ROUTE)?;
            if has_sessions {
                return Err(Reason::UnsupportedValue
                    .because(format!("sessionPersistence needs an app, and {key} is none")));
            }
            let name =
                format!("{}_{port}{}", key.qualified(), if service.is_http2 { "_h2c" } else { "" });
            route.resolved.services.insert(name.clone(), service);
            name
        };
        Ok(json!({"name": name}))
    }
}

/// A copy of `object` without any spelling of `fields`.
fn without(object: &Value, fields: &[&str]) -> Value {
    let others = members(object)
        .filter(|(name, _)| !fields.iter().any(|field| field.eq_ignore_ascii_case(name)));
    others.map(|(name, value)| (name.clone(), value.clone())).collect()
}

//! The rule and the policy of a `TCPRoute` or a `TLSRoute`, with all names resolved.

use super::{
    Planner,
    model::Gateway,
    route::{Route, without_empty_fields},
    status::{Reason, Refusal},
};
use crate::{
    api::{SERVICE, items},
    gateways::cluster::{TCP_ROUTE, TLS_ROUTE, members},
};
use outrigger_resources::gateway::TcpRoute;
use serde_json::{Value, json};

/// The name of a backend whose share of the connections is rejected. No Service can have it.
const MISSING: &str = "_missing";

impl Route {
    pub(super) fn is_tcp(&self) -> bool {
        [TCP_ROUTE.name, TLS_ROUTE.name].contains(&self.key.kind.name)
    }

    /// A reference to a backend whose share of the connections is rejected.
    pub(super) fn missing_tcp_backend(&mut self) -> Value {
        self.resolved.missing.insert(MISSING.to_owned());
        json!({"name": MISSING, "port": 1})
    }
}

impl Planner<'_> {
    /// The policy is always that of the current `object`, even with the `spec` of its last good version.
    pub(super) fn translate_tcp_route(
        &self,
        gateway: &Gateway<'_>,
        route: &mut Route,
        object: &Value,
        spec: &Value,
    ) {
        let annotations = &object["metadata"]["annotations"];
        // For the loader to refuse.
        let unknown =
            members(annotations).filter(|(name, _)| TcpRoute::is_unknown_annotation(name));
        route.annotations.extend(unknown.map(|(name, value)| (name.clone(), value.clone())));

        let mut lacks_policy = false;
        if let Some(written) = annotations.get(TcpRoute::POLICY_ANNOTATION) {
            let name = self.use_policy(gateway, route, &json!({"name": written}));
            match route.note(name) {
                Some(name) => {
                    route.annotations.insert(TcpRoute::POLICY_ANNOTATION.to_owned(), name.into());
                }
                None => lacks_policy = true,
            }
        }

        for rule in items(&spec["rules"]) {
            let mut backends = Vec::new();
            for reference in items(&rule["backendRefs"]) {
                let backend = self.tcp_backend(gateway, route, reference);
                let mut backend = match route.note(backend) {
                    Some(backend) if !lacks_policy => backend,
                    _ => route.missing_tcp_backend(),
                };
                backend["weight"] = reference["weight"].clone();
                backends.push(without_empty_fields(&backend));
            }
            route.rules.push(json!({"backendRefs": backends}));
        }
    }

    /// The reference that pods get.
    fn tcp_backend(
        &self,
        gateway: &Gateway<'_>,
        route: &Route,
        reference: &Value,
    ) -> Result<Value, Refusal> {
        let key = route.key.target(reference, &[SERVICE]).ok_or_else(|| {
            Reason::InvalidKind
                .because(format!("the backend {} must be a Service", reference["name"]))
        })?;
        self.permit(&route.key, &key)?;

        let number = &reference["port"];
        if let Some(id) = self.app_behind(&key, number) {
            // Raw bytes would get past the app's access list, and to its callbacks.
            let why = format!(
                "{key} stands for the app {id}, which takes only an HTTPRoute or a GRPCRoute"
            );
            return Err(Reason::UnsupportedProtocol.because(why));
        }
        if key.namespace == gateway.key.namespace && key.name == gateway.id {
            return Err(Reason::InvalidKind.because(format!("{key} is that of the Gateway itself")));
        }

        let port = self.service_port(&key, number)?;
        // What a `TLSRoute` passes on is encrypted already.
        if route.key.kind.name == TCP_ROUTE.name {
            self.refuse_backend_tls(&key, &port)?;
        }
        let (host, number) = port.address(&key)?;
        Ok(json!({"name": host, "port": number}))
    }
}

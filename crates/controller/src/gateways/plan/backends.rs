//! How a gateway reaches an app, a plain Service or an `HTTPEndpoint`.

use super::{
    Planner,
    model::Gateway,
    route::Route,
    status::{Reason, Refusal},
};
use crate::{
    api::{SERVICE, items},
    gateways::cluster::{BACKEND_TLS, ENDPOINT, Key, names_kind, text},
};
use outrigger_gateway::resolved::Service;
use outrigger_kubernetes::names::{ENABLED_ANNOTATION, is_name};
use serde_json::Value;

/// What follows an app's id in the name of the Service of its sidecars.
const SIDECARS_SUFFIX: &str = "-dapr";

pub(super) fn not_found(key: &Key) -> Refusal {
    Reason::BackendNotFound.because(format!("{key} does not exist"))
}

/// A dot would name a namespace.
pub(super) fn is_app_id(id: &str) -> bool {
    is_name(id) && !id.contains('.')
}

impl Planner<'_> {
    /// The name by which `gateway` calls an app.
    pub(super) fn address_of_app(
        &self,
        gateway: &Gateway<'_>,
        route: &mut Route,
        namespace: &str,
        id: &str,
    ) -> Result<String, Refusal> {
        let gateway_namespace = &gateway.key.namespace;
        let address = if namespace == gateway_namespace {
            id.to_owned()
        } else {
            format!("{id}.{namespace}")
        };

        // Pods look for an endpoint first, and would call it with its credentials.
        if self.endpoint(gateway, &Key::new(ENDPOINT, gateway_namespace, &address)).is_ok() {
            return Err(Reason::RefNotPermitted.because(format!(
                "the Gateway has an HTTPEndpoint with the name of the app {address}"
            )));
        }

        if namespace != gateway_namespace {
            // Such a grant opens the app to all apps of that namespace, which is more than a route has asked for.
            route.advice = format!(
                "requests for the app {id} get 403 unless `outrigger namespace grant` lets the namespace {gateway_namespace} call it"
            );
        }
        Ok(address)
    }

    /// Pods get only the endpoints of their own namespace, since those have credentials.
    pub(super) fn endpoint(&self, gateway: &Gateway<'_>, key: &Key) -> Result<String, Refusal> {
        let endpoint = self.cluster.get(key).ok_or_else(|| not_found(key))?;
        if key.namespace != gateway.key.namespace || !gateway.is_in(&endpoint["scopes"]) {
            let why = format!(
                "{key} must be in the namespace of the Gateway, and its scopes must not exclude {}",
                gateway.id
            );
            return Err(Reason::RefNotPermitted.because(why));
        }
        Ok(key.name.clone())
    }

    /// The app that a Service's name stands for. A Service that has the id of an app and leads to its port counts as that app:
    /// otherwise adding such a Service would open the app's callbacks, and switch off its access list.
    pub(super) fn app_behind<'k>(&self, key: &'k Key, port: &Value) -> Option<&'k str> {
        let cluster = self.cluster;
        let namespace = &key.namespace;
        if !cluster.served.contains(namespace) || !is_app_id(&key.name) {
            return None;
        }

        let exists = |id: &str| {
            let sidecars =
                cluster.get(&Key::new(SERVICE, namespace, &format!("{id}{SIDECARS_SUFFIX}")));
            sidecars.is_some_and(is_headless) || !cluster.templates_of_app(namespace, id).is_empty()
        };
        if let Some(id) = key.name.strip_suffix(SIDECARS_SUFFIX).filter(|id| exists(id)) {
            return Some(id);
        }

        let is_app = match cluster.get(key) {
            None => exists(&key.name),
            Some(service) => {
                let target = target_of(port_of(service, port)?);
                cluster
                    .templates_of_app(namespace, &key.name)
                    .iter()
                    .any(|template| is_app_port(template, target))
            }
        };
        is_app.then_some(key.name.as_str())
    }

    /// A plain Service as a backend for HTTP.
    pub(super) fn service(
        &self,
        key: &Key,
        number: &Value,
        is_grpc: bool,
    ) -> Result<Service, Refusal> {
        let port = self.service_port(key, number)?;
        self.refuse_backend_tls(key, &port)?;

        let is_http2 = match text(&port.port["appProtocol"]).to_ascii_lowercase().as_str() {
            "kubernetes.io/h2c" | "grpc" => true,
            "" | "http" | "kubernetes.io/ws" => is_grpc,
            other => {
                return Err(Reason::UnsupportedProtocol
                    .because(format!("the appProtocol {other} of {key} is not supported")));
            }
        };

        let (host, number) = port.address(key)?;
        let url = if host.contains(':') {
            format!("http://[{host}]:{number}")
        } else {
            format!("http://{host}:{number}")
        };
        Ok(Service { url, is_http2 })
    }

    pub(super) fn service_port(
        &self,
        key: &Key,
        number: &Value,
    ) -> Result<ServicePort<'_>, Refusal> {
        let service = self.cluster.get(key).ok_or_else(|| not_found(key))?;
        if service["spec"]["type"] == "ExternalName" {
            // It could name any other namespace's Service, or the gateway's own ports.
            return Err(Reason::InvalidKind
                .because(format!("{key} is an ExternalName: use an HTTPEndpoint")));
        }

        if service["metadata"]["labels"][ENABLED_ANNOTATION] == "true"
            && key.name.ends_with(SIDECARS_SUFFIX)
        {
            // As a plain Service it would lead to the whole API of Dapr's sidecars.
            return Err(Reason::BackendNotFound
                .because(format!("{key} is that of sidecars which Outrigger does not serve")));
        }

        let port = port_of(service, number).ok_or_else(|| {
            Reason::BackendNotFound.because(format!("{key} has no TCP port {number}"))
        })?;
        Ok(ServicePort { service, port })
    }

    /// Its owner expects encryption that the gateway would not add.
    pub(super) fn refuse_backend_tls(
        &self,
        key: &Key,
        port: &ServicePort<'_>,
    ) -> Result<(), Refusal> {
        let is_target = |reference: &Value| {
            names_kind(reference, SERVICE)
                && reference["name"] == key.name
                && (reference["sectionName"].is_null()
                    || reference["sectionName"] == port.port["name"])
        };
        let policies = self.cluster.in_namespace(BACKEND_TLS, &key.namespace);
        if policies.iter().any(|policy| items(&policy["spec"]["targetRefs"]).iter().any(is_target))
        {
            return Err(Reason::UnsupportedProtocol
                .because(format!("{key} has a BackendTLSPolicy, which is not supported")));
        }
        Ok(())
    }
}

/// A port of a plain Service.
pub(super) struct ServicePort<'a> {
    service: &'a Value,
    port: &'a Value,
}

impl ServicePort<'_> {
    /// The host and the port to connect to. `key` is that of the Service.
    pub(super) fn address(&self, key: &Key) -> Result<(String, u64), Refusal> {
        if !is_headless(self.service) {
            // By its own address, the Service follows its pods even while the controller is down.
            let host = text(&self.service["spec"]["clusterIP"]).to_owned();
            return Ok((host, self.port["port"].as_u64().unwrap_or_default()));
        }

        let target = target_of(self.port).as_u64().ok_or_else(|| {
            Reason::UnsupportedValue
                .because(format!("{key} is headless, so its targetPort must be a number"))
        })?;
        Ok((format!("{}.{}.svc", key.name, key.namespace), target))
    }
}

fn is_headless(service: &Value) -> bool {
    service["spec"]["clusterIP"] == "None"
}

fn port_of<'a>(service: &'a Value, number: &Value) -> Option<&'a Value> {
    let mut ports = items(&service["spec"]["ports"]).iter();
    ports
        .find(|port| port["port"] == *number && port["protocol"].as_str().unwrap_or("TCP") == "TCP")
}

fn target_of(port: &Value) -> &Value {
    port.get("targetPort").unwrap_or(&port["port"])
}

/// `target` is the number or the name of a container's port.
fn is_app_port(template: &Value, target: &Value) -> bool {
    let mut ports = items(&template["spec"]["containers"])
        .iter()
        .flat_map(|container| items(&container["ports"]));
    let number =
        ports.find(|port| port["name"] == *target).map_or(target, |port| &port["containerPort"]);
    let of_app = text(&template["metadata"]["annotations"]["dapr.io/app-port"]).trim();
    of_app.parse::<u16>().is_ok_and(|app_port| *number == app_port)
}

//! The service that an app is registered as: its address, and its definition with the variables filled in.

use crate::{
    agent::Agent,
    settings::service::{APP_PORT, ServiceSettings},
};
use serde_json::{Value, json};
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

/// The runtime's own check fails after this long without a report.
const CHECK_TTL: &str = "15s";
/// The agent deletes the service once that check has failed for this long. A runtime that is alive registers it again.
const DELETE_AFTER: &str = "10m";

const HOST_ADDRESS: &str = "${HOST_ADDRESS}";

/// An app, and where its runtime listens.
#[derive(Clone, Debug)]
pub struct Instance {
    /// The app's id.
    pub app_id: String,
    /// Its namespace.
    pub namespace: String,
    /// The address of this host that the operator has chosen, in `DAPR_HOST_IP`.
    pub host: Option<String>,
    /// The port for other hosts, if it is open.
    pub peer_listener: Option<SocketAddr>,
    /// The port of the HTTP API; 0 with a Unix socket.
    pub http_port: u16,
    /// The port of the gRPC API.
    pub grpc_port: u16,
    /// The port of the metrics.
    pub metrics_port: Option<u16>,
}

/// Other hosts could not call the instance.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistrationError {
    /// There is no port for other hosts.
    #[error(
        "this runtime has no port for other hosts; start it with --enable-mtls, --ca or --identity-dir"
    )]
    NoPeerPort,
    /// That port is closed to other hosts.
    #[error(
        "other hosts cannot reach this runtime at {0}; set --peer-listen-address, or for a trial on one machine DAPR_HOST_IP={0}"
    )]
    Loopback(IpAddr),
    /// That port is open on all addresses, and none has been chosen.
    #[error(
        "it is not known at which address other hosts reach this one; set DAPR_HOST_IP, or give --peer-listen-address one address"
    )]
    UnknownAddress,
}

/// How one app is registered.
#[derive(Debug)]
pub struct Registration {
    agent: Arc<dyn Agent>,
    service: ServiceSettings,
    instance: Instance,
    peer_port: u16,
    /// `None` leaves the address to Consul, which uses that of the agent's node.
    host: Option<String>,
}

/// A service at an agent.
#[derive(Clone, Debug)]
pub(crate) struct Service {
    pub(crate) agent: Arc<dyn Agent>,
    pub(crate) id: String,
    pub(crate) definition: Value,
    /// The id of the check whose status the runtime reports.
    pub(crate) own_check: Option<String>,
    pub(crate) is_removed_at_shutdown: bool,
}

impl Registration {
    pub(crate) fn new(
        agent: Arc<dyn Agent>,
        service: ServiceSettings,
        instance: Instance,
    ) -> Result<Self, RegistrationError> {
        let listener = instance.peer_listener.ok_or(RegistrationError::NoPeerPort)?;
        let defined = service.definition.get("address").and_then(Value::as_str);
        let chosen = defined.filter(|address| !address.contains('$')).or(instance.host.as_deref());
        let host = registered_host(chosen, listener.ip())?;

        // The node's address is this host's only if the agent runs here, and it cannot be put into a check.
        let needs_host = json!(service.definition).to_string().contains(HOST_ADDRESS);
        if host.is_none() && (needs_host || !is_loopback(agent.base().host())) {
            return Err(RegistrationError::UnknownAddress);
        }
        Ok(Self { agent, service, instance, peer_port: listener.port(), host })
    }

    /// The service, for an app that listens on `app_port`.
    pub(crate) fn service(&self, app_port: u16) -> Service {
        let mut definition = Value::Object(self.service.definition.clone());
        fill_in(&mut definition, &self.variables(app_port));
        if let Some(text) = definition["port"].as_str() {
            definition["port"] = text.parse::<u16>().unwrap_or_default().into();
        }
        if let Some(host) = &self.host
            && definition["address"].is_null()
        {
            definition["address"] = host.as_str().into();
        }

        let id = definition["id"].as_str().map_or_else(|| self.default_id(), str::to_owned);
        definition["id"] = id.as_str().into();
        let mut own_check = None;
        if self.service.has_own_check {
            let check_id = format!("daprHealth:{id}");
            definition["checks"] = json!([{
                "checkID": check_id,
                "name": "Dapr Health Status",
                "ttl": CHECK_TTL,
                "deregisterCriticalServiceAfter": DELETE_AFTER,
            }]);
            own_check = Some(check_id);
        }

        let agent = Arc::clone(&self.agent);
        let is_removed_at_shutdown = self.service.is_removed_at_shutdown;
        Service { agent, id, definition, own_check, is_removed_at_shutdown }
    }

    /// Dapr's id, so that a restart replaces the entry of its predecessor, even if that was a sidecar of Dapr.
    /// It has a port, so that two instances on one host do not remove each other's entry.
    fn default_id(&self) -> String {
        let Instance { app_id, http_port, .. } = &self.instance;
        let port = if *http_port == 0 { self.peer_port } else { *http_port };
        match &self.host {
            Some(host) => format!("{app_id}-{host}-{port}"),
            None => format!("{app_id}-{port}"),
        }
    }

    fn variables(&self, app_port: u16) -> Vec<(&'static str, String)> {
        let instance = &self.instance;
        let metrics_port = instance.metrics_port.map(|port| port.to_string());
        vec![
            ("${APP_ID}", instance.app_id.clone()),
            ("${NAMESPACE}", instance.namespace.clone()),
            (APP_PORT, app_port.to_string()),
            (HOST_ADDRESS, self.host.clone().unwrap_or_default()),
            ("${DAPR_PORT}", self.peer_port.to_string()),
            ("${DAPR_HTTP_PORT}", instance.http_port.to_string()),
            ("${DAPR_GRPC_PORT}", instance.grpc_port.to_string()),
            ("${DAPR_METRICS_PORT}", metrics_port.unwrap_or_default()),
            ("${DAPR_PROFILE_PORT}", String::new()),
        ]
    }
}

/// The address to register, from the `chosen` one and the one that is `listened` on; `None` if that is all addresses.
fn registered_host(
    chosen: Option<&str>,
    listened: IpAddr,
) -> Result<Option<String>, RegistrationError> {
    // Whoever chooses a loopback address means to stay on one machine.
    if listened.is_loopback() && !chosen.is_some_and(is_loopback) {
        return Err(RegistrationError::Loopback(listened));
    }
    match chosen {
        Some(host) if host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) => {
            Err(RegistrationError::UnknownAddress)
        }
        // It may differ from the listener's, behind NAT or a port mapping.
        Some(host) => Ok(Some(host.to_owned())),
        None if listened.is_unspecified() => Ok(None),
        None => Ok(Some(listened.to_string())),
    }
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Replaces the `variables` in all strings of `value`.
fn fill_in(value: &mut Value, variables: &[(&str, String)]) {
    match value {
        Value::String(text) => {
            for (variable, replacement) in variables {
                *text = text.replace(variable, replacement);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| fill_in(item, variables)),
        Value::Object(entries) => entries.values_mut().for_each(|item| fill_in(item, variables)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

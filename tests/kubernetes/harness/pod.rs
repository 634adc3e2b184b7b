//! Pods, the test app in them, and HTTP to their ports.

use super::{APP_IMAGE, APP_PORT, Namespace};
use anyhow::Result;
use outrigger_tests::http::{Connection, Response};
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};

/// A Deployment of the test app that asks for a sidecar, with the label `app=ID`. `annotations` add to or replace the usual ones.
pub(crate) fn app(id: &str, annotations: &[(&str, &str)]) -> Value {
    let mut all = json!({
        "dapr.io/enabled": "true",
        "dapr.io/app-id": id,
        "dapr.io/app-port": APP_PORT.to_string(),
    });
    for (name, value) in annotations {
        all[name] = json!(value);
    }
    let restricted = json!({
        "runAsNonRoot": true,
        "allowPrivilegeEscalation": false,
        "capabilities": { "drop": ["ALL"] },
        "seccompProfile": { "type": "RuntimeDefault" },
    });
    let container =
        json!({ "name": "app", "image": APP_IMAGE, "env": [], "securityContext": restricted });
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "name": id },
        "spec": {
            "replicas": 1,
            "selector": { "matchLabels": { "app": id } },
            "template": {
                "metadata": { "labels": { "app": id }, "annotations": all },
                "spec": { "containers": [container] },
            },
        },
    })
}

/// A pod as it was when it was listed.
#[derive(Clone, Debug)]
pub(crate) struct Pod {
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) node: String,
    pub(crate) ip: IpAddr,
    pub(crate) object: Value,
}

impl Pod {
    /// `None` while the pod has no address.
    pub(super) fn of(object: &Value) -> Option<Self> {
        Some(Self {
            name: object["metadata"]["name"].as_str()?.to_owned(),
            namespace: object["metadata"]["namespace"].as_str()?.to_owned(),
            node: object["spec"]["nodeName"].as_str()?.to_owned(),
            ip: object["status"]["podIP"].as_str()?.parse().ok()?,
            object: object.clone(),
        })
    }

    pub(crate) fn is_ready(&self) -> bool {
        let mut conditions = self.object["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    }

    pub(crate) fn exec(&self, container: &str, command: &[&str]) -> Result<String> {
        let arguments = [&["exec", &self.name, "--container", container, "--"], command].concat();
        Namespace::existing(&self.namespace).kubectl(&arguments)
    }

    pub(crate) fn logs(&self, container: &str) -> Result<String> {
        Namespace::existing(&self.namespace).kubectl(&[
            "logs",
            &self.name,
            "--container",
            container,
        ])
    }

    pub(crate) fn port(&self, port: u16) -> Endpoint {
        Endpoint::at(SocketAddr::new(self.ip, port))
    }

    /// The sidecar's HTTP API, through the test app.
    pub(crate) fn sidecar(&self) -> Endpoint {
        Endpoint { prefix: "/sidecar", ..self.port(APP_PORT) }
    }

    /// The requests that the test app has got for `path`, each with `method`, `path`, `headers` and `body`.
    pub(crate) fn seen(&self, path: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_slice(&self.port(APP_PORT).get(&format!("/seen{path}"))?.body)?)
    }
}

/// An HTTP server in the cluster. Each request has a connection of its own, and needs no API server.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    prefix: &'static str,
}

impl Endpoint {
    pub(super) fn at(address: SocketAddr) -> Self {
        Self { address, prefix: "" }
    }

    pub(crate) fn get(&self, path: &str) -> Result<Response> {
        self.send("GET", path, &[], b"")
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Result<Response> {
        self.send(
            "POST",
            path,
            &[("content-type", "application/json")],
            body.to_string().as_bytes(),
        )
    }

    pub(crate) fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Response> {
        let (hosts, others): (Vec<_>, Vec<_>) =
            headers.iter().copied().partition(|(name, _)| name.eq_ignore_ascii_case("host"));
        let mut connection = Connection::open_at(self.address)?;
        if let Some((_, host)) = hosts.first() {
            connection = connection.with_host(host);
        }
        connection.request(method, &format!("{}{path}", self.prefix), &others, body)
    }
}

//! The Deployment, the Service and the disruption budget of a Gateway.

use super::{
    model::Gateway,
    status::{Reason, Refusal},
};
use crate::{
    api::{DEPLOYMENT, Kind, SERVICE, owner_reference},
    gateway_marks::OWN_LABEL,
    gateways::{
        cluster::{BUDGET, members, text},
        documents::{TLS_FOLDER, digest},
    },
    last_good,
};
use outrigger_gateway::Network;
use outrigger_kubernetes::{
    connection::{Connection, allow_eviction},
    feed::{FOLDER, GATEWAY_LABEL},
    names::{
        APP_ID_LABEL, HEALTH_PORT, MANAGED_BY_LABEL, MANAGER, METRICS_PORT, SCRATCH_VOLUME, is_name,
    },
};
use outrigger_resources::spellings;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// On the objects of a Gateway: the class that they were made for.
pub(super) const CLASS_ANNOTATION: &str = "outrigger.dev/gateway-class";
pub(super) const PROXY_PROTOCOL: &str = "outrigger.dev/proxy-protocol";
const TRUSTED_PROXIES: &str = "outrigger.dev/trusted-proxies";

const ID_SUFFIX: &str = "-outrigger";
/// The longest name of a Service, and value of a label.
const LABEL_BYTES_MAX: usize = 63;
/// For how long a pod that is told to stop takes new requests, until the Service has dropped it.
const LINGER_SECONDS: u32 = 6;
/// For how long it then finishes those in progress.
const DRAIN_SECONDS: u32 = 30;
const EXIT_SECONDS: u32 = 5;
/// How long a new pod may wait for its certificate and its routes.
const START_SECONDS: u32 = 600;

/// What the annotations of a Gateway ask for.
pub(super) struct Settings {
    replicas: Option<u16>,
    service_type: String,
    resources: Value,
    has_proxy_protocol: bool,
    flags: Vec<String>,
}

/// The app id of the Gateway `name`. It is also the name of a Service, which has stricter rules.
pub(super) fn id_of(name: &str) -> String {
    let id = format!("{name}{ID_SUFFIX}");
    if id.len() <= LABEL_BYTES_MAX
        && !id.contains('.')
        && id.starts_with(|first: char| first.is_ascii_lowercase())
    {
        return id;
    }
    format!("gw-{:.40}-{:.8}{ID_SUFFIX}", name.replace('.', "-"), digest([name.as_bytes()]))
}

fn is_ours(name: &str) -> bool {
    name.starts_with("outrigger.dev/") || name.starts_with("dapr.io/")
}

/// The annotations of a Gateway that are meant as settings.
pub(super) fn annotations(gateway: &Value) -> Value {
    members(&gateway["metadata"]["annotations"])
        .filter(|(name, _)| is_ours(name) && *name != last_good::ANNOTATION)
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

impl Settings {
    pub(super) fn read(version: &Value) -> Result<Self, Refusal> {
        let invalid = |why: String| Err(Reason::InvalidParameters.because(why));
        let infrastructure = &version["spec"]["infrastructure"];
        if !infrastructure["parametersRef"].is_null() {
            return invalid(
                "infrastructure.parametersRef is not supported: use the Gateway's annotations"
                    .to_owned(),
            );
        }

        let mut passed_on =
            members(&infrastructure["labels"]).chain(members(&infrastructure["annotations"]));
        if let Some((name, _)) = passed_on.find(|(name, _)| is_ours(name)) {
            return invalid(format!(
                "infrastructure cannot have {name}: settings go into metadata.annotations"
            ));
        }

        let mut settings = Self {
            replicas: None,
            service_type: "LoadBalancer".to_owned(),
            resources: json!({"requests": {"cpu": "100m", "memory": "64Mi"}}),
            has_proxy_protocol: false,
            flags: Vec::new(),
        };

        let annotations = &version["annotations"];
        for (name, value) in members(annotations) {
            // With a mistyped service type, for one, a private gateway would get a public address.
            if settings.set(name, text(value)).is_none() {
                return invalid(format!("the annotation {name} is unknown, or cannot be {value}"));
            }
        }

        if settings.has_proxy_protocol && annotations[TRUSTED_PROXIES].is_null() {
            return invalid(format!("the annotation {PROXY_PROTOCOL} needs {TRUSTED_PROXIES}"));
        }
        Ok(settings)
    }

    fn set(&mut self, name: &str, value: &str) -> Option<()> {
        match (name, value) {
            ("outrigger.dev/replicas", _) => self.replicas = Some(value.parse().ok()?),
            ("outrigger.dev/service-type", "LoadBalancer" | "NodePort" | "ClusterIP") => {
                value.clone_into(&mut self.service_type)
            }
            ("outrigger.dev/resources", _) => {
                self.resources = serde_json::from_str(value).ok().filter(Value::is_object)?
            }
            (PROXY_PROTOCOL, _) => self.has_proxy_protocol = spellings::switch(value).ok()?,
            (TRUSTED_PROXIES, _) => {
                for range in value.split(',').map(str::trim) {
                    range.parse::<Network>().ok()?;
                    self.flags.push(format!("--trusted-proxies={range}"));
                }
            }
            ("dapr.io/config", _) if is_name(value) => self.flags.push(format!("--config={value}")),
            ("dapr.io/log-level", "debug" | "info" | "warn" | "error")
            | ("dapr.io/enable-api-logging", "true" | "false") => {
                self.flags.push(format!("--{}={value}", name.strip_prefix("dapr.io/")?));
            }
            _ => return None,
        }
        Some(())
    }
}

/// None while no listener is accepted, since a Service needs a port. Those that exist then stay as they are, with their address.
pub(super) fn objects(
    gateway: &Gateway<'_>,
    settings: &Settings,
    connection: &Connection,
) -> Vec<(Kind, Value)> {
    let accepted = gateway.listeners.iter().filter(|listener| listener.refusal.is_none());
    let ports = BTreeSet::from_iter(accepted.filter_map(|listener| listener.spec["port"].as_u64()));
    if ports.is_empty() {
        return Vec::new();
    }

    let selector = json!({"matchLabels": {OWN_LABEL: gateway.id}});
    let port = |number: u64| json!({"name": format!("port-{number}"), "port": number, "targetPort": number});
    let ports: Value = ports.into_iter().map(port).collect();
    let mut service =
        json!({"type": settings.service_type, "selector": selector["matchLabels"], "ports": ports});
    if settings.service_type != "ClusterIP" {
        // Keeps the addresses of clients, which policies go by.
        service["externalTrafficPolicy"] = "Local".into();
    }

    let mut deployment = json!({
        "selector": selector,
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0}},
        "template": {"metadata": metadata(gateway), "spec": pod(&gateway.id, &selector, settings, connection)},
    });
    deployment["template"]["metadata"]["labels"][APP_ID_LABEL] = gateway.id.as_str().into();
    allow_eviction(&mut deployment["template"]["metadata"], SCRATCH_VOLUME);
    if let Some(replicas) = settings.replicas {
        deployment["replicas"] = replicas.into();
    }
    let budget = json!({"selector": selector, "maxUnavailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow"});

    let mut metadata = metadata(gateway);
    metadata["name"] = gateway.id.as_str().into();
    metadata["namespace"] = gateway.key.namespace.as_str().into();
    metadata["annotations"][CLASS_ANNOTATION] = gateway.object["spec"]["gatewayClassName"].clone();
    metadata["ownerReferences"] = json!([owner_reference(gateway.object)]);
    let object = |(kind, spec): (Kind, Value)| {
        (
            kind,
            json!({"apiVersion": kind.api_version(), "kind": kind.name, "metadata": metadata, "spec": spec}),
        )
    };
    [(DEPLOYMENT, deployment), (SERVICE, service), (BUDGET, budget)].map(object).into()
}

fn metadata(gateway: &Gateway<'_>) -> Value {
    let inherited = |field: &str| {
        gateway.version["spec"]["infrastructure"][field].as_object().cloned().unwrap_or_default()
    };
    let name = &gateway.key.name;
    let mut labels = Value::from(inherited("labels"));
    labels[OWN_LABEL] = gateway.id.as_str().into();
    labels[GATEWAY_LABEL] = json!(if name.len() <= LABEL_BYTES_MAX { name } else { &gateway.id });
    labels[MANAGED_BY_LABEL] = MANAGER.into();
    json!({"labels": labels, "annotations": inherited("annotations")})
}

/// It names no listener's port, so a change of listeners restarts nothing.
fn pod(id: &str, selector: &Value, settings: &Settings, connection: &Connection) -> Value {
    let spread = ["kubernetes.io/hostname", "topology.kubernetes.io/zone"].map(|key| {
        json!({"topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector})
    });
    json!({
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": LINGER_SECONDS + DRAIN_SECONDS + EXIT_SECONDS,
        "topologySpreadConstraints": spread,
        "securityContext": {
            "runAsNonRoot": true,
            "seccompProfile": {"type": "RuntimeDefault"},
            // For ports 80 and 443. The restricted level allows it.
            "sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}],
        },
        "containers": [container(id, settings, connection)],
        "volumes": connection.volumes(),
        "imagePullSecrets": connection.image_pull_secrets(),
    })
}

fn container(id: &str, settings: &Settings, connection: &Connection) -> Value {
    let mut args = vec![
        "gateway".to_owned(),
        format!("--app-id={id}"),
        format!("--tls-dir={FOLDER}/{TLS_FOLDER}"),
        // While there is no listener. The default would take a port that the next one may need.
        "--gateway-listen=127.0.0.1:0".to_owned(),
        // The sidecar API acts for the Gateway's namespace. On a socket, no URL in another namespace's policy leads to it.
        "--unix-domain-socket=/tmp".to_owned(),
        "--disable-builtin-k8s-secret-store".to_owned(),
        format!("--dapr-public-port={HEALTH_PORT}"),
        "--dapr-public-listen-address=$(POD_IP)".to_owned(),
        format!("--metrics-port={METRICS_PORT}"),
        "--metrics-listen-address=$(POD_IP)".to_owned(),
        format!("--dapr-graceful-shutdown-seconds={DRAIN_SECONDS}"),
    ];
    args.extend_from_slice(&settings.flags);

    let probe = |path: &str, period: u32, failures: u32| json!({"httpGet": {"path": path, "port": HEALTH_PORT}, "periodSeconds": period, "timeoutSeconds": 3, "failureThreshold": failures});
    json!({
        "name": "gateway",
        "image": connection.image,
        "args": args,
        "env": connection.env(),
        "ports": [{"name": "dapr-metrics", "containerPort": METRICS_PORT}],
        "resources": settings.resources,
        "startupProbe": probe("/v1.0/healthz/outbound", 1, START_SECONDS),
        "livenessProbe": probe("/v1.0/healthz/outbound", 10, 5),
        "readinessProbe": probe("/v1.0/healthz", 1, 5),
        "lifecycle": {"preStop": {"sleep": {"seconds": LINGER_SECONDS}}},
        "securityContext": {"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": connection.mounts(),
    })
}

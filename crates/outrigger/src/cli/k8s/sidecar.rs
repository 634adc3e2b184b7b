//! The sidecar's container and volumes, as far as they are the same with and without the controller.

use super::{annotations::Annotations, invalid};
use outrigger_command::failure::Failure;
use outrigger_kubernetes::{
    connection::variable,
    names::{HEALTH_PORT, HTTP_PORT, SIDECAR_CONTAINER},
};
use outrigger_resources::spellings;
use outrigger_settings::{Layers, app::AppSettings};
use serde_json::{Value, json};
use std::collections::HashSet;

/// The volume with the sockets of the sidecar's API.
pub(super) const SOCKETS: &str = "outrigger-sockets";
const SOCKETS_DIR: &str = "/var/run/dapr-sockets";
/// The user of the image, for pods that would have the sidecar run as root.
const USER: u32 = 65532;
/// Kubernetes' default for `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_PERIOD_SECONDS: u64 = 30;
/// The least by which a pod's grace period exceeds the drain.
const EXIT_SECONDS: u64 = 5;

/// What differs between `k8s inject` and the controller.
pub(super) struct Base {
    pub(super) image: String,
    pub(super) default_app_id: String,
    pub(super) is_native_by_default: bool,
    pub(super) flags: Vec<String>,
    /// The value of `--config`.
    pub(super) config: Option<String>,
    pub(super) env: Vec<Value>,
    pub(super) volumes: Vec<Value>,
    pub(super) mounts: Vec<Value>,
}

/// A sidecar that is not in its pod yet.
pub(super) struct Sidecar {
    pub(super) container: Value,
    /// The settings that the annotations give it.
    pub(super) layers: Layers,
    pub(super) is_native: bool,
}

impl Sidecar {
    /// Builds the container, and gives the pod's `spec` the volumes and the grace period that it needs.
    pub(super) fn prepare(
        spec: &mut Value,
        annotations: &mut Annotations,
        base: &Base,
    ) -> Result<Self, Failure> {
        if list(spec, "containers")?.is_empty() {
            return Err(invalid("the pod has no containers"));
        }

        let (flags, layers) = annotations.flags(&base.default_app_id)?;
        AppSettings::read(&layers, &base.default_app_id, false)
            .map_err(|failure| invalid(failure.what()))?;
        let mut container = container(annotations, flags, &layers, base)?;
        if spec["securityContext"]["runAsUser"] == 0 {
            container["securityContext"]["runAsUser"] = USER.into();
        }
        list(spec, "volumes")?.extend_from_slice(&base.volumes);
        mount(spec, &mut container, annotations)?;

        let drain =
            ["shutdown.block", "shutdown.grace"].into_iter().filter_map(|key| layers.duration(key));
        let needed = drain.fold(EXIT_SECONDS, |sum, time| sum.saturating_add(time.as_secs()));
        if needed > grace_period_seconds(spec) {
            spec["terminationGracePeriodSeconds"] = needed.into();
        }
        let is_native = annotations.parse("enable-native-sidecar", spellings::switch)?;
        Ok(Self { container, layers, is_native: is_native.unwrap_or(base.is_native_by_default) })
    }

    /// The variables by which an app finds the sidecar.
    pub(super) fn app_env(&self) -> Vec<Value> {
        let grpc = self.layers.port("grpc.port").unwrap_or_default();
        vec![
            variable("DAPR_HTTP_PORT", &HTTP_PORT.to_string()),
            variable("DAPR_GRPC_PORT", &grpc.to_string()),
        ]
    }
}

pub(super) fn grace_period_seconds(spec: &Value) -> u64 {
    spec["terminationGracePeriodSeconds"].as_u64().unwrap_or(DEFAULT_GRACE_PERIOD_SECONDS)
}

/// Adds `container` to the pod. A native sidecar starts before the app and stops after it.
pub(super) fn place(
    spec: &mut Value,
    mut container: Value,
    is_native: bool,
) -> Result<(), Failure> {
    if is_native {
        container["restartPolicy"] = "Always".into();
        list(spec, "initContainers")?.push(container);
    } else {
        list(spec, "containers")?.push(container);
    }
    Ok(())
}

fn container(
    annotations: &mut Annotations,
    flags: Vec<String>,
    layers: &Layers,
    base: &Base,
) -> Result<Value, Failure> {
    let mut args = vec![
        "sidecar".to_owned(),
        format!("--dapr-public-port={HEALTH_PORT}"),
        "--dapr-public-listen-address=$(POD_IP)".to_owned(),
        "--metrics-listen-address=$(POD_IP)".to_owned(),
    ];
    args.extend_from_slice(&base.flags);
    args.extend(flags);
    args.extend(base.config.iter().map(|config| format!("--config={config}")));

    let seccomp = annotations.take("sidecar-seccomp-profile-type");
    let mut container = json!({
        "name": SIDECAR_CONTAINER,
        "image": base.image,
        "args": args,
        "env": environment(annotations, base.env.clone())?,
        "volumeMounts": base.mounts,
        "ports": ports(layers)?,
        // Not the readiness path, which waits for the app: the app may be waiting for the sidecar.
        "startupProbe": probe("/outbound", [1, 1, 180]),
        "livenessProbe": probe("/outbound", [10, 3, 5]),
        "readinessProbe": probe("", [1, 1, 5]),
        "securityContext": {
            "runAsNonRoot": true,
            "readOnlyRootFilesystem": true,
            "allowPrivilegeEscalation": false,
            "capabilities": { "drop": ["ALL"] },
            "seccompProfile": { "type": seccomp.as_deref().unwrap_or("RuntimeDefault") },
        },
    });

    for kind in ["liveness", "readiness"] {
        for (name, field) in [
            ("delay-seconds", "initialDelaySeconds"),
            ("timeout-seconds", "timeoutSeconds"),
            ("period-seconds", "periodSeconds"),
            ("threshold", "failureThreshold"),
        ] {
            let name = format!("sidecar-{kind}-probe-{name}");
            if let Some(number) = annotations.parse(&name, str::parse::<u16>)? {
                container[format!("{kind}Probe")][field] = number.into();
            }
        }
    }

    for resource in ["cpu", "memory"] {
        for bound in ["request", "limit"] {
            if let Some(quantity) = annotations.take(&format!("sidecar-{resource}-{bound}")) {
                container["resources"][format!("{bound}s")][resource] = quantity.into();
            }
        }
    }
    Ok(container)
}

fn probe(path: &str, [period, timeout, failures]: [u32; 3]) -> Value {
    json!({
        "httpGet": { "path": format!("/v1.0/healthz{path}"), "port": HEALTH_PORT },
        "periodSeconds": period, "timeoutSeconds": timeout, "failureThreshold": failures,
    })
}

/// The ports that are reached from outside the pod. All containers of a pod share one address, so no two may be equal.
fn ports(layers: &Layers) -> Result<Value, Failure> {
    let metrics = if layers.switch("metrics.enabled") { layers.port("metrics.port") } else { None };
    let grpc = layers
        .port("grpc.port")
        .ok_or_else(|| invalid("dapr.io/grpc-port must be a fixed port"))?;
    let direct = layers.port("peer.direct-port").filter(|port| *port != 0);
    let mut taken = HashSet::from([HTTP_PORT, HEALTH_PORT]);
    let mut others = [Some(grpc), metrics, direct, layers.port("app.port")].into_iter().flatten();
    if let Some(port) = others.find(|port| !taken.insert(*port)) {
        return Err(invalid(format!("port {port} is used twice in the pod"))
            .help("change dapr.io/app-port, dapr.io/grpc-port, dapr.io/internal-grpc-port or dapr.io/metrics-port"));
    }

    let named =
        [("dapr-health", Some(HEALTH_PORT)), ("dapr-metrics", metrics), ("dapr-internal", direct)]
            .into_iter();
    Ok(named
        .filter_map(|(name, port)| Some(json!({ "name": name, "containerPort": port? })))
        .collect())
}

/// An entry of `env` whose value is in a Secret.
pub(super) fn secret(name: &str, secret: &str, key: &str) -> Value {
    json!({ "name": name, "valueFrom": { "secretKeyRef": { "name": secret, "key": key } } })
}

/// `env`, with the variables that annotations add or replace.
pub(super) fn environment(
    annotations: &mut Annotations,
    mut env: Vec<Value>,
) -> Result<Vec<Value>, Failure> {
    for (annotation, name) in
        [("api-token-secret", "DAPR_API_TOKEN"), ("app-token-secret", "APP_API_TOKEN")]
    {
        env.extend(annotations.take(annotation).map(|from| secret(name, &from, "token")));
    }

    for (name, value) in annotations.pairs("env", '=')? {
        set(&mut env, variable(&name, &value));
    }
    for (name, from) in annotations.pairs("env-from-secret", '=')? {
        let (from, key) = from.split_once(':').unwrap_or((&from, &from));
        set(&mut env, secret(&name, from, key));
    }
    Ok(env)
}

/// Mounts the volumes that annotations ask for.
fn mount(
    spec: &mut Value,
    sidecar: &mut Value,
    annotations: &mut Annotations,
) -> Result<(), Failure> {
    if let Some(path) = annotations.take("unix-domain-socket-path") {
        list(spec, "volumes")?.push(json!({ "name": SOCKETS, "emptyDir": { "medium": "Memory" } }));
        list(sidecar, "volumeMounts")?.push(json!({ "name": SOCKETS, "mountPath": SOCKETS_DIR }));
        list(sidecar, "args")?.push(format!("--unix-domain-socket={SOCKETS_DIR}").into());
        for app in list(spec, "containers")? {
            let mounts = list(app, "volumeMounts")?;
            // Manifests for Dapr mount a volume of their own there.
            mounts.retain(|mount| mount["mountPath"] != path);
            mounts.push(json!({ "name": SOCKETS, "mountPath": path }));
        }
    }

    let volumes = list(spec, "volumes")?;
    let mounts = list(sidecar, "volumeMounts")?;
    for (annotation, read_only) in [("volume-mounts", true), ("volume-mounts-rw", false)] {
        for (name, path) in annotations.pairs(annotation, ':')? {
            if volumes.iter().all(|volume| volume["name"] != name) {
                return Err(invalid(format!(
                    "dapr.io/{annotation} names {name}, which is not a volume of the pod"
                )));
            }
            // The volume may take the place of ours at /tmp.
            mounts.retain(|mount| mount["mountPath"] != path);
            mounts.push(json!({ "name": name, "mountPath": path, "readOnly": read_only }));
        }
    }
    Ok(())
}

/// The list at `key`, which is created if it is missing.
pub(super) fn list<'a>(object: &'a mut Value, key: &str) -> Result<&'a mut Vec<Value>, Failure> {
    let object = object
        .as_object_mut()
        .ok_or_else(|| invalid(format!("a mapping with {key} is expected in the pod")))?;
    let value = object.entry(key).or_insert(Value::Null);
    if value.is_null() {
        *value = json!([]);
    }
    value.as_array_mut().ok_or_else(|| invalid(format!("{key} must be a list")))
}

/// Replaces the item of the same name, or appends.
pub(super) fn set(items: &mut Vec<Value>, item: Value) {
    match items.iter_mut().find(|old| old["name"] == item["name"]) {
        Some(old) => *old = item,
        None => items.push(item),
    }
}

pub(super) fn remove(object: &mut Value, key: &str, names: &[&str]) {
    if let Some(Value::Array(items)) = object.get_mut(key) {
        items.retain(|item| names.iter().all(|name| item["name"] != *name));
    }
}

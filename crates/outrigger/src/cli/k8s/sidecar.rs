//! The sidecar's container and volumes. The chart in `deploy/helm` has the same; a test compares them.

use super::{InjectArgs, annotations::Annotations, invalid};
use outrigger_command::failure::Failure;
use outrigger_node::settings::{Layers, app::AppSettings};
use outrigger_resources::spellings;
use serde_json::{Value, json};
use std::collections::HashSet;

/// Dapr's name, so that commands and dashboards keep working.
const CONTAINER: &str = "daprd";
/// Volume names; the first two are also the names of their ConfigMaps.
pub(super) const RESOURCES: &str = "outrigger-resources";
pub(super) const CONFIG: &str = "outrigger-config";
const SCRATCH: &str = "outrigger-scratch";
const SOCKETS: &str = "outrigger-sockets";

const HTTP_PORT: u16 = 3500;
const HEALTH_PORT: u16 = 3501;
/// The user of the image, for pods that would have the sidecar run as root.
const USER: u32 = 65532;

/// Adds the sidecar to `pod`, in place of an earlier one.
pub(super) fn add(
    pod: &mut Value,
    annotations: &mut Annotations,
    workload: &str,
    is_job: bool,
    args: &InjectArgs,
) -> Result<(), Failure> {
    let spec = &mut pod["spec"];
    remove(spec, "containers", &[CONTAINER]);
    remove(spec, "initContainers", &[CONTAINER]);
    remove(spec, "volumes", &[RESOURCES, CONFIG, SCRATCH, SOCKETS]);
    if list(spec, "containers")?.is_empty() {
        return Err(invalid("the pod has no containers"));
    }
    let (flags, layers) = annotations.flags(workload)?;
    AppSettings::read(&layers, workload, false).map_err(|failure| invalid(failure.what()))?;
    let mut sidecar = container(annotations, flags, &layers, args)?;
    if spec["securityContext"]["runAsUser"] == 0 {
        sidecar["securityContext"]["runAsUser"] = USER.into();
    }
    let sockets = annotations.take("unix-domain-socket-path");
    mount(spec, &mut sidecar, annotations, sockets.is_some())?;
    for app in list(spec, "containers")? {
        let grpc = layers.port("grpc.port").unwrap_or_default();
        for (name, port) in [("DAPR_HTTP_PORT", HTTP_PORT), ("DAPR_GRPC_PORT", grpc)] {
            set(list(app, "env")?, json!({ "name": name, "value": port.to_string() }));
        }
        remove(app, "volumeMounts", &[SOCKETS]);
        if let Some(path) = &sockets {
            list(app, "volumeMounts")?.push(json!({ "name": SOCKETS, "mountPath": path }));
        }
    }
    let drain =
        ["shutdown.block", "shutdown.grace"].into_iter().filter_map(|key| layers.duration(key));
    let needed = drain.fold(5_u64, |sum, time| sum.saturating_add(time.as_secs()));
    if needed > spec["terminationGracePeriodSeconds"].as_u64().unwrap_or(30) {
        spec["terminationGracePeriodSeconds"] = needed.into();
    }
    // An ordinary container would keep a job from completing.
    if annotations.parse("enable-native-sidecar", spellings::switch)?.unwrap_or(is_job) {
        sidecar["restartPolicy"] = "Always".into();
        list(spec, "initContainers")?.push(sidecar);
    } else {
        list(spec, "containers")?.push(sidecar);
    }
    Ok(())
}

fn container(
    annotations: &mut Annotations,
    flags: Vec<String>,
    layers: &Layers,
    args: &InjectArgs,
) -> Result<Value, Failure> {
    let fixed = [
        "sidecar",
        &format!("--dapr-public-port={HEALTH_PORT}"),
        "--dapr-public-listen-address=$(POD_IP)",
        "--metrics-listen-address=$(POD_IP)",
        "--resources-path=/etc/outrigger/resources",
    ]
    .map(ToOwned::to_owned);
    let seccomp = annotations.take("sidecar-seccomp-profile-type");
    let mut container = json!({
        "name": CONTAINER,
        "image": annotations.take("sidecar-image").unwrap_or_else(|| args.image.clone()),
        "args": fixed.into_iter().chain(flags).collect::<Vec<_>>(),
        "env": environment(annotations, args)?,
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
    let metrics = layers.port("metrics.port").filter(|_| layers.switch("metrics.enabled"));
    let grpc = layers
        .port("grpc.port")
        .ok_or_else(|| invalid("dapr.io/grpc-port must be a fixed port"))?;
    let mut taken = HashSet::from([HTTP_PORT, HEALTH_PORT]);
    let mut others = [Some(grpc), metrics, layers.port("app.port")].into_iter().flatten();
    if let Some(port) = others.find(|port| !taken.insert(*port)) {
        return Err(invalid(format!("port {port} is used twice in the pod"))
            .help("change dapr.io/app-port, dapr.io/grpc-port or dapr.io/metrics-port"));
    }
    let named = [("dapr-health", Some(HEALTH_PORT)), ("dapr-metrics", metrics)].into_iter();
    Ok(named
        .filter_map(|(name, port)| Some(json!({ "name": name, "containerPort": port? })))
        .collect())
}

fn environment(annotations: &mut Annotations, args: &InjectArgs) -> Result<Vec<Value>, Failure> {
    let field =
        |name, path| json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } });
    let secret = |name: &str, secret: &str, key: &str| json!({ "name": name, "valueFrom": { "secretKeyRef": { "name": secret, "key": key } } });
    // A pod starts also if the Secret lacks such a key.
    let optional = |name, key| {
        let mut variable = secret(name, &args.secret, key);
        variable["valueFrom"]["secretKeyRef"]["optional"] = true.into();
        variable
    };
    let mut env = vec![
        field("NAMESPACE", "metadata.namespace"),
        field("POD_NAME", "metadata.name"),
        field("POD_IP", "status.podIP"),
        secret("OUTRIGGER_CLUSTER_SECRET", &args.secret, "cluster-secret"),
        optional("OUTRIGGER_CLUSTER_PREVIOUS_SECRET", "cluster-previous-secret"),
        optional("OUTRIGGER_ADMIN_TOKEN", "admin-token"),
        json!({ "name": "OUTRIGGER_STORE", "value": args.store }),
        json!({ "name": "OUTRIGGER_DATA_DIR", "value": "/tmp/outrigger" }),
        // Kubernetes sets it to a URL in a namespace that has a Service named `app`.
        json!({ "name": "APP_PORT", "value": "" }),
    ];
    for (annotation, name) in
        [("api-token-secret", "DAPR_API_TOKEN"), ("app-token-secret", "APP_API_TOKEN")]
    {
        env.extend(annotations.take(annotation).map(|from| secret(name, &from, "token")));
    }
    for (name, value) in annotations.pairs("env", '=')? {
        set(&mut env, json!({ "name": name, "value": value }));
    }
    for (name, from) in annotations.pairs("env-from-secret", '=')? {
        let (from, key) = from.split_once(':').unwrap_or((&from, &from));
        set(&mut env, secret(&name, from, key));
    }
    Ok(env)
}

/// Adds the sidecar's volumes to the pod, and mounts them together with the volumes that annotations name.
fn mount(
    spec: &mut Value,
    sidecar: &mut Value,
    annotations: &mut Annotations,
    has_sockets: bool,
) -> Result<(), Failure> {
    let (volumes, flags) = (list(spec, "volumes")?, list(sidecar, "args")?);
    let mut mounts = Vec::new();
    let mut add = |name: &str, path: &str, kind: &str, source: Value| {
        volumes.push(json!({ "name": name, kind: source }));
        mounts.push(json!({ "name": name, "mountPath": path }));
    };
    add(SCRATCH, "/tmp", "emptyDir", json!({}));
    add(
        RESOURCES,
        "/etc/outrigger/resources",
        "configMap",
        json!({ "name": RESOURCES, "optional": true }),
    );
    if let Some(name) = annotations.take("config") {
        add(CONFIG, "/etc/outrigger/config", "configMap", json!({ "name": CONFIG }));
        flags.push(format!("--config=/etc/outrigger/config/{name}.yaml").into());
    }
    if has_sockets {
        add(SOCKETS, "/var/run/dapr-sockets", "emptyDir", json!({ "medium": "Memory" }));
        flags.push("--unix-domain-socket=/var/run/dapr-sockets".into());
    }
    for (annotation, read_only) in [("volume-mounts", true), ("volume-mounts-rw", false)] {
        for (name, path) in annotations.pairs(annotation, ':')? {
            if volumes.iter().all(|volume| volume["name"] != name) {
                return Err(invalid(format!(
                    "dapr.io/{annotation} names {name}, which is not a volume of the pod"
                )));
            }
            mounts.push(json!({ "name": name, "mountPath": path, "readOnly": read_only }));
        }
    }
    sidecar["volumeMounts"] = mounts.into();
    Ok(())
}

/// The list at `key`, which is created if it is missing.
fn list<'a>(object: &'a mut Value, key: &str) -> Result<&'a mut Vec<Value>, Failure> {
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
fn set(items: &mut Vec<Value>, item: Value) {
    match items.iter_mut().find(|old| old["name"] == item["name"]) {
        Some(old) => *old = item,
        None => items.push(item),
    }
}

fn remove(object: &mut Value, key: &str, names: &[&str]) {
    if let Some(Value::Array(items)) = object.get_mut(key) {
        items.retain(|item| names.iter().all(|name| item["name"] != *name));
    }
}

//! The sidecar that the controller's webhook adds to a pod.
//!
//! After a webhook has changed a pod, Kubernetes runs its own admission plugins again, and the webhooks that ask for it. That is
//! how the sidecar gets the service account's token and a cloud's workload identity. A second call must keep those additions.

mod pluggable;
#[cfg(test)]
mod tests;

use super::{
    annotations::Annotations,
    eviction, invalid,
    sidecar::{self, Base, Sidecar, list, place, remove, set},
};
use crate::lifecycle::pre_stop;
use outrigger_command::failure::Failure;
use outrigger_controller::Inject;
use outrigger_kubernetes::{
    connection::{Connection, allow_eviction, variable},
    names::{
        APP_ID_LABEL, DIRECT_PORT, HTTP_PORT, INJECTED_LABEL, MEMORY_DIR, RESOURCES_VOLUME,
        SIDECAR_CONTAINER, TOKEN_VOLUME,
    },
};
use outrigger_resources::spellings;
use pluggable::Pluggable;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::error::Error;

const CONTAINER_LISTS: [&str; 2] = ["initContainers", "containers"];
/// The volumes that only Dapr's own sidecar needs.
const DAPR_VOLUMES: [&str; 2] = ["dapr-identity-token", "dapr-unix-domain-socket"];
/// How long a sidecar may wait for its resources and its certificate. A restart does not help, and its backoff delays the repair.
const START_SECONDS_MAX: u64 = 3_600;
const CONSOLE_PORT: u16 = 3580;
/// Covers the six seconds that ports, publishers, spans and the store get after a drain that has used all its time.
const AFTER_DRAIN_SECONDS: u64 = 7;
const DRAIN_VARIABLE: &str = "OUTRIGGER__SHUTDOWN__GRACE";
/// `ID-dapr` has to fit into the 63 characters of a Service's name.
const APP_ID_CHARS_MAX: usize = 58;

/// The field `resources` of a container.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::cli) struct Resources {
    requests: Map<String, Value>,
    limits: Map<String, Value>,
}

/// The installation's defaults for sidecars.
#[derive(Default)]
pub(in crate::cli) struct Injector {
    pub(in crate::cli) resources: Resources,
    pub(in crate::cli) pull_policy: Option<String>,
}

impl Inject for Injector {
    fn needs_components(&self, pod: &Value) -> bool {
        pod["metadata"]["annotations"][format!("dapr.io/{}", pluggable::INJECT)].is_string()
    }

    fn inject(
        &self,
        pod: &mut Value,
        connection: &Connection,
        components: &[Value],
    ) -> Result<Vec<String>, Box<dyn Error + Send + Sync>> {
        Ok(self.admit(pod, connection, components)?)
    }
}

/// The webhook's warnings for a pod of `template` that is called `name`, or its reason to refuse the pod.
pub(super) fn preview(
    template: &Value,
    name: &str,
    components: &[Value],
) -> Result<Vec<String>, Failure> {
    let metadata = json!({ "name": name, "annotations": template["metadata"]["annotations"] });
    let mut pod = json!({ "metadata": metadata, "spec": template["spec"] });
    Injector::default().admit(&mut pod, &Connection::default(), components)
}

impl Injector {
    fn admit(
        &self,
        pod: &mut Value,
        connection: &Connection,
        components: &[Value],
    ) -> Result<Vec<String>, Failure> {
        // A sidecar of `k8s inject` has other resources and other data than ours would have.
        if !Annotations::are_enabled(pod) || has(&pod["spec"]["volumes"], RESOURCES_VOLUME) {
            return Ok(Vec::new());
        }

        let mut annotations = Annotations::of(pod)?;
        let app_id = app_id(pod, &mut annotations)?;
        let has_metrics = pod["metadata"]["annotations"]["dapr.io/enable-metrics"]
            .as_str()
            .and_then(|text| spellings::switch(text).ok());
        label(pod, &app_id, has_metrics.unwrap_or(true))?;
        let spec = &mut pod["spec"];
        remove_dapr(spec)?;
        if containers(spec).any(is_our_sidecar) {
            return refresh(spec, &mut annotations, connection).map(|()| Vec::new());
        }

        let mut warnings = Vec::new();
        let pluggable =
            Pluggable::take(spec, &mut annotations, &app_id, components, &mut warnings)?;
        let base = base(&mut annotations, app_id, connection, &mut warnings)?;
        let mut sidecar = Sidecar::prepare(spec, &mut annotations, &base)?;
        let mut app_env = sidecar.app_env();
        app_env.push(variable("APP_PROTOCOL", app_protocol(&sidecar)));
        for app in list(spec, "containers")? {
            add_missing(app, "env", &app_env)?;
        }

        self.apply_defaults(&mut sidecar.container);
        add_missing(spec, "imagePullSecrets", &connection.image_pull_secrets())?;
        add_ports(spec, &mut sidecar)?;
        fit_drain(spec, &mut sidecar)?;
        if sidecar.is_native {
            order_start_and_stop(spec, &mut sidecar.container)?;
        }

        pluggable.place(spec, &mut sidecar)?;
        place(spec, sidecar.container, sidecar.is_native)?;
        if has(&spec["volumes"], pluggable::VOLUME) {
            allow_eviction(&mut pod["metadata"], pluggable::VOLUME);
        }
        eviction::release_scratch(pod);

        // The controller reads it for the app's Service.
        annotations.take("sidecar-svc-annotations");
        warnings.extend(annotations.unused());
        Ok(warnings)
    }

    fn apply_defaults(&self, container: &mut Value) {
        let annotated = container["resources"].clone();
        for (bound, defaults) in
            [("requests", &self.resources.requests), ("limits", &self.resources.limits)]
        {
            for (resource, quantity) in defaults {
                // A default beside an annotation could put the request above the limit.
                if annotated["requests"][resource].is_null()
                    && annotated["limits"][resource].is_null()
                {
                    container["resources"][bound][resource] = quantity.clone();
                }
            }
        }

        if let Some(policy) = &self.pull_policy {
            container["imagePullPolicy"] = policy.as_str().into();
        }
        container["startupProbe"]["failureThreshold"] = START_SECONDS_MAX.into();
        container["terminationMessagePolicy"] = "FallbackToLogsOnError".into();
    }
}

fn app_id(pod: &Value, annotations: &mut Annotations) -> Result<String, Failure> {
    let id = annotations
        .take("app-id")
        .or_else(|| pod["metadata"]["name"].as_str().map(str::to_owned))
        .filter(|id| !id.is_empty())
        .ok_or_else(|| {
            invalid("a pod with a generated name needs the annotation dapr.io/app-id")
        })?;

    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if id.len() > APP_ID_CHARS_MAX || !id.chars().all(is_allowed) || id.trim_matches('-') != id {
        return Err(invalid(format!("dapr.io/app-id cannot be {id:?}")).help(format!(
            "use up to {APP_ID_CHARS_MAX} lowercase letters, digits and inner hyphens"
        )));
    }
    Ok(id)
}

fn label(pod: &mut Value, app_id: &str, has_metrics: bool) -> Result<(), Failure> {
    let labels = &mut pod["metadata"]["labels"];
    if !labels.is_null() && !labels.is_object() {
        return Err(invalid("labels must be a mapping"));
    }
    labels[APP_ID_LABEL] = app_id.into();
    labels[INJECTED_LABEL] = "true".into();
    // Without it, Dapr's watchdog deletes a pod that has a native sidecar.
    labels["dapr.io/sidecar-injected"] = "true".into();
    labels["dapr.io/metrics-enabled"] = has_metrics.to_string().into();
    Ok(())
}

fn base(
    annotations: &mut Annotations,
    app_id: String,
    connection: &Connection,
    warnings: &mut Vec<String>,
) -> Result<Base, Failure> {
    let mut image = annotations.take("sidecar-image");
    if let Some(image) = image.take_if(|image| is_image_of_dapr(image)) {
        warnings
            .push(format!("dapr.io/sidecar-image is ignored, because {image} is Dapr's sidecar"));
    }
    annotations.set_default("internal-grpc-port", DIRECT_PORT.to_string());

    let mut flags = Vec::new();
    if annotations.parse("disable-builtin-k8s-secret-store", spellings::switch)? == Some(true) {
        flags.push("--disable-builtin-k8s-secret-store".to_owned());
    }

    Ok(Base {
        image: image.unwrap_or_else(|| connection.image.clone()),
        default_app_id: app_id,
        is_native_by_default: true,
        flags,
        config: annotations.take("config"),
        env: connection.env(),
        volumes: connection.volumes(),
        mounts: connection.mounts(),
    })
}

pub(super) fn is_image_of_dapr(image: &str) -> bool {
    let name = image.rsplit('/').next().and_then(|name| name.split([':', '@']).next());
    matches!(name, Some("daprd" | "dapr"))
}

fn app_protocol(sidecar: &Sidecar) -> &str {
    match (sidecar.layers.text("app.protocol").unwrap_or("http"), sidecar.layers.switch("app.ssl"))
    {
        ("http", true) => "https",
        ("grpc", true) => "grpcs",
        (protocol, _) => protocol,
    }
}

/// Names the API's ports for Services and network policies, and serves the console if its port is free.
fn add_ports(spec: &Value, Sidecar { container, layers, .. }: &mut Sidecar) -> Result<(), Failure> {
    let ports = list(container, "ports")?;
    ports.push(json!({ "name": "dapr-http", "containerPort": HTTP_PORT }));
    ports.push(json!({ "name": "dapr-grpc", "containerPort": layers.port("grpc.port") }));

    let is_taken = containers(spec)
        .flat_map(|other| items(&other["ports"]))
        .chain(ports.iter())
        .any(|port| port["containerPort"] == CONSOLE_PORT);
    if !is_taken && layers.port("app.port") != Some(CONSOLE_PORT) {
        // Not a flag, so that `dapr.io/env` can move it.
        add_missing(
            container,
            "env",
            &[variable("OUTRIGGER__CONSOLE__PORT", &CONSOLE_PORT.to_string())],
        )?;
    }
    Ok(())
}

/// Gives work in flight the pod's grace period. Work that is given up while the app still runs it would run twice.
fn fit_drain(spec: &Value, Sidecar { container, layers, .. }: &mut Sidecar) -> Result<(), Failure> {
    if layers.is_set("shutdown.grace") {
        return Ok(());
    }
    let blocked = layers.duration("shutdown.block").unwrap_or_default().as_secs();
    let seconds = sidecar::grace_period_seconds(spec)
        .saturating_sub(blocked)
        .saturating_sub(AFTER_DRAIN_SECONDS)
        .max(layers.duration("shutdown.grace").unwrap_or_default().as_secs());
    add_missing(container, "env", &[variable(DRAIN_VARIABLE, &seconds.to_string())])
}

fn order_start_and_stop(spec: &Value, container: &mut Value) -> Result<(), Failure> {
    // No ordinary container starts until the startup probe of a native sidecar succeeds. A second container may be a proxy or a
    // database that the sidecar needs for its own start, and then neither would ever start.
    if items(&spec["containers"]).len() > 1
        && let Some(startup) =
            container.as_object_mut().and_then(|fields| fields.remove("startupProbe"))
    {
        let delay = &mut container["livenessProbe"]["initialDelaySeconds"];
        *delay = delay.as_u64().max(startup["failureThreshold"].as_u64()).into();
    }

    container["lifecycle"] =
        json!({ "preStop": { "exec": { "command": ["outrigger", "k8s", "pre-stop"] } } });
    add_missing(
        container,
        "env",
        &[variable(pre_stop::SOCKET_VARIABLE, &format!("{MEMORY_DIR}/pre-stop.sock"))],
    )
}

/// Undoes the work of Dapr's injector. Its versions that overlook native sidecars repeat that work after our first call.
fn remove_dapr(spec: &mut Value) -> Result<(), Failure> {
    let is_daprs =
        |container: &Value| container["name"] == SIDECAR_CONTAINER && !is_our_sidecar(container);
    if !containers(spec).any(is_daprs) {
        return Ok(());
    }

    let mut seen = Vec::new();
    for key in CONTAINER_LISTS {
        list(spec, key)?.retain(|container| !is_daprs(container) && is_first(&mut seen, container));
        for container in list(spec, key)? {
            remove(container, "volumeMounts", &DAPR_VOLUMES);
        }
    }
    remove(spec, "volumes", &DAPR_VOLUMES);
    seen.clear();
    list(spec, "volumes")?.retain(|volume| is_first(&mut seen, volume));
    Ok(())
}

fn is_first(seen: &mut Vec<Value>, item: &Value) -> bool {
    let is_first = !seen.contains(&item["name"]);
    seen.push(item["name"].clone());
    is_first
}

/// Changes nothing on a second call. But a pod that is restored from a backup may have the roots of another installation.
fn refresh(
    spec: &mut Value,
    annotations: &mut Annotations,
    connection: &Connection,
) -> Result<(), Failure> {
    let mut env = sidecar::environment(annotations, connection.env())?;
    env.retain(|variable| {
        variable["name"].as_str().is_some_and(|name| name.starts_with("OUTRIGGER_"))
    });
    for key in CONTAINER_LISTS {
        if let Some(index) = items(&spec[key]).iter().position(is_our_sidecar) {
            let current = list(&mut spec[key][index], "env")?;
            env.iter().for_each(|variable| set(current, variable.clone()));
        }
    }
    Ok(())
}

fn is_our_sidecar(container: &Value) -> bool {
    container["name"] == SIDECAR_CONTAINER && has(&container["volumeMounts"], TOKEN_VOLUME)
}

fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    CONTAINER_LISTS.into_iter().flat_map(|key| items(&spec[key]))
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

fn has(array: &Value, name: &str) -> bool {
    items(array).iter().any(|item| item["name"] == name)
}

/// Appends to the list at `key` those of `new` whose names it lacks.
fn add_missing(object: &mut Value, key: &str, new: &[Value]) -> Result<(), Failure> {
    let present = list(object, key)?;
    for item in new {
        if present.iter().all(|old| old["name"] != item["name"]) {
            present.push(item.clone());
        }
    }
    Ok(())
}

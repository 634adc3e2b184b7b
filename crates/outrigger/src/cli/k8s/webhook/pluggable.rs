//! The containers of pluggable components, and the folder in which the sidecar finds their sockets.

use super::{add_missing, containers, has, items};
use crate::cli::k8s::{
    annotations::Annotations,
    invalid,
    sidecar::{Sidecar, list, place},
};
use outrigger_command::failure::Failure;
use outrigger_connectors::pluggable::{FOLDER, FOLDER_VARIABLE};
use outrigger_kubernetes::connection::variable;
use outrigger_resources::spellings;
use serde_json::{Map, Value, json};

/// The annotation of a pod that asks for the containers that Components describe.
pub(super) const INJECT: &str = "inject-pluggable-components";
const CONTAINER_ANNOTATION: &str = "dapr.io/component-container";
/// The annotation by which a Component says that the description of its container has no secret.
const PUBLIC_ANNOTATION: &str = "outrigger.dev/public-container";
/// Dapr's name, by which the containers that its injector has prepared are recognised.
pub(super) const VOLUME: &str = "dapr-components-unix-domain-socket";
/// Dapr's injector spells [`FOLDER_VARIABLE`] this way, and components read either.
const INJECTOR_FOLDER_VARIABLE: &str = "DAPR_COMPONENT_SOCKETS_FOLDER";

pub(super) struct Pluggable {
    containers: Vec<Value>,
    folder: String,
}

impl Pluggable {
    /// Takes the containers of components out of the pod, which leaves those of the app, and adds those that `components` describe.
    pub(super) fn take(
        spec: &mut Value,
        annotations: &mut Annotations,
        app_id: &str,
        components: &[Value],
        warnings: &mut Vec<String>,
    ) -> Result<Self, Failure> {
        let named = annotations.take("pluggable-components").unwrap_or_default();
        let named: Vec<_> =
            named.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
        for name in named.iter().filter(|name| !has(&spec["containers"], name)) {
            warnings.push(format!(
                "dapr.io/pluggable-components names {name}, which is not among the pod's containers"
            ));
        }

        let is_component = |container: &mut Value| {
            named.iter().any(|name| container["name"] == *name)
                || has(&container["volumeMounts"], VOLUME)
        };
        let mut taken: Vec<_> = list(spec, "containers")?.extract_if(.., is_component).collect();
        if annotations.parse(INJECT, spellings::switch)? == Some(true) {
            for component in components {
                let Some(container) = described(component, app_id)? else { continue };
                // One program serves all components of its image.
                if taken.iter().any(|other| other["image"] == container["image"]) {
                    continue;
                }
                if containers(spec).chain(&taken).any(|other| other["name"] == container["name"]) {
                    return Err(invalid(format!(
                        "the pod has a container {} already",
                        container["name"]
                    ))
                    .help(format!("give another name in {CONTAINER_ANNOTATION}")));
                }

                for mount in items(&container["volumeMounts"]) {
                    add_missing(
                        spec,
                        "volumes",
                        &[json!({ "name": mount["name"], "emptyDir": {} })],
                    )?;
                }
                taken.push(container);
            }
        }
        let folder = annotations.take("pluggable-components-sockets-folder");
        Ok(Self { containers: taken, folder: folder.unwrap_or_else(|| FOLDER.to_owned()) })
    }

    /// Adds the containers to the pod. Beside a native sidecar they are native too, so they start before it and stop after it.
    pub(super) fn place(mut self, spec: &mut Value, sidecar: &mut Sidecar) -> Result<(), Failure> {
        if self.containers.is_empty() {
            return Ok(());
        }
        add_missing(spec, "volumes", &[json!({ "name": VOLUME, "emptyDir": {} })])?;
        let env =
            [FOLDER_VARIABLE, INJECTOR_FOLDER_VARIABLE].map(|name| variable(name, &self.folder));
        for container in self.containers.iter_mut().chain([&mut sidecar.container]) {
            add_missing(container, "env", &env)?;
            let mounts = list(container, "volumeMounts")?;
            mounts.retain(|mount| mount["mountPath"] != self.folder);
            mounts.push(json!({ "name": VOLUME, "mountPath": self.folder }));
        }

        self.containers
            .into_iter()
            .try_for_each(|container| place(spec, container, sidecar.is_native))
    }
}

/// The container that `component` describes, if the app is in its scopes.
fn described(component: &Value, app_id: &str) -> Result<Option<Value>, Failure> {
    let scopes = items(&component["scopes"]);
    let is_in_scope = scopes.is_empty() || scopes.iter().any(|scope| scope == app_id);
    let text =
        component["metadata"]["annotations"][CONTAINER_ANNOTATION].as_str().unwrap_or_default();
    if text.is_empty() || !is_in_scope {
        return Ok(None);
    }

    let name = component["metadata"]["name"].as_str().unwrap_or_default();
    let mut container: Map<String, Value> = serde_json::from_str(text).map_err(|error| {
        invalid(format!(
            "{CONTAINER_ANNOTATION} of the Component {name} is not a container in JSON"
        ))
        .why(error)
    })?;
    container.entry("name").or_insert_with(|| name.replace('.', "-").into());

    let container = Value::from(container);
    // An API server does not authenticate itself to webhooks by default, so any pod can ask for what a pod would get.
    if has_literals(&container) && component["metadata"]["annotations"][PUBLIC_ANNOTATION] != "true"
    {
        return Err(invalid(format!("the container of the Component {name} has literal values or arguments"))
            .why("pods of other namespaces could read them from the webhook")
            .help(format!("use valueFrom for secrets, and annotate the Component with {PUBLIC_ANNOTATION}: \"true\"")));
    }
    Ok(Some(container))
}

/// Whether a container, with its probes and hooks, has a field that could hold a password.
fn has_literals(part: &Value) -> bool {
    match part {
        Value::Object(fields) => fields.iter().any(|(key, field)| {
            matches!(key.as_str(), "value" | "args" | "command") || has_literals(field)
        }),
        other => items(other).iter().any(has_literals),
    }
}

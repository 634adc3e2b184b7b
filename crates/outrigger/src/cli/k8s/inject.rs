//! `outrigger k8s inject`: adds the sidecar to the workloads of a manifest, as their `dapr.io/*` annotations describe it.
//!
//! This sidecar needs no controller. The chart in `deploy/helm` has the same; a test compares them.

use super::{
    annotations::Annotations,
    eviction, invalid,
    sidecar::{Base, SOCKETS, Sidecar, list, place, remove, secret, set},
};
use outrigger_command::{Outcome, failure::Failure, output};
use outrigger_kubernetes::{
    connection::runtime_env,
    names::{RESOURCES_VOLUME, SCRATCH_VOLUME, SIDECAR_CONTAINER},
};
use outrigger_resources::{Severity, manifests};
use serde_json::{Value, json};
use std::{fs::File, io, path::PathBuf, process::ExitCode};

/// The cluster of `deploy/`, in the namespace of the pod.
const STORE: &str = "outrigger://outrigger-0.outrigger.$(NAMESPACE).svc:50002,\
    outrigger-1.outrigger.$(NAMESPACE).svc:50002,outrigger-2.outrigger.$(NAMESPACE).svc:50002";
/// The volume, and the `ConfigMap`, with the files that `dapr.io/config` names.
const CONFIG_VOLUME: &str = "outrigger-config";
const CONFIG_DIR: &str = "/etc/outrigger/config";
const RESOURCES_DIR: &str = "/etc/outrigger/resources";

#[derive(Clone, Debug, clap::Args)]
pub(super) struct InjectArgs {
    /// Manifest in YAML or JSON; - for standard input.
    file: PathBuf,
    /// Image of the sidecar, unless dapr.io/sidecar-image names one.
    #[arg(long, default_value = concat!("outrigger:", env!("CARGO_PKG_VERSION")))]
    image: String,
    /// Nodes of the cluster: outrigger://HOST:PORT,... [default: the three of `outrigger` in the pod's namespace].
    #[arg(long, value_name = "URL", default_value = STORE, hide_default_value = true)]
    store: String,
    /// Secret that has the cluster's secret under the key cluster-secret, and the admin token under admin-token.
    #[arg(long, value_name = "NAME", default_value = "outrigger")]
    secret: String,
}

pub(super) fn run(args: &InjectArgs) -> Outcome {
    super::require_cluster(&args.store)?;
    let (documents, issues) = if args.file.as_os_str() == "-" {
        manifests("(standard input)".as_ref(), Ok(io::stdin()))
    } else {
        manifests(&args.file, File::open(&args.file))
    };
    for issue in &issues {
        if issue.severity == Severity::Error {
            return Err(issue.into());
        }
        output::note(&format!("warning: {issue}"));
    }

    // Printed at the end: `kubectl apply` must not get half of a file.
    let mut text = String::new();
    let mut injected = 0;
    for document in &documents {
        let mut object = document.to_json();
        injected += inject(&mut object, args).map_err(|failure| failure.at(&document.origin))?;
        text.push_str(&document.rewrite(&object));
    }

    if injected == 0 {
        output::note("warning: no pod has the annotation dapr.io/enabled: \"true\"");
    }
    output::raw(text.as_bytes());
    Ok(ExitCode::SUCCESS)
}

/// Returns the number of sidecars that were added or replaced.
fn inject(object: &mut Value, args: &InjectArgs) -> Result<usize, Failure> {
    let kind = object["kind"]
        .as_str()
        .ok_or_else(|| invalid("this is not a Kubernetes object: it has no kind"))?
        .to_owned();
    if kind.ends_with("List")
        && let Some(Value::Array(items)) = object.get_mut("items")
    {
        return items.iter_mut().map(|item| inject(item, args)).sum();
    }

    let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let warn = |text: &str| output::note(&format!("warning: {kind} {name}: {text}"));
    if object["apiVersion"].as_str().is_some_and(|version| version.starts_with("dapr.io/")) {
        let map = if kind == "Configuration" { CONFIG_VOLUME } else { RESOURCES_VOLUME };
        warn(&format!("sidecars do not read custom resources; put it into the ConfigMap {map}"));
    }

    let template = match &*kind {
        "Pod" => "",
        "CronJob" => "/spec/jobTemplate/spec/template",
        "PodTemplate" => "/template",
        _ => "/spec/template",
    };

    let is_misplaced = Annotations::are_enabled(object);
    let Some(pod) = object.pointer_mut(template).filter(|pod| Annotations::are_enabled(pod)) else {
        if is_misplaced {
            warn(
                "dapr.io/enabled has no effect here; it belongs in the annotations of the pod template",
            );
        }
        return Ok(0);
    };

    let mut annotations = Annotations::of(pod)?;
    let base = base(&mut annotations, &name, kind.ends_with("Job"), args);
    replace_sidecar(&mut pod["spec"], &mut annotations, &base)?;
    eviction::release_scratch(pod);
    annotations.unused().for_each(|warning| warn(&warning));
    Ok(1)
}

fn base(annotations: &mut Annotations, workload: &str, is_job: bool, args: &InjectArgs) -> Base {
    // A pod starts also if the Secret lacks such a key.
    let optional = |name, key| {
        let mut variable = secret(name, &args.secret, key);
        variable["valueFrom"]["secretKeyRef"]["optional"] = true.into();
        variable
    };
    let credentials = [
        secret("OUTRIGGER_CLUSTER_SECRET", &args.secret, "cluster-secret"),
        optional("OUTRIGGER_CLUSTER_PREVIOUS_SECRET", "cluster-previous-secret"),
        optional("OUTRIGGER_ADMIN_TOKEN", "admin-token"),
    ];
    let mut base = Base {
        image: annotations.take("sidecar-image").unwrap_or_else(|| args.image.clone()),
        default_app_id: workload.to_owned(),
        // An ordinary container would keep a job from completing.
        is_native_by_default: is_job,
        flags: vec![format!("--resources-path={RESOURCES_DIR}")],
        config: annotations.take("config").map(|name| format!("{CONFIG_DIR}/{name}.yaml")),
        env: runtime_env(&args.store, "/tmp/outrigger", credentials),
        volumes: vec![
            json!({ "name": SCRATCH_VOLUME, "emptyDir": {} }),
            json!({ "name": RESOURCES_VOLUME, "configMap": { "name": RESOURCES_VOLUME, "optional": true } }),
        ],
        mounts: vec![
            json!({ "name": SCRATCH_VOLUME, "mountPath": "/tmp" }),
            json!({ "name": RESOURCES_VOLUME, "mountPath": RESOURCES_DIR }),
        ],
    };

    if base.config.is_some() {
        base.volumes.push(json!({ "name": CONFIG_VOLUME, "configMap": { "name": CONFIG_VOLUME } }));
        base.mounts.push(json!({ "name": CONFIG_VOLUME, "mountPath": CONFIG_DIR }));
    }
    base
}

fn replace_sidecar(
    spec: &mut Value,
    annotations: &mut Annotations,
    base: &Base,
) -> Result<(), Failure> {
    remove(spec, "containers", &[SIDECAR_CONTAINER]);
    remove(spec, "initContainers", &[SIDECAR_CONTAINER]);
    remove(spec, "volumes", &[RESOURCES_VOLUME, CONFIG_VOLUME, SCRATCH_VOLUME, SOCKETS]);
    for app in list(spec, "containers")? {
        remove(app, "volumeMounts", &[SOCKETS]);
    }

    let sidecar = Sidecar::prepare(spec, annotations, base)?;
    for app in list(spec, "containers")? {
        for variable in sidecar.app_env() {
            set(list(app, "env")?, variable);
        }
    }
    place(spec, sidecar.container, sidecar.is_native)
}

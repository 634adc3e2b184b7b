//! `outrigger k8s inject`: adds the sidecar to the workloads of a manifest, as their `dapr.io/*` annotations describe it.

mod annotations;
mod sidecar;

use annotations::Annotations;
use outrigger_command::{
    Outcome,
    failure::{Exit, Failure},
    output,
};
use outrigger_resources::{Severity, manifests};
use serde_json::Value;
use std::{fs::File, io, path::PathBuf, process::ExitCode};

/// The cluster of `deploy/`, in the namespace of the pod.
const STORE: &str = "outrigger://outrigger-0.outrigger.$(NAMESPACE).svc:50002,\
    outrigger-1.outrigger.$(NAMESPACE).svc:50002,outrigger-2.outrigger.$(NAMESPACE).svc:50002";

/// Prepare manifests for Kubernetes.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct K8sArgs {
    #[command(subcommand)]
    subcommand: K8sCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum K8sCommand {
    /// Print a manifest with the sidecar added to each pod that has dapr.io/enabled.
    Inject(InjectArgs),
}

#[derive(Clone, Debug, clap::Args)]
struct InjectArgs {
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

pub(super) fn run(K8sArgs { subcommand: K8sCommand::Inject(args) }: &K8sArgs) -> Outcome {
    if !args.store.starts_with("outrigger://") {
        return Err(Failure::new(
            "OUTR-0001",
            Exit::Usage,
            "the store of a sidecar must be a cluster",
        )
        .at("--store")
        .help("give outrigger://HOST:PORT, with commas between the nodes"));
    }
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
    let (mut text, mut injected) = (String::new(), 0);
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
        let map = if kind == "Configuration" { sidecar::CONFIG } else { sidecar::RESOURCES };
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
    sidecar::add(pod, &mut annotations, &name, kind.ends_with("Job"), args)?;
    annotations.unused().for_each(|warning| warn(&warning));
    Ok(1)
}

fn invalid(what: impl Into<String>) -> Failure {
    Failure::new("OUTR-0045", Exit::Usage, what)
}

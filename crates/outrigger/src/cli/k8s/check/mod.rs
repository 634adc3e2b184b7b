//! `outrigger k8s check`: what a namespace's move from Dapr would change. It only reads, and needs no controller.
//!
//! `cluster.rs` makes all requests. The other files judge the objects that it has read.

mod calls;
mod cluster;
mod components;
mod inventory;
mod secrets;
mod system;
#[cfg(test)]
mod tests;
mod workloads;

use crate::cli::route::middleware_context;
use cluster::Cluster;
use inventory::Inventory;
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, OutputArgs, OutputFormat},
};
use outrigger_resources::{Issue, Severity};
use outrigger_server::middleware::MiddlewareContext;
use serde_json::{Value, json};
use std::{cmp::Reverse, process::ExitCode};

/// The code for objects that cannot be read.
const UNREADABLE: &str = "OUTR-0058";
/// The code for what is valid, but would not go on as under Dapr.
const CHANGES: &str = "OUTR-0059";

/// Check whether a namespace can move from Dapr to Outrigger.
///
/// Reads the cluster of your kubeconfig's current context, and changes nothing. Exits with 10 if it finds an error.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CheckArgs {
    /// The Kubernetes namespace.
    namespace: String,
    /// Fail for every warning.
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Finding {
    severity: Severity,
    /// As `kubectl` names it, such as `component/statestore`.
    object: String,
    code: &'static str,
    message: String,
    remedy: String,
}

impl Finding {
    fn new(
        severity: Severity,
        code: &'static str,
        object: &str,
        message: impl Into<String>,
    ) -> Self {
        Self {
            severity,
            object: object.to_owned(),
            code,
            message: message.into(),
            remedy: String::new(),
        }
    }

    fn remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    fn to_json(&self) -> Value {
        json!({
            "severity": self.severity.to_string(),
            "code": self.code,
            "object": self.object,
            "message": self.message,
            "remedy": self.remedy,
        })
    }
}

/// For an issue that has the name of an object in the place of a file.
impl From<Issue> for Finding {
    fn from(Issue { severity, code, origin, message, remedy }: Issue) -> Self {
        Self { severity, object: origin.file.display().to_string(), code, message, remedy }
    }
}

pub(super) async fn run(args: &CheckArgs, context: &Context) -> Outcome {
    let cluster = Cluster::connect(context, &args.namespace).await?;
    let inventory = cluster.inventory().await?;
    let secrets = cluster.secrets(secrets::names(&inventory)).await?;
    let findings = findings(&inventory, &secrets, &middleware_context(context))?;
    let failing = if args.strict { Severity::Warning } else { Severity::Error };
    let has_passed = findings.iter().all(|finding| finding.severity < failing);
    match args.output.format() {
        OutputFormat::Table => print(&inventory, &findings, has_passed),
        format => {
            let report = json!({
                "passed": has_passed,
                "namespace": inventory.namespace,
                "apps": inventory.app_ids(),
                "documents": inventory.documents.len(),
                "findings": Vec::from_iter(findings.iter().map(Finding::to_json)),
            });
            output::document(format, &report);
        }
    }
    Ok(if has_passed { ExitCode::SUCCESS } else { Exit::Problems.into() })
}

/// All findings, with the errors first.
fn findings(
    inventory: &Inventory,
    secrets: &secrets::Secrets,
    context: &MiddlewareContext,
) -> Result<Vec<Finding>, Failure> {
    let mut findings = system::findings(inventory, context)?;
    findings.extend(components::findings(inventory));
    findings.extend(secrets::findings(inventory, secrets));
    findings.extend(workloads::findings(inventory));
    findings.extend(calls::findings(inventory));
    findings.sort();
    findings.dedup();
    findings.sort_by_key(|finding| Reverse(finding.severity));
    Ok(findings)
}

fn print(inventory: &Inventory, findings: &[Finding], has_passed: bool) {
    for Finding { severity, object, code, message, remedy } in findings {
        output::text(&format!("{severity} {code}: {object}: {message}"));
        if !remedy.is_empty() {
            output::text(&format!("    {remedy}"));
        }
    }

    let count = |severity| findings.iter().filter(|finding| finding.severity == severity).count();
    output::line(&format!(
        "{} (apps: {}, documents: {}, errors: {}, warnings: {})",
        if has_passed { "passed" } else { "failed" },
        inventory.app_ids().len(),
        inventory.documents.len(),
        count(Severity::Error),
        count(Severity::Warning)
    ));
}

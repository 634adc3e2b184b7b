//! `outrigger version`.

use outrigger_command::{
    Outcome,
    output::{self, OutputArgs, OutputFormat},
};
use outrigger_connectors::build_features;
use serde_json::json;
use std::process::ExitCode;

/// Print the version, and the features that this build has left out.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct VersionArgs {
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(args: &VersionArgs) -> Outcome {
    let version = env!("CARGO_PKG_VERSION");
    match args.output.format() {
        OutputFormat::Env => output::line(&format!("OUTRIGGER_VERSION={version}")),
        format => {
            let mut message = format!("outrigger {version}");
            let mut details = json!({ "version": version });
            let mut missing: Vec<&str> = build_features::missing().collect();
            if !cfg!(feature = "controller") {
                missing.push("controller");
            }
            if !missing.is_empty() {
                message.push_str(&format!(", built without {}", missing.join(", ")));
                details["missingFeatures"] = missing.into();
            }
            output::done(format, &message, "version", &details);
        }
    }
    Ok(ExitCode::SUCCESS)
}

//! `outrigger version`.

use outrigger_command::{
    Outcome,
    output::{self, OutputArgs, OutputFormat},
};
use serde_json::json;
use std::process::ExitCode;

/// Print the version.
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
            let message = format!("outrigger {version}");
            output::done(format, &message, "version", &json!({ "version": version }));
        }
    }
    Ok(ExitCode::SUCCESS)
}

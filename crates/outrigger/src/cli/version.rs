//! `outrigger version`.

use outrigger_command::{
    Outcome,
    output::{self, OutputArgs, OutputFormat},
};
use outrigger_connectors::build_features;
use serde_json::json;
use std::process::ExitCode;

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// How much of a commit's hash people are shown.
const SHOWN_DIGITS: usize = 12;

/// Print the version, and the features that this build has left out.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct VersionArgs {
    #[command(flatten)]
    output: OutputArgs,
}

/// The version, followed by the commit if that is known.
pub(super) fn with_commit(commit: Option<&str>) -> String {
    match commit {
        Some(commit) => format!("{VERSION} (commit {commit:.SHOWN_DIGITS$})"),
        None => VERSION.to_owned(),
    }
}

pub(super) fn run(args: &VersionArgs, commit: Option<&str>) -> Outcome {
    match args.output.format() {
        OutputFormat::Env => {
            output::line(&format!("OUTRIGGER_VERSION={VERSION}"));
            if let Some(commit) = commit {
                output::line(&format!("OUTRIGGER_COMMIT={commit}"));
            }
        }
        format => {
            let mut message = format!("outrigger {}", with_commit(commit));
            let mut details = json!({ "version": VERSION });
            if let Some(commit) = commit {
                details["commit"] = commit.into();
            }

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

#[cfg(test)]
#[test]
fn the_commit_is_abbreviated_and_may_be_unknown() {
    let commit = "0123456789abcdef0123456789abcdef01234567";
    assert_eq!(with_commit(Some(commit)), format!("{VERSION} (commit 0123456789ab)"));
    assert_eq!(with_commit(None), VERSION);
}

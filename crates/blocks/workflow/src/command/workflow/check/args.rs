//! The arguments of `outrigger workflow check`.

use outrigger_command::target::{ClientArgs, seconds, without_from_alias};
use std::{path::PathBuf, time::Duration};

/// Replay the open and the failed instances against new code, before you deploy it.
///
/// COMMAND is started beside a throwaway runtime. No activity runs, and the instances do not change. The exit code is 10 if the code diverges from the history of an open instance.
#[derive(Clone, Debug, clap::Args)]
#[command(mut_arg("app_id", without_from_alias))]
pub(crate) struct CheckArgs {
    /// Take the instances from this output of `workflow export`, or from `-`, and not from a running app.
    #[arg(long, value_name = "FILE")]
    pub(super) from: Option<PathBuf>,
    /// Only instances of this workflow.
    #[arg(long, short = 'w', value_name = "WORKFLOW")]
    pub(super) name: Option<String>,
    /// Replay every instance, and not a few of each path.
    #[arg(long)]
    pub(super) every_instance: bool,
    /// End with 3 if there is no open instance.
    #[arg(long)]
    pub(super) fail_if_empty: bool,
    /// How long the code may take for one turn. --timeout is for its start.
    #[arg(long, value_name = "TIME", value_parser = seconds, default_value = "30s")]
    pub(super) turn_timeout: Duration,
    /// A folder or file with resources that the code needs to start.
    #[arg(long, value_name = "PATH")]
    pub(super) resources_path: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) client_args: ClientArgs,
    /// The command line that starts the new code's worker.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(super) command: Vec<String>,
}

//! Commands of Dapr's CLI that Outrigger does not need: each prints an explanation.

use outrigger_command::{Outcome, output, target::Ignored};
use std::process::ExitCode;

/// The commands that only print an explanation.
#[derive(Clone, Debug, clap::Subcommand)]
pub(super) enum DaprCommand {
    /// Says that there is nothing to initialise.
    #[command(hide = true)]
    Init(Ignored),
    /// Says what to remove.
    #[command(hide = true)]
    Uninstall(Ignored),
    /// Says how to upgrade.
    #[command(hide = true)]
    Upgrade(Ignored),
    /// Says which commands replace the dashboard.
    #[command(hide = true)]
    Dashboard(Ignored),
    /// Says which commands replace those for Kubernetes.
    #[command(hide = true, aliases = ["configurations", "mtls", "logs", "annotate", "mcpservers"])]
    Components(Ignored),
}

pub(super) fn run(command: &DaprCommand) -> Outcome {
    let (message, code) = match command {
        DaprCommand::Init(_) => (
            "There is nothing to initialise: no containers, no downloads. Start your app with\n\n  \
             outrigger run -- your command\n",
            ExitCode::SUCCESS,
        ),
        DaprCommand::Uninstall(_) => (
            "There is nothing to uninstall: no containers, no services. There are only this program and \
             its data folder,\nwhich `outrigger config` shows as data.dir; `outrigger stop --all` stops what runs.",
            ExitCode::SUCCESS,
        ),
        DaprCommand::Upgrade(_) => (
            "To upgrade, put the new program in the place of this one, and start your apps again. It reads the \
             data as it is.",
            ExitCode::SUCCESS,
        ),
        DaprCommand::Dashboard(_) => (
            "`outrigger console` opens the web console. `outrigger list` shows what runs, `outrigger metadata` the components of an app, \
             and `outrigger doctor` what is wrong.",
            ExitCode::FAILURE,
        ),
        DaprCommand::Components(_) => (
            "This command is for apps in a Kubernetes cluster. For those here, `outrigger metadata` shows the \
             components, `outrigger config` the settings, `outrigger ca` the certificates, and `outrigger run \
             --log-file FILE` keeps the log.",
            ExitCode::FAILURE,
        ),
    };
    output::note(message);
    Ok(code)
}

//! Commands of Dapr's CLI that Outrigger does not need: each prints an explanation.

use super::{Outcome, output};
use std::process::ExitCode;

/// What was typed after the command; nothing is done with it.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct Ignored {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    _rest: Vec<String>,
}

/// These commands.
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
    /// Says what there is in place of a dashboard.
    #[command(hide = true)]
    Dashboard(Ignored),
    /// Says what there is in place of the words for a cluster.
    #[command(hide = true, aliases = ["configurations", "mtls", "logs", "annotate"])]
    Components(Ignored),
}

pub(super) fn run(word: &DaprCommand) -> Outcome {
    let (answer, code) = match word {
        DaprCommand::Init(_) => (
            "There is nothing to initialise: no containers, no downloads. Start your app with\n\n  \
             outrigger run -- your command\n",
            ExitCode::SUCCESS,
        ),
        DaprCommand::Uninstall(_) => (
            "There is nothing to uninstall: no containers, no services. What there is are this program and \
             its data folder,\nwhich `outrigger config` shows as data.dir; `outrigger stop --all` stops what runs.",
            ExitCode::SUCCESS,
        ),
        DaprCommand::Upgrade(_) => (
            "To upgrade, put the new program in the place of this one, and start your apps again. It reads the \
             data as it is.",
            ExitCode::SUCCESS,
        ),
        DaprCommand::Dashboard(_) => (
            "There is no dashboard. `outrigger list` shows what runs, `outrigger metadata` the components of an app, \
             and `outrigger doctor` what is wrong.",
            ExitCode::FAILURE,
        ),
        DaprCommand::Components(_) => (
            "This word is about apps in a Kubernetes cluster. For those here, `outrigger metadata` shows the \
             components, `outrigger config` the settings, `outrigger ca` the certificates, and `outrigger run \
             --log-file FILE` keeps the log.",
            ExitCode::FAILURE,
        ),
    };
    output::note(answer);
    Ok(code)
}

//! `outrigger state`: the subcommands of the block of state, and `copy` and `reencrypt`, which need no runtime.

mod bulk;
mod copy;
mod reencrypt;

use outrigger_command::{Context, Outcome};
use outrigger_state::command::{FindCommand, KeyCommand};

/// Read, write, find, copy or re-encrypt state.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct StateArgs {
    #[command(subcommand)]
    subcommand: StateCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum StateCommand {
    #[command(flatten)]
    Key(KeyCommand),
    #[command(flatten)]
    Find(FindCommand),
    Copy(Box<copy::CopyArgs>),
    Reencrypt(Box<reencrypt::ReencryptArgs>),
}

pub(super) async fn run(args: StateArgs, context: Context) -> Outcome {
    match args.subcommand {
        StateCommand::Key(command) => command.run(context).await,
        StateCommand::Find(command) => command.run(context).await,
        StateCommand::Copy(args) => copy::run(*args, context).await,
        StateCommand::Reencrypt(args) => reencrypt::run(*args, context).await,
    }
}

//! The commands for locks and groups.

mod group;
mod lock;

use outrigger_command::{Commands, Context, Outcome};

// The help of each command is the doc comment of its arguments.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Lock(lock::LockArgs),
    Elect(lock::ElectArgs),
    Group(group::GroupArgs),
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        match self {
            Self::Lock(args) => lock::run(args, context).await,
            Self::Elect(args) => lock::elect(args, context).await,
            Self::Group(args) => group::run(args, context).await,
        }
    }
}

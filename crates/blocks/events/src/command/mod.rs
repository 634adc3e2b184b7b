//! The commands for events.

mod dead_letter;
mod publish;
pub mod topic;

use outrigger_command::{Commands, Context, Outcome};

// The help of each command is the doc comment of its arguments.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Publish(publish::PublishArgs),
    DeadLetter(dead_letter::DeadLetterArgs),
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        match self {
            Self::Publish(args) => publish::run(args, context).await,
            Self::DeadLetter(args) => dead_letter::run(args, context).await,
        }
    }
}

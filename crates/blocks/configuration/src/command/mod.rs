//! The command for feature flags, and the verbs of `outrigger config`, which is a command of the binary.

mod flag;
pub mod values;

use outrigger_command::{Commands, Context, Outcome};

// The help of each command is the doc comment of its arguments.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Flag(Box<flag::FlagArgs>),
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        let Self::Flag(args) = self;
        flag::run(*args, context).await
    }
}

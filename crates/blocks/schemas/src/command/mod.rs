//! The commands for schemas.

mod schema;

use outrigger_command::{Commands, Context, Outcome};

// The help of each command is the doc comment of its arguments.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Schema(schema::SchemaArgs),
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        let Self::Schema(args) = self;
        schema::run(args, context).await
    }
}

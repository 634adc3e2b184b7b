//! The command for workflows.

mod workflow;

use outrigger_command::{Commands, Context, Outcome};

// The help of each command is the doc comment of its arguments.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    #[command(alias = "wf")]
    Workflow(workflow::WorkflowArgs),
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        let Self::Workflow(args) = self;
        workflow::run(args, context).await
    }
}

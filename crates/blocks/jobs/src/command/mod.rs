//! The commands for jobs.

mod controls;
mod job;
mod scheduler;

pub use controls::BackfillArgs;

use outrigger_command::{Commands, Context, Outcome};

// The help of each command is the doc comment of its arguments.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Job(job::JobArgs),
    #[command(hide = true, alias = "sched")]
    Scheduler(scheduler::SchedulerArgs),
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        match self {
            Self::Job(args) => job::run(args, context).await,
            Self::Scheduler(args) => scheduler::run(args, context).await,
        }
    }
}

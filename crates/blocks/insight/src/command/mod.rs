//! The commands for traces, the flow of events, the review and SLOs.

mod flow;
mod review;
mod slo;
mod trace;

use outrigger_command::{Commands, Context, Outcome, output};

// The help of each command is the doc comment of its arguments.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Trace(trace::TraceArgs),
    Flow(flow::FlowArgs),
    Review(review::ReviewArgs),
    Slo(slo::SloArgs),
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        match self {
            Self::Trace(args) => trace::run(args, context).await,
            Self::Flow(args) => flow::run(args, context).await,
            Self::Review(args) => review::run(args, context).await,
            Self::Slo(args) => slo::run(args, context).await,
        }
    }
}

/// Says which processes were not heard.
fn note_missing(missing: &[String]) {
    for process in missing {
        output::note(&format!("without the spans of {process}"));
    }
}

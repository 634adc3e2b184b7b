//! `outrigger workflow queues`: how many instances of each key run and wait.

use crate::api::queues::{ListWorkflowQueues, QueuesQuery};
use outrigger_command::{
    Context, Outcome,
    output::{self, Column},
    target::ClientArgs,
};
use outrigger_server::http::Operation;
use std::process::ExitCode;

/// Print how many instances run and wait, for each workflow with a flow and each key.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct QueuesArgs {
    /// Only the queues of this workflow.
    #[arg(long, short = 'w', value_name = "WORKFLOW")]
    name: Option<String>,
    /// Only the queues of this key.
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    /// Maximum number of queues, up to 1000 [default: 100].
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    #[command(flatten)]
    client_args: ClientArgs,
}

const QUEUES: [Column; 6] = [
    Column("WORKFLOW", "workflowName"),
    Column("KEY", "key"),
    Column("RUNNING", "running"),
    Column("WAITING", "waiting"),
    Column("FOR", "waitsFor"),
    Column("SINCE", "waitingSince"),
];

pub(super) async fn run(args: QueuesArgs, context: &Context) -> Outcome {
    let client = args.client_args.runtime.client(context)?;
    let query = QueuesQuery {
        name: args.name.into(),
        key: args.key.into(),
        limit: args.limit.into(),
        ..QueuesQuery::default()
    };

    let found = ListWorkflowQueues::call(&client, []).query(&query).send("workflow queues").await?;
    output::rows(args.client_args.output.format(), &QUEUES, &found.queues);
    if !found.is_complete {
        output::note(
            "There are more queues or instances: raise --limit, or select some with --name and --key.",
        );
    }
    Ok(ExitCode::SUCCESS)
}

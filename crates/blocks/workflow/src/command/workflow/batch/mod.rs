//! `outrigger workflow batch`: lists, follows and cancels batches.

mod follow;

pub(crate) use follow::{follow, how_to_follow, note_each};

use crate::api::batches::{
    BatchPageQuery, CancelWorkflowBatch, GetWorkflowBatch, ListWorkflowBatches,
    messages::BatchState,
};
use outrigger_command::{
    Context, Outcome,
    output::{self, Column},
    signals::Signals,
    target::ClientArgs,
};
use outrigger_server::http::Operation;
use std::process::ExitCode;

/// List, follow and cancel the batches that act on many instances.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct BatchArgs {
    #[command(subcommand)]
    subcommand: BatchCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum BatchCommand {
    /// Print the batches of the last seven days, the newest first.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print one batch with its first errors.
    #[command(alias = "describe")]
    Show(OneBatch),
    /// Show the progress of a batch until it ends.
    Wait(OneBatch),
    /// Stop a batch. What it has done is not undone.
    Cancel(OneBatch),
}

#[derive(Clone, Debug, clap::Args)]
struct OneBatch {
    /// The batch.
    id: String,
    #[command(flatten)]
    client_args: ClientArgs,
}

const BATCHES: [Column; 9] = [
    Column("BATCH", "batchID"),
    Column("ACTION", "action"),
    Column("STATE", "state"),
    Column("TOTAL", "total"),
    Column("DONE", "done"),
    Column("FAILED", "failed"),
    Column("STARTED", "createdAt"),
    Column("BY", "startedBy"),
    Column("SELECTION", "selection"),
];

pub(super) async fn run(args: BatchArgs, context: &Context) -> Outcome {
    match args.subcommand {
        BatchCommand::List { client_args } => {
            let client = client_args.runtime.client(context)?;
            let mut batches = Vec::new();
            let mut after = Some(String::new());
            while after.is_some() {
                let query = BatchPageQuery { after: after.into(), ..BatchPageQuery::default() };
                let call = ListWorkflowBatches::call(&client, []).query(&query);
                let page = call.send("batches").await?;
                batches.extend(page.batches);
                after = page.next;
            }
            output::rows(client_args.output.format(), &BATCHES, &batches);
        }
        BatchCommand::Show(OneBatch { id, client_args }) => {
            let client = client_args.runtime.client(context)?;
            let batch = GetWorkflowBatch::call(&client, [&id]).send(&format!("batch {id}")).await?;
            output::detail(client_args.output.format(), "batchID", &batch);
        }
        BatchCommand::Wait(OneBatch { id, client_args }) => {
            let client = client_args.runtime.client(context)?;
            // A runtime that is unreachable from the start is reported at once.
            GetWorkflowBatch::call(&client, [&id]).send(&format!("batch {id}")).await?;
            return follow(&client, &id, Signals::install()?, &client_args, context).await;
        }
        BatchCommand::Cancel(OneBatch { id, client_args }) => {
            let client = client_args.runtime.client(context)?;
            let call = CancelWorkflowBatch::call(&client, [&id]);
            let batch = call.send(&format!("batch {id}")).await?;
            let message = match batch.state {
                BatchState::Completed => format!("{id} has completed already"),
                BatchState::Cancelled => format!("{id} is cancelled"),
                BatchState::Running | BatchState::Cancelling => {
                    format!("{id} finishes the instances in progress, and then stops")
                }
            };
            output::done(client_args.output.format(), &message, "batchID", &batch);
        }
    }
    Ok(ExitCode::SUCCESS)
}

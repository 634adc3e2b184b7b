//! `outrigger workflow`: lists workflow instances, shows their history, and controls them.

mod batch;
mod check;
mod control;
mod conventions;
mod filter;
mod functions;
mod many;
mod purge;
mod queues;
mod retries;
mod retry;
mod search;
mod start;
mod storage;
mod stores;

use crate::{
    api::{
        http::{GetWorkflow, GetWorkflowHistory, RerunWorkflow},
        messages::RerunBody,
        parameters::StatusQuery,
    },
    batch::Verb,
};
use conventions::{COMPONENT, as_json, print_started, usage, what};
use filter::Search;
use outrigger_command::{
    Context, Outcome, ProgramName,
    failure::Failure,
    output::{self, Column, OutputFormat},
    target::{ClientArgs, TargetArgs, data, without_from_alias},
};
use outrigger_resources::json::Json;
use outrigger_server::http::Operation;
use search::{count, export, failures, list};
use std::process::ExitCode;

/// Start, inspect and control workflows.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WorkflowArgs {
    #[command(subcommand)]
    subcommand: WorkflowCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum WorkflowCommand {
    /// Print the app's instances, the newest first.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        search: Search,
        /// Maximum number of instances [default: 100].
        #[arg(long, value_name = "COUNT")]
        limit: Option<u32>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print how many instances match.
    Count {
        #[command(flatten)]
        search: Search,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print the errors of failed and stalled instances, grouped by cause.
    Failures {
        #[command(flatten)]
        search: Search,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print instances with their input, output and history, as one line of JSON each. `check --from` reads them.
    Export {
        #[command(flatten)]
        search: Search,
        #[command(flatten)]
        runtime: TargetArgs,
    },
    Check(Box<check::CheckArgs>),
    /// Print one instance with its input, output, tags and error, and what it waits for.
    #[command(alias = "get")]
    Show {
        /// The instance.
        id: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print what happened to an instance, with waits, attempts and errors.
    History {
        /// The instance.
        id: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    Queues(queues::QueuesArgs),
    #[command(alias = "run")]
    Start(start::StartArgs),
    #[command(alias = "raise-event", alias = "signal")]
    Raise(control::RaiseArgs),
    /// Suspend instances.
    #[command(alias = "pause")]
    Suspend(control::SuspendArgs),
    /// Resume suspended instances.
    Resume(control::SuspendArgs),
    Query(functions::QueryArgs),
    Update(functions::UpdateArgs),
    Cancel(control::CancelArgs),
    Terminate(control::TerminateArgs),
    /// Start a copy of a finished instance that continues from one of its activities, timers or child workflows.
    #[command(mut_arg("app_id", without_from_alias))]
    Rerun {
        /// The instance.
        id: String,
        /// The number of the activity, timer or workflow, as `history` prints it.
        #[arg(long, short = 'e', alias = "event-id", value_name = "NUMBER")]
        from: Option<u32>,
        /// The id of the copy [default: generated].
        #[arg(long, alias = "new-instance-id", value_name = "ID")]
        new_id: Option<String>,
        /// Replacement input for that step: JSON, `@file` or `-`.
        #[arg(long, short = 'x', value_name = "JSON")]
        input: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    Retry(retry::RetryArgs),
    Purge(purge::PurgeArgs),
    Archive(storage::ArchiveArgs),
    Reencrypt(storage::ReencryptArgs),
    Batch(batch::BatchArgs),
    Stores(stores::StoresArgs),
}

const EVENTS: [Column; 7] = [
    Column("AT", "at"),
    Column("EVENT", "event"),
    Column("NO.", "number"),
    Column("NAME", "name"),
    Column("TOOK MS", "tookMs"),
    Column("DATA", "data"),
    Column("ERROR", "error"),
];

pub(super) async fn run(args: WorkflowArgs, context: Context) -> Outcome {
    match args.subcommand {
        WorkflowCommand::List { search, limit, client_args } => {
            list(&client_args, &context, &search, limit).await?;
        }
        WorkflowCommand::Count { search, client_args } => {
            count(&client_args, &context, &search).await?
        }
        WorkflowCommand::Failures { search, client_args } => {
            failures(&client_args, &context, &search).await?;
        }
        WorkflowCommand::Export { search, runtime } => export(&runtime, &context, &search).await?,
        WorkflowCommand::Check(args) => return Box::pin(check::run(*args, &context)).await,
        WorkflowCommand::Show { id, client_args } => show(&client_args, &context, &id).await?,
        WorkflowCommand::Queues(args) => return queues::run(args, &context).await,
        WorkflowCommand::History { id, client_args } => {
            history(&client_args, &context, &id).await?
        }
        WorkflowCommand::Start(args) => start::run(args, &context).await?,
        WorkflowCommand::Rerun { id, from, new_id, input, client_args } => {
            let from = from.or((context.name == ProgramName::Dapr).then_some(0));
            let from =
                from.ok_or_else(|| usage("--from NUMBER is missing: the step to begin with"))?;
            let input = input.as_deref().map(data).transpose()?.and_then(|given| as_json(&given));
            let body = RerunBody {
                event: Some(from),
                id: new_id,
                input: input.as_deref(),
                ..RerunBody::default()
            };

            let client = client_args.runtime.client(&context)?;
            let call = RerunWorkflow::call(&client, [COMPONENT, &id]).json(&body);
            print_started(client_args.output.format(), &call.send(&what(&id)).await?);
        }
        WorkflowCommand::Raise(args) => return args.run(&context).await,
        WorkflowCommand::Suspend(args) => return args.run(Verb::Suspend, &context).await,
        WorkflowCommand::Resume(args) => return args.run(Verb::Resume, &context).await,
        WorkflowCommand::Query(args) => args.run(&context).await?,
        WorkflowCommand::Update(args) => args.run(&context).await?,
        WorkflowCommand::Cancel(args) => return args.run(&context).await,
        WorkflowCommand::Terminate(args) => return args.run(&context).await,
        WorkflowCommand::Batch(args) => return batch::run(args, &context).await,
        WorkflowCommand::Stores(args) => return Box::pin(stores::run(args, &context)).await,
        WorkflowCommand::Retry(args) => return retry::run(args, &context).await,
        WorkflowCommand::Archive(args) => return storage::archive(args, &context).await,
        WorkflowCommand::Reencrypt(args) => return storage::reencrypt(args, &context).await,
        WorkflowCommand::Purge(args) => return purge::run(args, &context).await,
    }
    Ok(ExitCode::SUCCESS)
}

async fn show(client_args: &ClientArgs, context: &Context, id: &str) -> Result<(), Failure> {
    let client = client_args.runtime.client(context)?;
    let query = StatusQuery { waits: Some(true).into(), ..StatusQuery::default() };
    let found = GetWorkflow::call(&client, [COMPONENT, id]).query(&query).send(&what(id)).await?;
    output::detail(client_args.output.format(), "instanceID", &Json::of(&found));
    Ok(())
}

async fn history(client_args: &ClientArgs, context: &Context, id: &str) -> Result<(), Failure> {
    let client = client_args.runtime.client(context)?;
    let history = GetWorkflowHistory::call(&client, [COMPONENT, id]).send(&what(id)).await?;
    match client_args.output.format() {
        format @ OutputFormat::Table => {
            output::rows(format, &EVENTS, &retries::folded(&history.events))
        }
        format => output::rows(format, &EVENTS, &history.events),
    }
    Ok(())
}

#[cfg(test)]
#[test]
fn the_input_of_a_rerun_is_sent_as_written() {
    let long = "[1234567890123456789, 1234567890123456789012345]";
    for (given, sent) in [(long, long), ("a \"b\"", r#""a \"b\"""#)] {
        assert_eq!(as_json(given.as_bytes()).unwrap().get(), sent);
    }
}

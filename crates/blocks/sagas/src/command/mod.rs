//! `outrigger saga`: checks and draws documents, starts instances, and steers those that are in trouble.

mod graph;
mod schedule;

use crate::{
    api::http::{CancelSaga, FailSaga, ListSagas, RetrySaga, SagaQuery, SkipSaga, StartSaga},
    engine::Order,
};
use outrigger_command::{
    Commands, Context, Outcome,
    failure::{Exit, Failure, source},
    output::{self, Column},
    target::{ClientArgs, data, seconds},
};
use outrigger_resources::{
    Body, Severity,
    json::Json,
    render,
    saga::WorkflowResource,
    system::{AppGroup, ComponentSource, System},
};
use outrigger_server::http::Operation;
use std::{path::PathBuf, process::ExitCode, time::Duration};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Check, draw, start and steer sagas. `workflow` lists and shows their instances.
    #[command(subcommand)]
    Saga(SagaCommand),
    /// List, pause, run and backfill the schedules of workflows and sagas.
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SagaCommand {
    /// Check the documents of sagas and workflows, without a runtime.
    Check {
        /// Files or folders; together they must have the sagas that these run.
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<PathBuf>,
    },
    /// Print sagas as Mermaid flowcharts.
    Graph {
        /// Files or folders.
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<PathBuf>,
        /// Only this saga.
        #[arg(long)]
        name: Option<String>,
    },
    /// Print the sagas that an app can start.
    #[command(alias = "ls")]
    List(ClientArgs),
    /// Start an instance.
    Start {
        /// The saga.
        name: String,
        /// The input: JSON, `@file` or `-`.
        #[arg(long, short = 'x', value_name = "JSON")]
        input: Option<String>,
        /// The id of the instance [default: generated].
        #[arg(long, short = 'i', value_name = "ID")]
        id: Option<String>,
        /// Wait this long for its end, and fail unless it has completed.
        #[arg(long, value_name = "DURATION", value_parser = seconds, num_args = 0..=1, default_missing_value = "60s")]
        wait: Option<Duration>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Try a failing compensation, or a failing step after the pivot, again.
    Retry(Instance),
    /// Take a failing compensation, or a failing step after the pivot, as done.
    Skip(Instance),
    /// Take a pivot that waits for an operator as not done, and compensate the steps before it.
    Fail(Instance),
    /// Stop an instance and compensate its steps.
    Cancel(Instance),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Instance {
    /// The instance.
    id: String,
    #[command(flatten)]
    client_args: ClientArgs,
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        let command = match self {
            Self::Saga(command) => command,
            Self::Schedule(command) => {
                return command.run(&context).await.map(|()| ExitCode::SUCCESS);
            }
        };

        match &command {
            SagaCommand::Check { paths } => {
                let names: Vec<_> =
                    documents(paths)?.into_iter().map(|document| document.head.name).collect();
                output::line(&format!("valid: {}", names.join(", ")));
                output::note(
                    "`outrigger check` looks up their apps and components in the whole system",
                );
            }
            SagaCommand::Graph { paths, name } => {
                let wanted = documents(paths)?.into_iter().filter(|document| {
                    name.as_ref().is_none_or(|name| *name == document.head.name)
                });
                let graphs: Vec<_> = wanted
                    .filter_map(|document| {
                        Some(graph::mermaid(&document.head.name, &document.saga?))
                    })
                    .collect();
                if graphs.is_empty() {
                    return Err(Failure::new(
                        "OUTR-0001",
                        Exit::Usage,
                        "there is no such saga in these files",
                    ));
                }
                output::line(&graphs.join("\n\n"));
            }
            SagaCommand::List(args) => {
                let list =
                    ListSagas::call(&args.runtime.client(&context)?, []).send("sagas").await?;
                output::rows(
                    args.output.format(),
                    &[Column("NAME", "name"), Column("VERSION", "version")],
                    &list.sagas,
                );
            }
            SagaCommand::Start { name, input, id, wait, client_args } => {
                let input = input.as_deref().map(data).transpose()?.unwrap_or_default();
                return start(client_args, &context, (name, id.clone(), *wait), input).await;
            }
            SagaCommand::Retry(args) => return args.give(Order::Retry, &context).await,
            SagaCommand::Skip(args) => return args.give(Order::Skip, &context).await,
            SagaCommand::Fail(args) => return args.give(Order::Fail, &context).await,
            SagaCommand::Cancel(args) => return args.give(Order::Cancel, &context).await,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Instance {
    async fn give(&self, order: Order, context: &Context) -> Outcome {
        let Self { id, client_args: args } = self;
        let client = args.runtime.client(context)?;
        let path = [&**id];
        let what = format!("saga {id}");
        let (given, verb) = match order {
            Order::Retry => (RetrySaga::call(&client, path).send(&what).await?, "retries"),
            Order::Skip => (SkipSaga::call(&client, path).send(&what).await?, "skips"),
            Order::Fail => (FailSaga::call(&client, path).send(&what).await?, "gives up"),
            Order::Cancel => (
                CancelSaga::call(&client, path).send(&what).await?,
                "compensates, unless it passes its pivot first:",
            ),
        };

        let message = format!("{id} {verb} {}", given.step);
        output::done(args.output.format(), message.trim_end_matches([' ', ':']), "step", &given);
        Ok(ExitCode::SUCCESS)
    }
}

async fn start(
    args: &ClientArgs,
    context: &Context,
    (name, id, wait): (&str, Option<String>, Option<Duration>),
    input: bytes::Bytes,
) -> Outcome {
    let client = args.runtime.client(context)?;
    let client =
        wait.map_or_else(|| client.clone(), |wait| client.within(wait + Duration::from_secs(30)));
    let query = SagaQuery { id: id.into(), wait: wait.map(|wait| wait.as_secs_f64()).into() };
    let started = StartSaga::call(&client, [name])
        .query(&query)
        .content(input)
        .send(&format!("saga {name}"))
        .await?;
    if wait.is_none() {
        output::done(args.output.format(), &started.id, "instanceID", &started);
        return Ok(ExitCode::SUCCESS);
    }
    output::detail(args.output.format(), "instanceID", &Json::of(&started));
    Ok(if started.runtime_status == "COMPLETED" { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The sagas and workflows at `paths`. Mistakes in any document there are printed.
fn documents(paths: &[PathBuf]) -> Result<Vec<WorkflowResource>, Failure> {
    let (resources, mut issues) = outrigger_resources::load(paths);
    let components =
        match resources.iter().any(|resource| matches!(resource.body, Body::Component(_))) {
            true => ComponentSource::Files,
            false => ComponentSource::Unknown,
        };
    let group = AppGroup { resources: &resources, components, ..AppGroup::default() };
    issues.extend(System { groups: vec![group], ..System::default() }.findings());
    issues.iter().for_each(|issue| output::note(&render(issue, &source(&issue.origin))));

    let errors = issues.iter().filter(|issue| issue.severity == Severity::Error).count();
    let found = resources.into_iter().filter_map(|resource| {
        if let Body::Workflow(resource) = resource.body { Some(*resource) } else { None }
    });
    match (errors, found.collect::<Vec<_>>()) {
        (0, found) if found.is_empty() => {
            Err(Failure::new("OUTR-0001", Exit::Usage, "these files have no saga and no workflow"))
        }
        (0, found) => Ok(found),
        (errors, _) => Err(Failure::new(
            "OUTR-0016",
            Exit::Usage,
            format!("mistakes in these files: {errors}"),
        )),
    }
}

//! `dapr scheduler`: the jobs of the apps that run here, under the names that Dapr's CLI gives them, `app/APP/JOB`.
//!
//! Workflows keep their timers in their own records, so there is nothing to list or delete for them here.

use super::job;
use crate::api::{
    http::{DeleteJob, GetJob},
    messages::ShownJob,
};
use outrigger_command::{
    Context, Outcome,
    client::Client,
    failure::Failure,
    output::{self, OutputArgs},
    target::{client_at, find},
};
use outrigger_server::http::Operation;
use std::{collections::BTreeSet, process::ExitCode, time::Duration};

/// The time limit of each request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The jobs of all running apps; see also `outrigger job`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SchedulerArgs {
    #[command(subcommand)]
    subcommand: SchedulerCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum SchedulerCommand {
    /// Print the jobs.
    List {
        /// The kind of entries; only `all` and `app` have any.
        #[arg(long, default_value = "all", value_parser = ["all", "app", "actor", "workflow", "activity"])]
        filter: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Print some jobs.
    #[command(aliases = ["g", "ge"])]
    Get {
        /// The jobs.
        #[arg(required = true, value_name = "app/APP/JOB", value_parser = job_name)]
        jobs: Vec<(String, String)>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Remove some jobs.
    #[command(aliases = ["d", "del"])]
    Delete {
        /// The jobs.
        #[arg(required = true, value_name = "app/APP/JOB", value_parser = job_name)]
        jobs: Vec<(String, String)>,
    },
    /// Remove all jobs of one app, or of all.
    #[command(aliases = ["da", "delall"])]
    DeleteAll {
        /// `app/APP`, or `app` or `all` for every running app.
        #[arg(value_name = "WHOSE", value_parser = owner)]
        owner: Owner,
    },
    /// Says which commands save and restore jobs.
    #[command(alias = "import")]
    Export(outrigger_command::target::Ignored),
}

/// The app whose jobs are meant; `None` for every running app.
#[derive(Clone, Debug)]
struct Owner(Option<String>);

fn job_name(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.strip_prefix("app/").and_then(|rest| rest.split_once('/'));
    let parts = parts.filter(|(app_id, job)| !app_id.is_empty() && !job.is_empty());
    let (app_id, job) =
        parts.ok_or("expected app/APP/JOB; for workflows see the command `workflow`")?;
    Ok((app_id.to_owned(), job.to_owned()))
}

fn owner(text: &str) -> Result<Owner, &'static str> {
    match text.split_once('/') {
        None if matches!(text, "all" | "app") => Ok(Owner(None)),
        Some(("app", app_id)) if !app_id.is_empty() => Ok(Owner(Some(app_id.to_owned()))),
        _ => Err("expected all, app or app/APP; for workflows see the command `workflow`"),
    }
}

pub(super) async fn run(args: SchedulerArgs, context: Context) -> Outcome {
    let named = |app_id: &str, job: ShownJob| ShownJob {
        name: format!("app/{app_id}/{}", job.name),
        ..job
    };
    match args.subcommand {
        SchedulerCommand::List { filter, output } => {
            let has_jobs = matches!(&*filter, "all" | "app");
            let jobs = if has_jobs { all(Owner(None), &context).await? } else { Vec::new() };
            let jobs = jobs.into_iter().map(|(app_id, job)| named(&app_id, job));
            job::print(output.format(), &jobs.collect::<Vec<_>>(), &[]);
        }
        SchedulerCommand::Get { jobs, output } => {
            let mut found = Vec::new();
            for (app_id, name) in jobs {
                let client = client(&app_id, &context)?;
                let what = format!("job {name}");
                found.push(named(&app_id, GetJob::call(&client, [&name]).send(&what).await?));
            }
            job::print(output.format(), &found, &[]);
        }
        SchedulerCommand::Delete { jobs } => {
            for (app_id, name) in jobs {
                delete(&app_id, &name, &context).await?;
            }
        }
        SchedulerCommand::DeleteAll { owner } => {
            for (app_id, job) in all(owner, &context).await? {
                delete(&app_id, &job.name, &context).await?;
            }
        }
        SchedulerCommand::Export(_) => {
            output::note(
                "Jobs are kept with all other data: see `outrigger backup` and `outrigger restore`.",
            );
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn client(app_id: &str, context: &Context) -> Result<Client, Failure> {
    Ok(client_at(find(context, app_id)?.address(), TIMEOUT, context))
}

/// The jobs of `owner`, each with its app.
async fn all(owner: Owner, context: &Context) -> Result<Vec<(String, ShownJob)>, Failure> {
    let app_ids: BTreeSet<String> = match owner.0 {
        Some(app_id) => [app_id].into(),
        None => context
            .running_apps()
            .filter(|app| outrigger_command::target::is_meant(context, app, None))
            .map(|app| app.app_id)
            .collect(),
    };
    if app_ids.is_empty() {
        output::note("No app is running here, and jobs are reached through their apps.");
    }

    let mut found = Vec::new();
    for app_id in app_ids {
        let jobs = job::list(&client(&app_id, context)?, "").await?;
        found.extend(jobs.into_iter().map(|job| (app_id.clone(), job)));
    }
    Ok(found)
}

async fn delete(app_id: &str, name: &str, context: &Context) -> Result<(), Failure> {
    let client = client(app_id, context)?;
    let what = format!("job {name}");
    DeleteJob::call(&client, [name]).send(&what).await?;
    output::line(&format!("app/{app_id}/{name} is gone"));
    Ok(())
}

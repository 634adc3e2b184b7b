//! `outrigger job`: calls of an app at set times.

use crate::api::{
    http::{DeleteJob, GetJob, ListJobs, ScheduleJob},
    messages::{JobBody, JobSelection, ShownJob},
};
use outrigger_command::{
    Context, Outcome,
    client::Client,
    failure::Failure,
    output::{self, Column, OutputFormat},
    target::{ClientArgs, data},
};
use outrigger_resources::json::Json;
use outrigger_server::http::Operation;
use serde_json::{Value, json, value::to_raw_value};
use std::process::ExitCode;

/// Schedule calls of an app.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct JobArgs {
    #[command(subcommand)]
    subcommand: JobCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum JobCommand {
    /// Print the app's jobs, with the next time and last result of each.
    List {
        /// Only jobs whose names have this prefix.
        #[arg(default_value = "")]
        prefix: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print one job with its data, next time and last result.
    Show {
        /// The job.
        name: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Add a job: the app gets `POST /job/NAME`.
    Add {
        /// The job.
        name: String,
        /// The recurring schedule, such as "@every 5m" or "0 30 8 * * 1-5".
        #[arg(long, value_name = "SCHEDULE", required_unless_present = "due")]
        schedule: Option<String>,
        /// The first run: a time, or a delay.
        #[arg(long, value_name = "TIME")]
        due: Option<String>,
        /// Maximum number of runs.
        #[arg(long, value_name = "COUNT")]
        repeats: Option<u32>,
        /// The data passed to the app: JSON, `@file` or `-`.
        #[arg(long, value_name = "JSON")]
        data: Option<String>,
        /// Which runs to catch up on that were missed while the app was down: once, all or none.
        #[arg(long, value_name = "WORD", default_value = "once")]
        missed: String,
        /// Replace an existing job of this name.
        #[arg(long)]
        overwrite: bool,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Remove a job.
    Delete {
        /// The job.
        name: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
}

const JOBS: [Column; 4] = [
    Column("JOB", "name"),
    Column("NEXT", "next"),
    Column("SCHEDULE", "schedule"),
    Column("LAST RESULT", "last"),
];

/// All jobs whose names begin with `prefix`, read page by page.
pub(super) async fn list(client: &Client, prefix: &str) -> Result<Vec<ShownJob>, Failure> {
    let (mut jobs, mut after) = (Vec::new(), None);
    loop {
        let query = JobSelection { prefix: Some(prefix.to_owned()).into(), after: after.into() };
        let page = ListJobs::call(client, []).query(&query).send("jobs").await?;
        jobs.extend(page.jobs);
        if page.next.is_none() {
            return Ok(jobs);
        }
        after = page.next;
    }
}

/// Prints jobs: as a table, or with all their fields.
pub(super) fn print(format: OutputFormat, jobs: &[ShownJob]) {
    match format {
        OutputFormat::Table => {
            output::rows(format, &JOBS, &jobs.iter().map(row).collect::<Vec<_>>())
        }
        _ => output::rows(format, &JOBS, jobs),
    }
}

/// A job as a row of the table.
fn row(job: &ShownJob) -> Value {
    // To the second.
    let time = |time: &str| format!("{}Z", time.get(..19).unwrap_or(time));
    let last = job.last_result.as_ref().map(|last| match &last.error {
        Some(error) => format!("failed {}, attempt {}: {error}", time(&last.time), last.attempt),
        None => format!("succeeded {}", time(&last.time)),
    });
    let running = job.running_since.as_ref().map(|_| "running".to_owned());
    let next = running.or_else(|| job.next_time.as_deref().map(time));
    json!({ "name": job.name, "next": next, "schedule": job.schedule, "last": last })
}

pub(super) async fn run(args: JobArgs, context: Context) -> Outcome {
    match args.subcommand {
        JobCommand::List { prefix, client_args } => {
            let jobs = list(&client_args.runtime.client(&context)?, &prefix).await?;
            print(client_args.output.format(), &jobs);
        }
        JobCommand::Show { name, client_args } => {
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            let job = GetJob::call(&client, [&name]).send(&what).await?;
            output::detail(client_args.output.format(), "name", &Json::of(&job));
        }
        JobCommand::Add {
            name,
            schedule,
            due,
            repeats,
            data: given,
            missed,
            overwrite,
            client_args,
        } => {
            let data = given.as_deref().map(data).transpose()?;
            let data = data.and_then(|given| to_raw_value(&Json::or_text(&given)).ok());
            let job = JobBody {
                schedule,
                due,
                repeats: repeats.map(Value::from),
                content: data.as_deref(),
                overwrite: Some(overwrite),
                missed: Some(missed),
                ..JobBody::default()
            };
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            ScheduleJob::call(&client, [&name]).json(&job).send(&what).await?;
            let message = format!("{name} was added");
            output::done(client_args.output.format(), &message, "name", &json!({ "name": name }));
        }
        JobCommand::Delete { name, client_args } => {
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            DeleteJob::call(&client, [&name]).send(&what).await?;
            let message = format!("{name} is gone");
            output::done(client_args.output.format(), &message, "name", &json!({ "name": name }));
        }
    }
    Ok(ExitCode::SUCCESS)
}

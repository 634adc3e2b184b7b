//! `outrigger job`: calls of an app at set times.

use super::{
    Context, Outcome,
    output::{self, Column, OutputFormat},
    target::{ClientArgs, data},
};
use crate::{
    client::{Client, segment},
    failure::{Exit, Failure},
};
use http::Method;
use outrigger_resources::json::Json;
use serde::Deserialize;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Schedule calls of an app.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct JobArgs {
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

#[derive(Deserialize)]
struct Page {
    jobs: Vec<Json>,
    next: Option<String>,
}

/// All jobs whose names begin with `prefix`, read page by page.
pub(super) async fn list(client: &Client, prefix: &str) -> Result<Vec<Json>, Failure> {
    let first = format!("/v1.0-alpha1/jobs?prefix={}", segment(prefix));
    let (mut jobs, mut uri) = (Vec::new(), first.clone());
    loop {
        let body = client.send(Method::GET, &uri, &[], "").await?.success("jobs")?;
        let page: Page = serde_json::from_slice(&body).map_err(|error| {
            Failure::new("OUTR-0021", Exit::Failed, "jobs: the answer cannot be read").why(error)
        })?;
        jobs.extend(page.jobs);
        let Some(next) = page.next else { return Ok(jobs) };
        uri = format!("{first}&after={}", segment(&next));
    }
}

/// Prints jobs: as a table, or with all their fields.
pub(super) fn print(format: OutputFormat, jobs: &[Json]) {
    match format {
        OutputFormat::Table => {
            output::rows(format, &JOBS, &jobs.iter().map(row).collect::<Vec<_>>())
        }
        _ => output::rows(format, &JOBS, jobs),
    }
}

/// The route of the job `name`.
pub(super) fn path(name: &str) -> String {
    format!("/v1.0/jobs/{}", segment(name))
}

/// A job as a row of the table.
fn row(job: &Json) -> Value {
    let job = job.rounded();
    // To the second.
    let time = |time: &Value| Some(format!("{}Z", time.as_str()?.get(..19)?));
    let last = &job["lastResult"];
    let last = time(&last["time"]).map(|time| match last["error"].as_str() {
        Some(error) => format!("failed {time}, attempt {}: {error}", last["attempt"]),
        None => format!("succeeded {time}"),
    });
    let running = job.get("runningSince").map(|_| "running".to_owned());
    let next = running.or_else(|| time(&job["nextTime"]));
    json!({ "name": job["name"], "next": next, "schedule": job["schedule"], "last": last })
}

pub(super) async fn run(args: JobArgs, context: Context) -> Outcome {
    match args.subcommand {
        JobCommand::List { prefix, client_args } => {
            let jobs = list(&client_args.runtime.client(&context)?, &prefix).await?;
            print(client_args.output.format(), &jobs);
        }
        JobCommand::Show { name, client_args } => {
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            let job = client.send(Method::GET, &path(&name), &[], "").await?.exact_json(&what)?;
            output::detail(client_args.output.format(), "name", &job);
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
            let fields = json!({
                "schedule": schedule, "dueTime": due, "repeats": repeats, "missed": missed, "overwrite": overwrite,
            });
            let data = given.as_deref().map(data).transpose()?;
            let data = data.map_or(Json::NULL, |given| Json::or_text(&given));
            let job = Json::of(&fields).with("data", data).to_string();
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            client.request_json(Method::POST, &path(&name), job, &what).await?;
            let message = format!("{name} was added");
            output::done(client_args.output.format(), &message, "name", &json!({ "name": name }));
        }
        JobCommand::Delete { name, client_args } => {
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            client.request_json(Method::DELETE, &path(&name), "", &what).await?;
            let message = format!("{name} is gone");
            output::done(client_args.output.format(), &message, "name", &json!({ "name": name }));
        }
    }
    Ok(ExitCode::SUCCESS)
}

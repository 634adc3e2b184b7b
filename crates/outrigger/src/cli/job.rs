//! `outrigger job`: calls of an app at set times.

use super::{
    Context, Outcome,
    output::{self, Column},
    target::{ClientArgs, data},
};
use crate::{
    client::{Client, segment},
    failure::Failure,
};
use http::Method;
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
    /// Print the app's jobs, and when each is due.
    List {
        /// Only jobs whose names have this prefix.
        #[arg(default_value = "")]
        prefix: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print one job with its data.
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
    Column("DUE", "dueTime"),
    Column("SCHEDULE", "schedule"),
    Column("REPEATS", "repeats"),
];

/// All jobs whose names begin with `prefix`, read page by page.
async fn list(client: &Client, prefix: &str) -> Result<Vec<Value>, Failure> {
    let first = format!("/v1.0-alpha1/jobs?prefix={}", segment(prefix));
    let (mut jobs, mut uri) = (Vec::new(), first.clone());
    loop {
        let page = client.request_json(Method::GET, &uri, "", "jobs").await?;
        jobs.extend_from_slice(output::items(&page["jobs"]));
        let Some(next) = page["next"].as_str() else { return Ok(jobs) };
        uri = format!("{first}&after={}", segment(next));
    }
}

pub(super) async fn run(args: JobArgs, context: Context) -> Outcome {
    let path = |name: &str| format!("/v1.0/jobs/{}", segment(name));
    match args.subcommand {
        JobCommand::List { prefix, client_args } => {
            let jobs = list(&client_args.runtime.client(&context)?, &prefix).await?;
            output::rows(client_args.output.format(), &JOBS, &jobs);
        }
        JobCommand::Show { name, client_args } => {
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            let reply = client.request_json(Method::GET, &path(&name), "", &what).await?;
            output::detail(client_args.output.format(), "name", &reply);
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
            let mut job = json!({ "missed": missed, "overwrite": overwrite });
            let given = given.as_deref().map(data).transpose()?;
            // Data that is not JSON is sent as a string.
            let text = |given: &[u8]| Value::from(String::from_utf8_lossy(given));
            let given =
                given.map(|given| serde_json::from_slice(&given).unwrap_or_else(|_| text(&given)));
            let known = [
                ("schedule", schedule.map(Value::from)),
                ("dueTime", due.map(Value::from)),
                ("repeats", repeats.map(Value::from)),
                ("data", given),
            ];
            for (field, value) in known {
                if let Some(value) = value {
                    job[field] = value;
                }
            }
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            client.request_json(Method::POST, &path(&name), job.to_string(), &what).await?;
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

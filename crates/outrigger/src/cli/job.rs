//! `outrigger job`: calls of an app at set times.

use super::{
    Context, Outcome,
    output::{self, Column},
    target::{ClientArgs, data},
};
use crate::client::segment;
use http::Method;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Have an app called at set times.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct JobArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Verb {
    /// Print the app's jobs, and when each is due.
    List {
        /// Only those whose names begin with this.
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
        /// When it comes again, such as "@every 5m" or "0 30 8 * * 1-5".
        #[arg(long, value_name = "SCHEDULE", required_unless_present = "due")]
        schedule: Option<String>,
        /// When it comes first, or how long it is until then.
        #[arg(long, value_name = "TIME")]
        due: Option<String>,
        /// How often at most.
        #[arg(long, value_name = "COUNT")]
        repeats: Option<u32>,
        /// What the app is given: JSON, `@file` or `-`.
        #[arg(long, value_name = "JSON")]
        data: Option<String>,
        /// What is made up for of the times at which the app was not there: once, all or none.
        #[arg(long, value_name = "WORD", default_value = "once")]
        missed: String,
        /// Replace a job that has the name.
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

pub(super) async fn run(args: JobArgs, context: Context) -> Outcome {
    let path = |name: &str| format!("/v1.0/jobs/{}", segment(name));
    match args.verb {
        Verb::List { prefix, client_args } => {
            let asked = format!("/v1.0-alpha1/jobs?prefix={}", segment(&prefix));
            let reply =
                client_args.runtime.client(&context)?.ask(Method::GET, &asked, "", "jobs").await?;
            output::rows(client_args.output.form(), &JOBS, output::items(&reply["jobs"]));
        }
        Verb::Show { name, client_args } => {
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            let reply = client.ask(Method::GET, &path(&name), "", &what).await?;
            output::detail(client_args.output.form(), "name", &reply);
        }
        Verb::Add { name, schedule, due, repeats, data: given, missed, overwrite, client_args } => {
            let mut job = json!({ "missed": missed, "overwrite": overwrite });
            let given = given.as_deref().map(data).transpose()?;
            // What is no JSON is a text.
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
            client.ask(Method::POST, &path(&name), job.to_string(), &what).await?;
            let message = format!("{name} was added");
            output::done(client_args.output.form(), &message, "name", &json!({ "name": name }));
        }
        Verb::Delete { name, client_args } => {
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            client.ask(Method::DELETE, &path(&name), "", &what).await?;
            let message = format!("{name} is gone");
            output::done(client_args.output.form(), &message, "name", &json!({ "name": name }));
        }
    }
    Ok(ExitCode::SUCCESS)
}

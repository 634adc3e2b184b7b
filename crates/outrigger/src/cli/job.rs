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
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json, value::RawValue};
use std::{collections::BTreeMap, process::ExitCode};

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

/// A job whose fields are JSON text, so that the numbers in its data keep every digit.
#[derive(Deserialize, Serialize)]
struct Job(BTreeMap<String, Box<RawValue>>);

#[derive(Deserialize)]
struct Page {
    jobs: Vec<Job>,
    next: Option<String>,
}

impl Job {
    fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// YAML, with the data as JSON, which YAML includes.
    fn to_yaml(&self) -> String {
        let mut fields = self.fields();
        let data = fields.as_object_mut().and_then(|fields| fields.remove("data"));
        let data = data.as_ref().and_then(Value::as_str).unwrap_or("null");
        format!("{}data: {data}", serde_saphyr::to_string(&fields).unwrap_or_default())
    }

    /// Its fields, with the data as a string of JSON.
    fn fields(&self) -> Value {
        let field = |(name, json): (&String, &RawValue)| match name.as_str() {
            "data" => (name.clone(), Value::from(json.get())),
            _ => (name.clone(), json.get().parse().unwrap_or_default()),
        };
        Value::Object(self.0.iter().map(|(name, json)| field((name, json))).collect())
    }

    fn row(&self) -> Value {
        let job = self.fields();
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
}

async fn get<T: DeserializeOwned>(client: &Client, uri: &str, what: &str) -> Result<T, Failure> {
    let body = client.send(Method::GET, uri, &[], "").await?.success(what)?;
    serde_json::from_slice(&body).map_err(|error| {
        Failure::new("OUTR-0021", Exit::Failed, format!("{what}: the answer cannot be read"))
            .why(error)
    })
}

/// All jobs whose names begin with `prefix`, read page by page.
async fn list(client: &Client, prefix: &str) -> Result<Vec<Job>, Failure> {
    let first = format!("/v1.0-alpha1/jobs?prefix={}", segment(prefix));
    let (mut jobs, mut uri) = (Vec::new(), first.clone());
    loop {
        let page: Page = get(client, &uri, "jobs").await?;
        jobs.extend(page.jobs);
        let Some(next) = page.next else { return Ok(jobs) };
        uri = format!("{first}&after={}", segment(&next));
    }
}

fn print_list(format: OutputFormat, jobs: &[Job]) {
    let rows = |row: fn(&Job) -> Value| jobs.iter().map(row).collect::<Vec<_>>();
    match format {
        OutputFormat::Table | OutputFormat::Name => output::rows(format, &JOBS, &rows(Job::row)),
        OutputFormat::Env => output::rows(format, &JOBS, &rows(Job::fields)),
        OutputFormat::Jsonl => jobs.iter().for_each(|job| output::line(&job.to_json())),
        OutputFormat::Yaml if !jobs.is_empty() => {
            let item = |job: &Job| format!("- {}", job.to_yaml().replace('\n', "\n  "));
            jobs.iter().for_each(|job| output::line(&item(job)));
        }
        OutputFormat::Json | OutputFormat::Yaml => {
            output::line(&serde_json::to_string(jobs).unwrap_or_default());
        }
    }
}

fn print_one(format: OutputFormat, job: &Job) {
    match format {
        OutputFormat::Table | OutputFormat::Yaml => output::line(&job.to_yaml()),
        OutputFormat::Json | OutputFormat::Jsonl => output::line(&job.to_json()),
        OutputFormat::Name | OutputFormat::Env => output::detail(format, "name", &job.fields()),
    }
}

/// The request that adds a job.
#[derive(Serialize)]
struct NewJob {
    #[serde(flatten)]
    fields: Value,
    data: Option<Box<RawValue>>,
}

/// `given` if it is JSON, else a JSON string of it.
fn as_json(given: &[u8]) -> Option<Box<RawValue>> {
    let text = || serde_json::value::to_raw_value(&String::from_utf8_lossy(given));
    serde_json::from_slice(given).or_else(|_| text()).ok()
}

pub(super) async fn run(args: JobArgs, context: Context) -> Outcome {
    let path = |name: &str| format!("/v1.0/jobs/{}", segment(name));
    match args.subcommand {
        JobCommand::List { prefix, client_args } => {
            let jobs = list(&client_args.runtime.client(&context)?, &prefix).await?;
            print_list(client_args.output.format(), &jobs);
        }
        JobCommand::Show { name, client_args } => {
            let (client, what) = (client_args.runtime.client(&context)?, format!("job {name}"));
            print_one(client_args.output.format(), &get(&client, &path(&name), &what).await?);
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
            let data = given.as_deref().map(data).transpose()?.and_then(|given| as_json(&given));
            let job = serde_json::to_string(&NewJob { fields, data }).unwrap_or_default();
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

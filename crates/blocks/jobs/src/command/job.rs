//! `outrigger job`: calls of an app at set times.

use super::controls::BackfillArgs;
use crate::api::{
    http::{DeleteJob, GetJob, ListJobs, ScheduleJob},
    messages::{JobBody, JobSelection, ShownJob},
    schedules::{
        BackfillJob, CancelJobBackfill, GetJobSchedule, JobPauseQuery, JobSchedule, ListPausedJobs,
        PauseJob, ResumeJob, RunJob,
    },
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
    /// Print one job with its data, next times and last result.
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
        /// Which runs to catch up on that were missed while the app was down: once, all, none, or all within a window such as 6h.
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
    #[command(flatten)]
    Order(OrderCommand),
}

#[derive(Clone, Debug, clap::Subcommand)]
enum OrderCommand {
    /// Skip the times of a job until it is resumed.
    Pause {
        /// A note for other operators.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        #[command(flatten)]
        job: NamedJob,
    },
    /// Resume a paused job.
    Resume(NamedJob),
    /// Call a job once more, now.
    Run(NamedJob),
    /// Call a job for each of its times in a range. The header `Outrigger-Job-Time` has the time.
    Backfill {
        #[command(flatten)]
        range: BackfillArgs,
        #[command(flatten)]
        job: NamedJob,
    },
}

#[derive(Clone, Debug, clap::Args)]
struct NamedJob {
    /// The job.
    name: String,
    #[command(flatten)]
    client_args: ClientArgs,
}

impl OrderCommand {
    async fn give(self, context: &Context) -> Result<(), Failure> {
        let (Self::Pause { job, .. }
        | Self::Resume(job)
        | Self::Run(job)
        | Self::Backfill { job, .. }) = self.clone();
        let client = job.client_args.runtime.client(context)?;
        let name = job.name.as_str();
        let what = format!("job {name}");
        let (schedule, message): (JobSchedule, _) = match self {
            Self::Pause { reason, .. } => {
                let query = JobPauseQuery { reason: reason.into() };
                let schedule = PauseJob::call(&client, [name]).query(&query).send(&what).await?;
                (schedule, format!("{name} is paused"))
            }
            Self::Resume(_) => {
                (ResumeJob::call(&client, [name]).send(&what).await?, format!("{name} goes on"))
            }
            Self::Run(_) => {
                (RunJob::call(&client, [name]).send(&what).await?, format!("{name} is due now"))
            }
            Self::Backfill { range, .. } => {
                let schedule = match range.body() {
                    Some(body) => {
                        BackfillJob::call(&client, [name]).json(&body).send(&what).await?
                    }
                    None => CancelJobBackfill::call(&client, [name]).send(&what).await?,
                };
                let message = schedule.controls.backfill_summary(name);
                (schedule, message)
            }
        };
        output::done(job.client_args.output.format(), &message, "name", &schedule);
        Ok(())
    }
}

const JOBS: [Column; 4] = [
    Column("JOB", "name"),
    Column("NEXT", "next"),
    Column("SCHEDULE", "schedule"),
    Column("LAST RESULT", "last"),
];

/// All jobs whose names begin with `prefix`, read page by page.
pub(super) async fn list(client: &Client, prefix: &str) -> Result<Vec<ShownJob>, Failure> {
    let mut jobs = Vec::new();
    let mut after = None;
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
pub(super) fn print(format: OutputFormat, jobs: &[ShownJob], paused: &[String]) {
    match format {
        OutputFormat::Table => output::rows(
            format,
            &JOBS,
            &jobs.iter().map(|job| row(job, paused.contains(&job.name))).collect::<Vec<_>>(),
        ),
        _ => output::rows(format, &JOBS, jobs),
    }
}

/// A job as a row of the table.
fn row(job: &ShownJob, is_paused: bool) -> Value {
    // To the second.
    let time = |time: &str| format!("{}Z", time.get(..19).unwrap_or(time));
    let last = job.last_result.as_ref().map(|last| match &last.error {
        Some(error) => format!("failed {}, attempt {}: {error}", time(&last.time), last.attempt),
        None => format!("succeeded {}", time(&last.time)),
    });
    let running = job.running_since.as_ref().map(|_| "running".to_owned());
    let paused = is_paused.then(|| "paused".to_owned());
    let next = running.or(paused).or_else(|| job.next_time.as_deref().map(time));
    json!({ "name": job.name, "next": next, "schedule": job.schedule, "last": last })
}

pub(super) async fn run(args: JobArgs, context: Context) -> Outcome {
    match args.subcommand {
        JobCommand::List { prefix, client_args } => {
            let client = client_args.runtime.client(&context)?;
            let jobs = list(&client, &prefix).await?;
            // A runtime of 0.4 lacks the route.
            let paused = ListPausedJobs::call(&client, []).send("jobs").await;
            print(
                client_args.output.format(),
                &jobs,
                &paused.map(|response| response.paused).unwrap_or_default(),
            );
        }
        JobCommand::Show { name, client_args } => {
            let client = client_args.runtime.client(&context)?;
            let what = format!("job {name}");
            let job = GetJob::call(&client, [&name]).send(&what).await?;
            let mut shown = Json::of(&job);
            // A runtime of 0.4 lacks the route.
            if let Ok(schedule) = GetJobSchedule::call(&client, [&name]).send(&what).await {
                shown = shown.with("nextTimes", Json::of(&schedule.next_times));
                shown = shown.with("controls", Json::of(&schedule.controls));
            }
            output::detail(client_args.output.format(), "name", &shown);
        }
        JobCommand::Order(order) => order.give(&context).await?,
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

            let client = client_args.runtime.client(&context)?;
            let what = format!("job {name}");
            ScheduleJob::call(&client, [&name]).json(&job).send(&what).await?;
            let message = format!("{name} was added");
            output::done(client_args.output.format(), &message, "name", &json!({ "name": name }));
        }
        JobCommand::Delete { name, client_args } => {
            let client = client_args.runtime.client(&context)?;
            let what = format!("job {name}");
            DeleteJob::call(&client, [&name]).send(&what).await?;
            let message = format!("{name} is gone");
            output::done(client_args.output.format(), &message, "name", &json!({ "name": name }));
        }
    }
    Ok(ExitCode::SUCCESS)
}

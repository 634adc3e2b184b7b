//! `outrigger schedule`: shows and steers the schedules of workflows and sagas.

use crate::api::schedules::http::{
    BackfillSchedule, CancelScheduleBackfill, GetSchedule, ListSchedules, PauseSchedule,
    ResumeSchedule, RunSchedule, SchedulePauseQuery, ScheduledInstance, ShownSchedule,
};
use outrigger_command::{
    Context,
    client::Client,
    failure::Failure,
    output::{self, Column, OutputFormat},
    target::ClientArgs,
};
use outrigger_jobs::BackfillArgs;
use outrigger_resources::json::Json;
use outrigger_server::http::Operation;
use serde_json::{Value, json};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ScheduleCommand {
    /// Print the app's schedules, with the next time and the last instance of each.
    #[command(alias = "ls")]
    List(ClientArgs),
    /// Print one schedule with its next times, its backfill, and the times that it has skipped.
    Show(Named),
    /// Skip the times of a schedule until it is resumed.
    Pause {
        /// A note for other operators.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        #[command(flatten)]
        schedule: Named,
    },
    /// Resume a paused schedule.
    Resume(Named),
    /// Start an instance now.
    Run(Named),
    /// Start an instance for each time in a range that has none.
    Backfill {
        #[command(flatten)]
        range: BackfillArgs,
        /// How many of its instances may be unfinished at once, with `overlap: allow` [default: 10].
        #[arg(long, value_name = "COUNT", conflicts_with = "cancel")]
        concurrency: Option<u32>,
        #[command(flatten)]
        schedule: Named,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Named {
    /// The schedule: its workflow or saga, and `--TRIGGER` if the trigger has a name.
    name: String,
    #[command(flatten)]
    client_args: ClientArgs,
}

const SCHEDULES: [Column; 7] = [
    Column("NAME", "name"),
    Column("SCHEDULE", "schedule"),
    Column("OVERLAP", "overlap"),
    Column("NEXT", "next"),
    Column("LAST INSTANCE", "last"),
    Column("STATUS", "status"),
    Column("NOTE", "note"),
];

impl ScheduleCommand {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::List(args) => {
                let client = args.runtime.client(context)?;
                let schedules = ListSchedules::call(&client, []).send("schedules").await?.schedules;
                match args.output.format() {
                    format @ OutputFormat::Table => {
                        output::rows(
                            format,
                            &SCHEDULES,
                            &Vec::from_iter(schedules.iter().map(row)),
                        );
                    }
                    format => output::rows(format, &SCHEDULES, &schedules),
                }
            }
            Self::Show(schedule) => {
                let client = schedule.client(context)?;
                let shown =
                    GetSchedule::call(&client, [&schedule.name]).send(&schedule.what()).await?;
                output::detail(schedule.format(), "name", &Json::of(&shown));
            }
            Self::Pause { reason, schedule } => {
                let client = schedule.client(context)?;
                let query =
                    SchedulePauseQuery { reason: reason.into(), ..SchedulePauseQuery::default() };
                let call = PauseSchedule::call(&client, [&schedule.name]).query(&query);
                let shown = call.send(&schedule.what()).await?;
                output::done(
                    schedule.format(),
                    &format!("{} is paused", schedule.name),
                    "name",
                    &shown,
                );
            }
            Self::Resume(schedule) => {
                let client = schedule.client(context)?;
                let shown =
                    ResumeSchedule::call(&client, [&schedule.name]).send(&schedule.what()).await?;
                output::done(
                    schedule.format(),
                    &format!("{} goes on", schedule.name),
                    "name",
                    &shown,
                );
            }
            Self::Run(schedule) => {
                let client = schedule.client(context)?;
                let run =
                    RunSchedule::call(&client, [&schedule.name]).send(&schedule.what()).await?;
                output::done(schedule.format(), &run.id, "instanceID", &run);
                if !run.is_started {
                    output::note("it has not started yet, and may wait for an earlier instance");
                }
            }
            Self::Backfill { range, concurrency, schedule } => {
                let client = schedule.client(context)?;
                let shown = if let Some(mut body) = range.body() {
                    body.concurrency = concurrency;
                    BackfillSchedule::call(&client, [&schedule.name])
                        .json(&body)
                        .send(&schedule.what())
                        .await?
                } else {
                    CancelScheduleBackfill::call(&client, [&schedule.name])
                        .send(&schedule.what())
                        .await?
                };

                output::done(
                    schedule.format(),
                    &shown.controls.backfill_summary(&schedule.name),
                    "name",
                    &shown,
                );
            }
        }
        Ok(())
    }
}

impl Named {
    fn client(&self, context: &Context) -> Result<Client, Failure> {
        self.client_args.runtime.client(context)
    }

    fn format(&self) -> OutputFormat {
        self.client_args.output.format()
    }

    /// Names the schedule in a failure.
    fn what(&self) -> String {
        format!("schedule {}", self.name)
    }
}

/// A schedule as a row of the table.
fn row(schedule: &ShownSchedule) -> Value {
    let controls = &schedule.controls;
    let last = schedule.last_instance.as_ref();
    let mut notes = Vec::from_iter(controls.pause_reason.clone());
    if schedule.waiting > 0 {
        notes.push(format!("{} waiting", schedule.waiting));
    }
    if let Some(backfill) =
        controls.backfill.as_ref().filter(|backfill| backfill.status == "running")
    {
        notes.push(format!("backfill {} of {}", backfill.run + backfill.existing, backfill.times));
    }

    // One that needs an operator says more than the oldest.
    let is_held = |instance: &&ScheduledInstance| {
        matches!(instance.runtime_status.as_deref(), Some("STALLED" | "SUSPENDED"))
    };
    let unfinished = &schedule.backfill_instances;
    if let Some(instance) = unfinished.iter().find(is_held).or(unfinished.first()) {
        notes.push(format!(
            "{} is {}",
            instance.id,
            instance.runtime_status.as_deref().unwrap_or_default()
        ));
    }

    if let Some(skipped) = controls.skipped.first()
        && last.is_none_or(|last| last.time < skipped.until)
    {
        notes.push(format!("skipped since {} ({})", skipped.since, skipped.reason));
    }

    let paused = controls.paused_since.as_ref().map(|_| "paused");
    json!({
        "name": schedule.name,
        "schedule": schedule.schedule,
        "overlap": schedule.overlap,
        "next": paused.or(schedule.next_times.first().map(String::as_str)),
        "last": last.map(|last| &last.id),
        "status": last.and_then(|last| last.runtime_status.as_ref()),
        "note": notes.join("; "),
    })
}

//! `outrigger rollout`.

use crate::api::{
    http::{AbortRollout, ForgetRollout, GetRollout, ListRollouts, PromoteRollout},
    messages::{NewRollout, Phase, RolloutStatus},
    start::{StartQuery, StartRollout},
};
use outrigger_command::{
    Commands, Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputFormat},
    target::ClientArgs,
};
use outrigger_kernel::World;
use outrigger_server::http::Operation;
use std::{process::ExitCode, time::Duration};

/// The pause between two looks at a rollout.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For how long no runtime may answer: a deploy stops some.
const SILENCE_MAX: Duration = Duration::from_secs(60);

const ROLLOUTS: [Column; 6] = [
    Column("APP", "app"),
    Column("VERSION", "version"),
    Column("PHASE", "phase"),
    Column("%", "percent"),
    Column("SINCE", "since"),
    Column("CAUSE", "cause"),
];

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Move the work of an app to a new version in steps, and back if it does worse.
    #[command(subcommand)]
    Rollout(Box<RolloutCommand>),
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum RolloutCommand {
    /// Start a rollout. Deploy the new version after this.
    Start {
        #[command(flatten)]
        at: AppArgs,
        /// The --app-version of the new instances.
        #[arg(value_name = "VERSION")]
        new: String,
        /// Shares with their times; 0%:manual is blue/green.
        #[arg(default_value = "5%:5m,25%:5m,50%:5m")]
        steps: String,
        /// How long the new version has all work before it has won.
        #[arg(long, value_name = "TIME", default_value = "10m")]
        bake: String,
        /// How many calls or events it needs in each step, at least 30.
        #[arg(long, value_name = "COUNT", default_value_t = 200)]
        outcomes: u32,
        /// How long its first ready instance is waited for.
        #[arg(long, value_name = "TIME", default_value = "10m")]
        ready_within: String,
        /// Roll back when this SLO pages.
        #[arg(long, value_name = "NAME")]
        slo: Option<String>,
        /// Go on even if the new version cannot replay the open workflows.
        #[arg(long)]
        skip_workflow_check: bool,
    },
    /// Print how far a rollout has come. It ends with 1 if that was rolled back.
    Status {
        #[command(flatten)]
        at: AppArgs,
        /// First wait until it is done or rolled back.
        #[arg(long)]
        wait: bool,
        /// Give that up after this time, and end with 7. --timeout is for each look.
        #[arg(long, value_name = "TIME", value_parser = outrigger_command::target::seconds, requires = "wait")]
        at_most: Option<Duration>,
    },
    /// List the latest rollout of each app.
    List(ClientArgs),
    /// End the current step, or the baking.
    Promote(AppArgs),
    /// Roll back.
    Abort(AppArgs),
    /// Delete a rollout that has ended, so that all versions get work alike.
    Forget(AppArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct AppArgs {
    /// The app, or ID.NAMESPACE.
    #[arg(id = "target", value_name = "APP", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    address: String,
    #[command(flatten)]
    args: ClientArgs,
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        let Self::Rollout(command) = self;
        let what = "the rollout";
        let client = |at: &AppArgs| at.args.runtime.client(&context);
        let (status, at) = match *command {
            RolloutCommand::Start {
                at,
                new,
                steps,
                bake,
                outcomes,
                ready_within,
                slo,
                skip_workflow_check,
            } => {
                let new = NewRollout {
                    version: new,
                    steps,
                    bake: Some(bake),
                    outcomes: Some(outcomes),
                    ready_within: Some(ready_within),
                    slo,
                };

                let query =
                    StartQuery { skip_workflow_check: skip_workflow_check.then_some(true).into() };
                let client = client(&at)?;
                let status = StartRollout::call(&client, [&at.address])
                    .query(&query)
                    .json(&new)
                    .send(what)
                    .await?;
                (status, at)
            }
            RolloutCommand::Status { at, wait, at_most } => {
                let status =
                    follow(&at, &context, wait.then(|| at_most.unwrap_or(Duration::MAX))).await?;
                print(at.args.output.format(), &status);
                return Ok(if status.phase == Phase::RolledBack {
                    Exit::Failed.into()
                } else {
                    ExitCode::SUCCESS
                });
            }
            RolloutCommand::Promote(at) => {
                (PromoteRollout::call(&client(&at)?, [&at.address]).send(what).await?, at)
            }
            RolloutCommand::Abort(at) => {
                (AbortRollout::call(&client(&at)?, [&at.address]).send(what).await?, at)
            }
            RolloutCommand::Forget(at) => {
                ForgetRollout::call(&client(&at)?, [&at.address]).send(what).await?;
                output::note("All versions get work alike.");
                return Ok(ExitCode::SUCCESS);
            }
            RolloutCommand::List(args) => {
                let list = ListRollouts::call(&args.runtime.client(&context)?, [])
                    .send("the rollouts")
                    .await?;
                output::rows(args.output.format(), &ROLLOUTS, &list.rollouts);
                return Ok(ExitCode::SUCCESS);
            }
        };
        output::done(at.args.output.format(), &summary(&status), "phase", &status);
        Ok(ExitCode::SUCCESS)
    }
}

async fn follow(
    at: &AppArgs,
    context: &Context,
    wait: Option<Duration>,
) -> Result<RolloutStatus, Failure> {
    let began = context.world.mono();
    let is_over = || wait.is_some_and(|wait| context.world.mono().since(began) >= wait);
    let mut last_printed = String::new();
    let mut answered = None;
    let mut awaited = None;
    loop {
        // Each time anew, since the runtime that has answered may be of the version that is being replaced.
        let reading = async {
            GetRollout::call(&at.args.runtime.client(context)?, [&at.address])
                .send("the rollout")
                .await
        };
        match reading.await {
            Ok(status)
                if *awaited.get_or_insert(status.started_at.clone()) != status.started_at =>
            {
                return Err(Failure::new(
                    "OUTR-0021",
                    Exit::Conflict,
                    format!(
                        "a rollout of {} has replaced the one that was awaited",
                        status.version
                    ),
                ));
            }
            Ok(status)
                if wait.is_none() || matches!(status.phase, Phase::Done | Phase::RolledBack) =>
            {
                return Ok(status);
            }
            Ok(status) if is_over() => {
                return Err(Failure::new("OUTR-0021", Exit::Timeout, "the rollout goes on")
                    .why(summary(&status)));
            }
            Ok(status) => {
                let cause = status
                    .waits_for
                    .as_deref()
                    .unwrap_or_default()
                    .replace(|character: char| character.is_ascii_digit(), "");
                let state = format!("{}{cause}", summary(&status));
                if state != last_printed {
                    last_printed = state;
                    output::note(&format!(
                        "{}{}",
                        summary(&status),
                        status
                            .waits_for
                            .map(|awaited| format!("; it waits for {awaited}"))
                            .unwrap_or_default()
                    ));
                }
                answered = Some(context.world.mono());
            }
            Err(_)
                if !is_over()
                    && answered.is_some_and(|at| context.world.mono().since(at) < SILENCE_MAX) => {}
            // The exit code 1 is that of a rollback.
            Err(failure) if failure.exit() == Exit::Failed => {
                return Err(Failure::new(
                    failure.code(),
                    Exit::Unavailable,
                    "the rollout cannot be read",
                )
                .why(failure));
            }
            Err(failure) => return Err(failure),
        }
        context.world.sleep(POLL_INTERVAL).await;
    }
}

fn summary(
    RolloutStatus { app, version, phase, percent, step, cause, .. }: &RolloutStatus,
) -> String {
    match phase {
        Phase::Waiting => format!("{version} of {app} gets no work yet"),
        Phase::Stepping => format!("{version} of {app} has {percent} % in step {step}"),
        Phase::Baking => format!("{version} of {app} has 100 %, and is baking"),
        Phase::Checking => {
            format!("{version} of {app} has done worse, and has 50 % to be compared again")
        }
        Phase::Done => format!("{version} of {app} has won: stop the other versions"),
        Phase::RolledBack => {
            format!("{version} of {app} was rolled back: {}", cause.as_deref().unwrap_or_default())
        }
    }
}

fn print(format: OutputFormat, status: &RolloutStatus) {
    if format != OutputFormat::Table {
        return output::document(format, status);
    }

    output::line(&summary(status));
    if let Some(what) = &status.waits_for {
        output::line(&format!("It waits for {what}."));
        let columns = [
            Column("VERSION", "side"),
            Column("READY", "ready"),
            Column("KIND", "kind"),
            Column("COUNT", "count"),
            Column("FAILED", "failed"),
            Column("P99 MS", "p99Ms"),
        ];
        output::rows(format, &columns, &status.outcomes);
    }
}

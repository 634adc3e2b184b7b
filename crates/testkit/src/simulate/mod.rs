//! `outrigger simulate`: runs a scenario once for each fault that can happen to it, and checks the result each time.
//!
//! | file | what |
//! |---|---|
//! | `run.rs`, `child.rs` | one run: a new test runtime, the scenario, the check |
//! | `naming.rs` | which faults can happen to an interaction, and how it is found again in another run |
//! | `search.rs` | the order of the runs; reducing and confirming a failure |
//! | `report.rs`, `diagram.rs`, `junit.rs`, `progress.rs` | what the user sees |

mod child;
mod diagram;
mod junit;
mod naming;
mod progress;
mod report;
mod results;
mod run;
mod search;

use crate::{
    fault::Fault,
    fault_kind::FaultKind,
    runtime::{SandboxArgs, seconds_or_span},
};
use futures_util::future::LocalBoxFuture;
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output,
    signals::Signals,
};
use results::Verdict;
use search::Search;
use std::{fs::File, io::Write, path::PathBuf, process::ExitCode, time::Duration};

/// Find the faults that an application does not survive.
///
/// Runs the scenario again and again, each time with new apps, an empty store and another fault. After each run the check must pass.
/// Exits with 0 if it found nothing, with 1 if it found a failure, with 2 if it could not run, and with 7 if the budget ended before each
/// single fault was tried.
#[derive(Clone, Debug, clap::Args)]
pub struct SimulateArgs {
    /// The run file with the apps, or its folder.
    #[arg(short = 'f', long = "run-file", value_name = "FILE")]
    run_file: PathBuf,
    /// A shell command that uses the apps. It may fail when a fault is injected.
    #[arg(long, value_name = "COMMAND")]
    scenario: String,
    /// A shell command that fails if the result is wrong. It runs when all work has ended.
    #[arg(long, value_name = "COMMAND")]
    check: String,
    /// A shell command that adds data and stubs before the scenario. It gets no faults.
    #[arg(long, value_name = "COMMAND")]
    setup: Option<String>,
    /// A shell command that clears what the apps keep outside the runtime. It runs before they start.
    #[arg(long, value_name = "COMMAND")]
    reset: Option<String>,
    /// The app whose state and sagas the commands see [default: the first].
    #[arg(long, value_name = "APP")]
    app_id: Option<String>,
    /// No further fault is tried after this time.
    #[arg(long, value_name = "TIME", default_value = "50s", value_parser = seconds_or_span)]
    budget: Duration,
    /// Try only these faults [default: all].
    #[arg(long, value_name = "FAULT", value_delimiter = ',')]
    faults: Vec<FaultKind>,
    /// Also try rare faults: outages that outlast the retries of a call or delivery, and writes that arrive minutes late.
    #[arg(long)]
    harsh: bool,
    /// The most faults in one run.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=2))]
    depth: u8,
    /// How far the clock is moved before work counts as never ending.
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = seconds_or_span)]
    horizon: Duration,
    /// Check after this much time on the clock, and not when all work has ended: for workflows that go on, and for recurring jobs that repair.
    #[arg(long, value_name = "TIME", value_parser = seconds_or_span, conflicts_with = "horizon")]
    advance: Option<Duration>,
    /// How long the apps must have been idle before the check. Raise it for apps that poll [default: up to 500ms].
    #[arg(long, value_name = "TIME", value_parser = seconds_or_span)]
    idle: Option<Duration>,
    /// Make only the run that a report has named, and show the output of the apps.
    #[arg(long, value_name = "FAULTS", value_delimiter = '+')]
    replay: Vec<Fault>,
    /// Also write the result to this file, as JUnit XML.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    #[command(flatten)]
    sandbox: SandboxArgs,
}

/// A failure of the simulation itself. Its exit code is never the 1 that stands for a finding.
fn cannot_run(what: impl Into<String>) -> Failure {
    Failure::new("OUTR-0047", Exit::Usage, what)
}

/// Runs the command.
pub fn run(args: SimulateArgs, context: Context) -> LocalBoxFuture<'static, Outcome> {
    Box::pin(async move {
        let mut signals = Signals::install()?;
        let unwritable =
            |error| cannot_run("the JUnit report cannot be written").at("--junit").why(error);

        // Created first, so that a wrong path costs no time and no report of an earlier simulation remains.
        let junit_file =
            args.junit.as_deref().map(junit::create).transpose().map_err(unwritable)?;
        let mut search = Search::new(&args, &context);
        let ended = tokio::select! {
            result = Box::pin(search.run()) => result,
            signal = signals.next() => Err(Failure::new("OUTR-0047", signal.exit(), "the simulation was interrupted, and its processes were stopped")),
        };
        let results = search.into_results();
        if let Some(mut file) = junit_file {
            File::write_all(&mut file, junit::xml(&results, ended.as_ref().err()).as_bytes())
                .map_err(unwritable)?;
        }

        if ended.is_ok() || !results.trials.is_empty() {
            output::line(&report::text(&results));
        }
        match ended {
            Ok(()) if results.trials.iter().all(|trial| trial.verdict == Verdict::NotReached) => {
                Err(cannot_run("no fault was injected, since the runs differ too much")
                    .help("give the scenario fixed ids, or raise --budget"))
            }
            Ok(()) if !results.findings.is_empty() => Ok(Exit::Failed.into()),
            // Pairs do not count: there are too many to try them all, so they only fill the rest of the budget.
            Ok(()) if !results.untried.is_empty() => Ok(Exit::Timeout.into()),
            Ok(()) => Ok(ExitCode::SUCCESS),
            Err(failure) if failure.exit() == Exit::Failed => {
                Err(cannot_run("the simulation could not go on").why(failure))
            }
            Err(failure) => Err(failure),
        }
    })
}

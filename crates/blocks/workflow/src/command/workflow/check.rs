//! `outrigger workflow check`: replays the open instances of a running app, or of an export, against new code.

mod args;
mod source;
mod throwaway;

pub(crate) use args::CheckArgs;
pub(crate) use source::recording;

use crate::check::{
    paths::WorkflowPath,
    report::{Divergence, Finding, Report},
};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, OutputFormat},
};
use serde::Serialize;
use source::Source;
use std::process::ExitCode;
use throwaway::Throwaway;

/// The check ends after the code has hung or exited this often, since each time costs a timeout and a restart.
const RESTARTS_MAX: usize = 3;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    passed: bool,
    /// False if the check has ended early.
    is_complete: bool,
    #[serde(flatten)]
    report: Report,
}

struct Checker<'a> {
    args: &'a CheckArgs,
    context: &'a Context,
    /// Started with the first replay, and again after the code has hung or exited.
    throwaway: Option<Throwaway>,
    restarts: usize,
    report: Report,
}

pub(super) async fn run(args: CheckArgs, context: &Context) -> Outcome {
    let mut source = Source::open(&args, context)?;
    let report = Report::default();
    let mut checker = Checker { args: &args, context, throwaway: None, restarts: 0, report };
    let checked = checker.check_all(&mut source).await;
    if let Some(throwaway) = checker.throwaway {
        throwaway.stop().await;
    }

    let is_complete = checked?;
    let mut report = checker.report;
    if report.instances == 0 && args.fail_if_empty {
        let what = format!("{} has no open instance to check", source.name());
        return Err(Failure::new("OUTR-0021", Exit::NotFound, what));
    }
    report.findings.sort_by_key(|finding| {
        (!finding.fails_check(), finding.workflow_name.clone(), finding.divergence.step)
    });
    let passed = is_complete && !report.findings.iter().any(Finding::fails_check);
    print(args.client_args.output.format(), &Summary { passed, is_complete, report }, &source);
    Ok(if passed { ExitCode::SUCCESS } else { Exit::Problems.into() })
}

impl Checker<'_> {
    /// Returns whether it has got through all instances.
    async fn check_all(&mut self, source: &mut Source<'_>) -> Result<bool, Failure> {
        while let Some(paths) = source.next_paths().await? {
            for path in &paths {
                if self.restarts >= RESTARTS_MAX {
                    return Ok(false);
                }
                self.check(path, source.app_id()).await?;
            }
        }
        Ok(true)
    }

    async fn check(&mut self, path: &WorkflowPath, app_id: Option<&str>) -> Result<(), Failure> {
        let throwaway = match self.throwaway.take() {
            Some(throwaway) => throwaway,
            None => Throwaway::start(self.args, app_id, self.context).await?,
        };
        let mut verdicts = Vec::new();
        for sample in &path.samples {
            let verdict = match throwaway.replay(sample, self.args).await {
                Ok(verdict) => verdict,
                Err(failure) => return Err(throwaway.explain(failure).await),
            };
            let is_fatal = verdict.as_ref().is_some_and(Divergence::is_fatal);
            verdicts.push(verdict);
            if is_fatal {
                let output = throwaway.stop().await;
                if !output.is_empty() {
                    output::note(&format!("The last output for {:?}:\n{output}", sample.id));
                }
                self.restarts += usize::from(!sample.is_stalled && !sample.has_failed);
                self.report.add(path, &verdicts);
                return Ok(());
            }
        }

        self.report.add(path, &verdicts);
        self.throwaway = Some(throwaway);
        Ok(())
    }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn print(format: OutputFormat, summary: &Summary, source: &Source<'_>) {
    let Summary { passed, is_complete, report } = summary;
    if format != OutputFormat::Table {
        return output::done(format, "", "passed", summary);
    }
    if report.paths == 0 {
        return output::text(&format!("Nothing to check: {} has no open instance.", source.name()));
    }
    for finding in &report.findings {
        output::text(&finding.headline());
        output::text(&format!("  {}", finding.divergence.reason));
        output::text(&format!("  such as {}", finding.ids.join(", ")));
    }

    let failed = match report.failed_instances {
        0 => String::new(),
        count => format!(" and {}", counted(count, "failed instance")),
    };
    output::text(&format!(
        "Checked {}{failed} of {} on {}, by replaying {}.",
        counted(report.instances, "open instance"),
        source.name(),
        counted(report.paths, "path"),
        report.replayed,
    ));
    if !is_complete {
        output::text(&format!(
            "The others were not checked, since the code has hung or exited {RESTARTS_MAX} times."
        ));
    }

    output::text(match (passed, report.findings.is_empty()) {
        (true, true) => "The code agrees with their histories.",
        (true, false) if report.findings.iter().any(|finding| finding.has_failed) => {
            "The code breaks no open instance. But those failed ones would stall at their retry: if you mean to retry them, put the change behind a patch (ctx.patched, or is_patched in Dapr's SDKs)."
        }
        (true, false) => {
            "The code agrees with their histories, apart from some that are stalled already."
        }
        (false, _) => {
            "Do not deploy this code yet: put the change behind a patch (ctx.patched, or is_patched in Dapr's SDKs), or into a new version of the workflow."
        }
    });
}

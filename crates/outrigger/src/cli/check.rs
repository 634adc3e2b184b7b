//! `outrigger check`: reads the files of a system without starting it. `doctor` shows the same findings.

mod plan;

use super::route::middleware_context;
use crate::launch;
use outrigger_changes::Verdict;
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure, source},
    output::{self, Column, OutputArgs, OutputFormat},
};
use outrigger_node::{
    check::{Checked, GATEWAY_ID, Subject, check_with},
    find_resources,
};
use outrigger_resources::{
    Issue, Severity, render, run_file,
    system::{Extent, is_unresolved},
};
use outrigger_settings::{Layers, Strictness, app::AppSettings, flags::Flags};
use plan::Plans;
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

/// How many findings are shown with their source line. The others get one line each.
const EXCERPTS_MAX: usize = 50;

/// Check the files of a system without starting it, and print who may do what.
///
/// Exits with 10 if the start would be refused, a name points at nothing, or a protection is not in force.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CheckArgs {
    /// A run file, or folders and files with resources [default: dapr.yaml, else resources or components].
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    system: SystemArgs,
    /// Fail for every warning, and for every change that has to wait.
    #[arg(long)]
    strict: bool,
    /// Also compare the files with the store of --data-dir or --store, and print what would change.
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    flags: Flags,
}

/// The options that say which apps a system has.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct SystemArgs {
    /// Check all apps of this file, or of the dapr.yaml in this folder.
    #[arg(short = 'f', long = "run-file", value_name = "FILE")]
    pub(super) run_file: Option<PathBuf>,
    /// The ids of the apps that no run file lists, with commas between them.
    #[arg(long = "apps", value_name = "IDS", value_delimiter = ',')]
    other_apps: Vec<String>,
}

pub(super) async fn run(args: CheckArgs, context: Context) -> Outcome {
    let CheckArgs { mut paths, mut system, strict, plan, output, flags } = args;
    let context = &context;
    let (layers, _) = flags.layers_in(context)?;
    if system.run_file.is_none() && matches!(&paths[..], [only] if is_run_file(only)) {
        system.run_file = paths.pop();
    } else if system.run_file.is_some() && !paths.is_empty() {
        return Err(Failure::new(
            "OUTR-0001",
            Exit::Usage,
            "give a run file or paths of resources, not both",
        ));
    }

    let (subject, issues) = system.subject(&layers, paths)?;
    let checked = checked(&subject, issues, &layers, context);
    if checked.documents == 0
        && checked.findings.is_empty()
        && subject.apps.iter().all(|app| app.id.is_empty())
    {
        let failure =
            Failure::new("OUTR-0001", Exit::Usage, "there is no resource and no run file to check");
        return Err(failure.help("name the run file, or the folder that has the resource files"));
    }

    let fails = |issue: &Issue| match issue.severity {
        Severity::Error => true,
        Severity::Warning => strict || is_unresolved(issue),
        Severity::Note => false,
    };
    let has_errors = checked.findings.iter().any(|issue| issue.severity == Severity::Error);
    let mut plans = None;
    if plan && !has_errors {
        plans = Some(Box::pin(Plans::of(&subject.apps, &layers, context)).await?);
    }

    let is_held_back = match plans.as_ref().and_then(|plans| plans.verdict) {
        None | Some(Verdict::Apply) => false,
        Some(Verdict::Wait(_)) => strict,
        Some(Verdict::Refuse) => true,
    };
    let has_passed = !checked.findings.iter().any(fails) && !is_held_back;
    match output.format() {
        OutputFormat::Table => print(&checked, plans.as_ref(), subject.extent, has_passed),
        format => print_document(&checked, plans.as_ref(), has_passed, format),
    }
    Ok(if has_passed { ExitCode::SUCCESS } else { Exit::Problems.into() })
}

/// Whether `path` is a run file, or a folder with one.
fn is_run_file(path: &Path) -> bool {
    let text = std::fs::read_to_string(run_file::named(path)).unwrap_or_default();
    text.lines().any(|line| line.starts_with("apps:"))
}

impl SystemArgs {
    /// The apps that these options, `layers` and `paths` describe, and the issues of their run file.
    pub(super) fn subject(
        self,
        layers: &Layers,
        paths: Vec<PathBuf>,
    ) -> Result<(Subject, Vec<Issue>), Failure> {
        let other_apps: Vec<String> =
            self.other_apps.iter().map(|id| id.trim().to_owned()).collect();
        let names_app = layers.is_set("app.id") || layers.is_set("config.paths");
        let names_files = names_app || !paths.is_empty() || layers.is_set("resources.paths");
        let here = Path::new(".");
        let run_file = self
            .run_file
            .or_else(|| (!names_files && run_file::named(here).is_file()).then(|| here.to_owned()));
        if let Some(path) = run_file {
            let (file, issues) = run_file::load(&path);
            let apps = match file {
                Some(file) if issues.iter().all(|issue| issue.severity != Severity::Error) => {
                    launch::apps_of(layers, &file)?
                }
                _ => Vec::new(),
            };
            let apps = apps.into_iter().map(|app| app.settings).collect();
            return Ok((
                Subject { apps, other_apps, extent: Extent::Whole, is_folder_only: false },
                issues,
            ));
        }

        let mut app = AppSettings::read(layers, "app", false)?;
        if !layers.is_set("app.id") {
            app.id.clear();
        } else if app.id == GATEWAY_ID || layers.is_set("gateway.listen") {
            app = AppSettings::of_gateway(layers)?;
        }
        app.resources.extend(paths);
        find_resources(&mut app, Path::new(""));

        let extent = if other_apps.is_empty() { Extent::Partial } else { Extent::Whole };
        Ok((
            Subject { apps: vec![app], other_apps, extent, is_folder_only: !names_app },
            Vec::new(),
        ))
    }
}

/// Checks `subject`, whose run file has had the issues `of_run_file`.
pub(super) fn checked(
    subject: &Subject,
    mut of_run_file: Vec<Issue>,
    layers: &Layers,
    context: &Context,
) -> Checked {
    let strictness = Strictness::of(layers);
    let mut checked =
        check_with(strictness, subject, &context.environment, &middleware_context(context));
    strictness.apply(&mut of_run_file);
    checked.findings.splice(..0, of_run_file);
    if checked.findings.iter().any(|issue| issue.severity == Severity::Error) {
        // The start would be refused, so nothing would be in force.
        checked.in_force.clear();
    }
    checked
}

fn print(
    Checked { documents, findings, in_force }: &Checked,
    plans: Option<&Plans>,
    extent: Extent,
    has_passed: bool,
) {
    if !in_force.is_empty() {
        let columns =
            [Column("AREA", "area"), Column("FOR", "subject"), Column("IN FORCE", "rule")];
        output::rows(OutputFormat::Table, &columns, in_force);
        output::line("");
    }
    for (index, issue) in findings.iter().enumerate() {
        if index < EXCERPTS_MAX {
            output::line(&render(issue, &source(&issue.origin)));
        } else {
            output::line(&format!("{issue}. {}", issue.remedy));
        }
    }

    if let Some(plans) = plans {
        plans.print();
    }
    if extent != Extent::Whole {
        output::line(
            "The ids of apps were checked only for typos. To check them all, give a run file or --apps.",
        );
    }

    let count = |severity| findings.iter().filter(|issue| issue.severity == severity).count();
    let verdict = if has_passed { "passed" } else { "failed" };
    output::line(&format!(
        "{verdict} (documents: {documents}, errors: {}, warnings: {})",
        count(Severity::Error),
        count(Severity::Warning)
    ));
}

fn print_document(
    Checked { documents, findings, in_force }: &Checked,
    plans: Option<&Plans>,
    has_passed: bool,
    format: OutputFormat,
) {
    let finding = |Issue { severity, code, origin, message, remedy }: &Issue| {
        json!({
            "severity": severity.to_string(),
            "code": code,
            "file": origin.file.display().to_string(),
            "line": origin.line,
            "column": origin.column,
            "message": message,
            "remedy": remedy,
        })
    };

    let findings: Vec<_> = findings.iter().map(finding).collect();
    let mut document = json!({"passed": has_passed, "documents": documents, "findings": findings, "inForce": in_force});
    if let Some(plans) = plans {
        document["plan"] = json!(plans.steps);
    }
    output::document(format, &document);
}

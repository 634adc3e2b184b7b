//! `outrigger slo`: service level objectives.

use crate::{
    api::slos::{DeleteSlo, GetSlo, ListSlos, SetSlo},
    messages::slos::{SloSpec, SloStatus},
    objective::Objective,
    slo::document::{is_meant_as_slo, slip},
};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputFormat},
    target::ClientArgs,
};
use outrigger_kernel::non_default_namespace;
use outrigger_resources::{Manifest, Severity, manifests};
use outrigger_server::http::Operation;
use serde_json::{Value, json};
use std::{
    fs::File,
    path::{Path, PathBuf},
    process::ExitCode,
};

/// Set service level objectives, and see their error budgets and alerts.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SloArgs {
    #[command(subcommand)]
    subcommand: SloCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum SloCommand {
    /// Add or replace the SLOs in a file.
    Apply {
        /// A YAML file with resources of kind SLO, or `-`.
        #[arg(long, short, value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print all SLOs, with budget, burn rate and alert.
    List {
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print one SLO in full.
    Show {
        /// The SLO.
        name: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Remove an SLO.
    Delete {
        /// The SLO.
        name: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
}

const COLUMNS: [Column; 6] = [
    Column("SLO", "name"),
    Column("APP", "app"),
    Column("TARGET", "target"),
    Column("BUDGET LEFT", "left"),
    Column("BURN 1H", "burn"),
    Column("ALERT", "alert"),
];

fn row(slo: &SloStatus) -> Value {
    let burn = slo.burn_rates.iter().find(|burn| burn.window == "1h").and_then(|burn| burn.rate);
    json!({
        "name": slo.name,
        "app": slo.app,
        "target": format!("{}%", slo.target_percent),
        "left": slo.budget_remaining.map_or_else(|| "no data".to_owned(), |left| format!("{:.1}%", left * 100.0)),
        "burn": burn.map(|rate| format!("{rate:.1}")),
        "alert": slo.alert.as_ref().map(|alert| &alert.severity),
    })
}

/// The SLOs in `file`, all checked before any is applied.
fn read(file: &Path) -> Result<Vec<(String, SloSpec)>, Failure> {
    let mut names = std::collections::BTreeSet::new();
    let (documents, issues) = match file.to_str() {
        Some("-") => manifests(Path::new("standard input"), Ok(std::io::stdin())),
        _ => manifests(file, File::open(file)),
    };
    if let Some(issue) = issues.into_iter().find(|issue| issue.severity == Severity::Error) {
        return Err(Failure::new(issue.code, Exit::Usage, issue.message)
            .at(&issue.origin)
            .help(issue.remedy));
    }

    let is_slo = |document: &&Manifest| is_meant_as_slo(&document.to_json());
    let slos = documents.iter().filter(is_slo).map(|document| {
        let wrong = |why: String| {
            Failure::new("OUTR-0001", Exit::Usage, "an SLO cannot be used")
                .at(&document.origin)
                .why(why)
        };
        let mut json = document.to_json();
        if let Some(why) = slip(&json) {
            return Err(wrong(why));
        }

        let name = json["metadata"]["name"]
            .as_str()
            .ok_or_else(|| wrong("metadata.name is missing, or is not text".to_owned()))?
            .to_owned();
        if json["metadata"]["namespace"].as_str().and_then(non_default_namespace).is_some() {
            let why = "all namespaces share the names of SLOs unless they are isolated: leave out metadata.namespace, give each SLO a name of its own, and name its app as NAMESPACE/ID";
            return Err(wrong(why.to_owned()));
        }

        let spec = serde_json::from_value(json["spec"].take())
            .map_err(|error| wrong(format!("spec: {error}")))?;
        Objective::new(&name, &spec).map_err(|why| wrong(why.to_string()))?;
        if !names.insert(name.clone()) {
            return Err(wrong(format!("there is another SLO named {name} in this file")));
        }
        Ok((name, spec))
    });

    let slos = slos.collect::<Result<Vec<_>, Failure>>()?;
    if slos.is_empty() {
        return Err(Failure::new(
            "OUTR-0001",
            Exit::Usage,
            format!("{} has no resource of kind SLO", file.display()),
        ));
    }
    Ok(slos)
}

pub(super) async fn run(args: SloArgs, context: Context) -> Outcome {
    match args.subcommand {
        SloCommand::Apply { file, client_args } => {
            let slos = read(&file)?;
            let client = client_args.runtime.client(&context)?;
            for (name, spec) in slos {
                let what = format!("SLO {name}");
                SetSlo::call(&client, [&name]).json(&spec).send(&what).await?;
                let status = GetSlo::call(&client, [&name]).send(&what).await?;
                let message = match status.total {
                    0 => {
                        format!("{name} was applied; nothing that it matches has been counted yet")
                    }
                    total => format!(
                        "{name} was applied; of its {total} operations so far, {} are bad",
                        status.bad
                    ),
                };
                output::done(client_args.output.format(), &message, "name", &status);
            }
        }
        SloCommand::List { client_args } => {
            let slos =
                ListSlos::call(&client_args.runtime.client(&context)?, []).send("SLOs").await?.slos;
            match client_args.output.format() {
                format @ OutputFormat::Table => {
                    output::rows(format, &COLUMNS, &slos.iter().map(row).collect::<Vec<_>>())
                }
                format => output::rows(format, &COLUMNS, &slos),
            }
        }
        SloCommand::Show { name, client_args } => {
            let client = client_args.runtime.client(&context)?;
            let status = GetSlo::call(&client, [&name]).send(&format!("SLO {name}")).await?;
            output::detail(client_args.output.format(), "name", &status);
        }
        SloCommand::Delete { name, client_args } => {
            let client = client_args.runtime.client(&context)?;
            DeleteSlo::call(&client, [&name]).send(&format!("SLO {name}")).await?;
            output::done(
                client_args.output.format(),
                &format!("{name} is gone"),
                "name",
                &json!({ "name": name }),
            );
        }
    }
    Ok(ExitCode::SUCCESS)
}

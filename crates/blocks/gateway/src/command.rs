//! `outrigger api-key` and `outrigger openapi`.

use crate::api::{
    http::{CreateApiKey, ListApiKeys, RevokeApiKey},
    messages::NewApiKey,
};
use outrigger_command::{
    Commands, Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputArgs, OutputFormat},
    target::ClientArgs,
};
use outrigger_server::http::Operation;
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create, list and revoke the API keys that gateways accept.
    #[command(subcommand)]
    ApiKey(KeyCommand),
    /// Compare OpenAPI documents.
    #[command(subcommand)]
    Openapi(OpenapiCommand),
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum KeyCommand {
    /// Create a key, and print it. It cannot be shown again.
    Create {
        /// Its name.
        name: String,
        /// A role, which rules and apps find in the claim roles.
        #[arg(long = "role", value_name = "ROLE", value_delimiter = ',')]
        roles: Vec<String>,
        /// Who has it [default: its name].
        #[arg(long)]
        subject: Option<String>,
        /// For how long it is valid, such as 90d [default: for ever].
        #[arg(long = "for", value_name = "TIME")]
        lifetime: Option<String>,
        #[command(flatten)]
        args: ClientArgs,
    },
    /// List the keys.
    List {
        #[command(flatten)]
        args: ClientArgs,
    },
    /// Revoke a key.
    Revoke {
        /// Its name.
        name: String,
        #[command(flatten)]
        args: ClientArgs,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum OpenapiCommand {
    /// Print the changes that break clients of the old document, and end with 4 if there are any.
    Diff {
        /// The old document.
        old: PathBuf,
        /// The new one.
        new: PathBuf,
        #[command(flatten)]
        output: OutputArgs,
    },
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        match self {
            Self::Openapi(OpenapiCommand::Diff { old, new, output }) => {
                return diff(&old, &new, output.format());
            }
            Self::ApiKey(KeyCommand::Create { name, roles, subject, lifetime, args }) => {
                let client = args.runtime.client(&context)?;
                let new = NewApiKey { subject, roles, lifetime };
                let made =
                    CreateApiKey::call(&client, [&name]).json(&new).send("the API key").await?;
                if args.output.format() == OutputFormat::Table {
                    output::line(made.key.as_deref().unwrap_or_default());
                    output::note("Keep this key now: only its hash is stored.");
                } else {
                    output::document(args.output.format(), &made);
                }
            }
            Self::ApiKey(KeyCommand::List { args }) => {
                let all = ListApiKeys::call(&args.runtime.client(&context)?, [])
                    .send("the API keys")
                    .await?;
                let columns = [
                    Column("NAME", "name"),
                    Column("SUBJECT", "subject"),
                    Column("ROLES", "roles"),
                    Column("CREATED", "createdAt"),
                    Column("EXPIRES", "expiresAt"),
                ];
                output::rows(args.output.format(), &columns, &all.keys);
            }
            Self::ApiKey(KeyCommand::Revoke { name, args }) => {
                RevokeApiKey::call(&args.runtime.client(&context)?, [&name])
                    .send("the API key")
                    .await?;
                output::done(
                    args.output.format(),
                    &format!("{name} is revoked"),
                    "name",
                    &serde_json::json!({"name": name}),
                );
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn diff(old: &Path, new: &Path, format: OutputFormat) -> Outcome {
    let changes = outrigger_contracts::diff(old, new).map_err(|why| {
        Failure::new("OUTR-0001", Exit::Usage, "the documents cannot be compared").why(why)
    })?;
    if changes.is_empty() && format == OutputFormat::Table {
        output::line("No change breaks a client.");
    } else {
        output::rows(
            format,
            &[
                Column("VERDICT", "verdict"),
                Column("OPERATION", "operation"),
                Column("PLACE", "place"),
                Column("CHANGE", "message"),
            ],
            &changes,
        );
    }
    Ok(if changes.is_empty() { ExitCode::SUCCESS } else { Exit::Conflict.into() })
}

//! `outrigger config get|set|delete|history|rollback STORE ..`: the configuration that apps read. Goes through a
//! running runtime, or directly to the data folder if none runs.

use super::super::{
    Context, Outcome,
    output::{self, Column, OutputArgs},
    target::{TargetArgs, data},
};
use crate::{
    client::segment,
    failure::{Exit, Failure},
};
use http::Method;
use serde_json::{Value, json};
use std::process::ExitCode;

#[derive(Clone, Debug, clap::Subcommand)]
pub(super) enum ConfigCommand {
    /// Print the values of keys, or of all keys.
    Get {
        /// The store.
        store: String,
        /// The keys.
        keys: Vec<String>,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Set keys, all in one commit.
    Set {
        /// The store.
        store: String,
        /// What to set: KEY=TEXT, KEY=@FILE, or KEY=- for stdin.
        #[arg(required = true, value_name = "KEY=VALUE")]
        pairs: Vec<String>,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Delete keys, all in one commit. Their history stays.
    Delete {
        /// The store.
        store: String,
        /// The keys.
        #[arg(required = true)]
        keys: Vec<String>,
        /// Also remove their history, so that their versions start over.
        #[arg(long)]
        forget: bool,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Print the versions of a key, newest first.
    History {
        /// The store.
        store: String,
        /// The key.
        key: String,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Restore an earlier value of a key, as a new version.
    Rollback {
        /// The store.
        store: String,
        /// The key.
        key: String,
        /// The version to go back to [default: the last one with another value].
        #[arg(long, value_name = "VERSION")]
        to: Option<u64>,
        #[command(flatten)]
        options: ChangeArgs,
    },
}

/// Options of all commands that change keys.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ChangeArgs {
    /// Change only while every key named has this version; 0 for no value.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// The reason for the change; stored in the history.
    #[arg(long, value_name = "TEXT", default_value = "")]
    note: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    target: TargetArgs,
}

const ITEM_COLUMNS: [Column; 3] =
    [Column("KEY", "key"), Column("VALUE", "value"), Column("VERSION", "version")];

const HISTORY_COLUMNS: [Column; 6] = [
    Column("VERSION", "version"),
    Column("AT", "at"),
    Column("AUTHOR", "author"),
    Column("NOTE", "note"),
    Column("DELETED", "deleted"),
    Column("VALUE", "value"),
];

pub(super) async fn run(subcommand: ConfigCommand, context: Context) -> Outcome {
    match subcommand {
        ConfigCommand::Get { store, keys, output, target } => {
            let query: Vec<_> = keys.iter().map(|key| format!("key={}", segment(key))).collect();
            let path = format!("/v1.0/configuration/{}?{}", segment(&store), query.join("&"));
            let client = target.store_client(Some(&store), &context)?;
            let what = format!("reading the configuration in {store}");
            let rows = item_rows(client.request_json(Method::GET, &path, "", &what).await?);
            if rows.is_empty() && !keys.is_empty() {
                let what = format!("{store} has no value for {}", keys.join(", "));
                return Err(Failure::new("OUTR-0022", Exit::NotFound, what));
            }
            output::rows(output.format(), &ITEM_COLUMNS, &rows);
        }
        ConfigCommand::Set { store, pairs, options } => {
            let changes = pairs.iter().map(|pair| change(pair)).collect::<Result<_, _>>()?;
            commit(&store, changes, &options, &context).await?;
        }
        ConfigCommand::Delete { store, keys, forget, options } => {
            let operation = if forget { "forget" } else { "delete" };
            let changes = keys.iter().map(|key| json!({ "key": key, operation: true })).collect();
            commit(&store, changes, &options, &context).await?;
        }
        ConfigCommand::History { store, key, output, target } => {
            let versions = history(&target, &store, &key, &context).await?;
            output::rows(output.format(), &HISTORY_COLUMNS, &versions);
        }
        ConfigCommand::Rollback { store, key, to, mut options } => {
            let version = match to {
                Some(version) => version,
                None => {
                    let versions = history(&options.target, &store, &key, &context).await?;
                    previous_version(&versions, &mut options).ok_or_else(|| {
                        let what = format!("{key:?} has never had a different value");
                        Failure::new("OUTR-0022", Exit::NotFound, what)
                    })?
                }
            };
            let changes = vec![json!({ "key": key, "restore": version })];
            commit(&store, changes, &options, &context).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses `KEY=VALUE` into a change.
fn change(pair: &str) -> Result<Value, Failure> {
    let Some((key, value)) = pair.split_once('=') else {
        let what = format!("{pair:?} does not say what to set");
        return Err(Failure::new("OUTR-0001", Exit::Usage, what).help("write KEY=VALUE"));
    };
    let value = data(value)?;
    Ok(json!({ "key": key, "value": String::from_utf8_lossy(&value) }))
}

/// The latest version whose value differs from the current one. Makes the change conditional on the current version.
fn previous_version(versions: &[Value], options: &mut ChangeArgs) -> Option<u64> {
    let (now, earlier) = versions.split_first()?;
    let version = |row: &Value| row["version"].as_str()?.parse::<u64>().ok();
    let present = if now["value"].is_null() { Some(0) } else { version(now) };
    options.if_version = options.if_version.or(present);
    let other = |row: &&Value| !row["value"].is_null() && row["value"] != now["value"];
    earlier.iter().find(other).and_then(version)
}

async fn history(
    target: &TargetArgs,
    store: &str,
    key: &str,
    context: &Context,
) -> Result<Vec<Value>, Failure> {
    let client = target.store_client(Some(store), context)?;
    let path = format!("/v1.0-alpha1/configuration/{}/{}/history", segment(store), segment(key));
    let what = format!("reading the history of {key:?} in {store}");
    match client.request_json(Method::GET, &path, "", &what).await? {
        Value::Array(versions) if !versions.is_empty() => Ok(versions),
        _ => {
            let what = format!("{store} has never had a key {key:?}");
            Err(Failure::new("OUTR-0022", Exit::NotFound, what))
        }
    }
}

async fn commit(
    store: &str,
    mut changes: Vec<Value>,
    options: &ChangeArgs,
    context: &Context,
) -> Result<(), Failure> {
    if let Some(version) = options.if_version {
        changes.iter_mut().for_each(|change| change["ifVersion"] = version.into());
    }
    let author = context.environment.get("USER").unwrap_or_default();
    let body = json!({ "changes": changes, "author": author, "note": options.note });
    let path = format!("/v1.0-alpha1/configuration/{}", segment(store));
    let headers = [("content-type", "application/json")];
    let client = options.target.store_client(Some(store), context)?;
    let response = client.send(Method::POST, &path, &headers, body.to_string()).await?;
    let rows = item_rows(response.json(&format!("changing the configuration in {store}"))?);
    output::rows(options.output.format(), &ITEM_COLUMNS, &rows);
    Ok(())
}

/// Converts a map of items by key into rows.
fn item_rows(items: Value) -> Vec<Value> {
    let Value::Object(items) = items else { return Vec::new() };
    let row = |(key, mut item): (String, Value)| {
        item["key"] = key.into();
        item
    };
    items.into_iter().map(row).collect()
}

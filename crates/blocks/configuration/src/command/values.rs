//! `outrigger config get|set|delete|history|rollback STORE ..`: the configuration that apps read. Goes through a
//! running runtime, or directly to the data folder if none runs.

use crate::api::{
    http::{GetConfiguration, GetConfigurationHistory, SetConfiguration},
    messages::{ChangeBody, ConfigurationVersion, Items, KeysQuery, Number, UpdateBody},
};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputArgs},
    target::{TargetArgs, data},
};
use outrigger_resources::json::Json;
use outrigger_server::{http::Operation, names};
use serde_json::Value;
use std::process::ExitCode;

// The verbs of `outrigger config`.
#[expect(missing_docs, reason = "clap would show a doc comment as the help of the command")]
#[derive(Clone, Debug, clap::Subcommand)]
pub enum ConfigCommand {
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
pub struct ChangeArgs {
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

/// Runs a verb.
pub async fn run(subcommand: ConfigCommand, context: Context) -> Outcome {
    match subcommand {
        ConfigCommand::Get { store, keys, output, target } => {
            let client = target.store_client(Some(&store), &context)?;
            let what = format!("reading the configuration in {store}");
            let call =
                GetConfiguration::call(&client, [&store]).query(&KeysQuery { keys: keys.clone() });
            let rows = item_rows(call.send(&what).await?.unwrap_or_default());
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
            let deletion =
                |key| ChangeBody { key, delete: !forget, forget, ..ChangeBody::default() };
            let changes = keys.into_iter().map(deletion).collect();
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

            let restore = Some(Number::Number(version));
            let changes = vec![ChangeBody { key, restore, ..ChangeBody::default() }];
            commit(&store, changes, &options, &context).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses `KEY=VALUE` into a change.
fn change(pair: &str) -> Result<ChangeBody, Failure> {
    let Some((key, value)) = pair.split_once('=') else {
        let what = format!("{pair:?} does not say what to set");
        return Err(Failure::new("OUTR-0001", Exit::Usage, what).help("write KEY=VALUE"));
    };
    let value = Json::Plain(String::from_utf8_lossy(&data(value)?).into());
    Ok(ChangeBody { key: key.to_owned(), value: Some(value), ..ChangeBody::default() })
}

/// The latest version whose value differs from the current one. Makes the change conditional on the current version.
fn previous_version(versions: &[ConfigurationVersion], options: &mut ChangeArgs) -> Option<u64> {
    let (now, earlier) = versions.split_first()?;
    let version = |row: &ConfigurationVersion| row.version.parse::<u64>().ok();
    let present = if now.value.is_none() { Some(0) } else { version(now) };
    options.if_version = options.if_version.or(present);
    let other = |row: &&ConfigurationVersion| row.value.is_some() && row.value != now.value;
    earlier.iter().find(other).and_then(version)
}

async fn history(
    target: &TargetArgs,
    store: &str,
    key: &str,
    context: &Context,
) -> Result<Vec<ConfigurationVersion>, Failure> {
    let client = target.store_client(Some(store), context)?;
    let what = format!("reading the history of {key:?} in {store}");
    let versions = GetConfigurationHistory::call(&client, [store, key]).send(&what).await?;
    if versions.is_empty() {
        let what = format!("{store} has never had a key {key:?}");
        return Err(Failure::new("OUTR-0022", Exit::NotFound, what));
    }
    Ok(versions)
}

async fn commit(
    store: &str,
    mut changes: Vec<ChangeBody>,
    options: &ChangeArgs,
    context: &Context,
) -> Result<(), Failure> {
    for change in &mut changes {
        change.if_version = options.if_version.map(Number::Number);
    }
    let author = context.environment.get("USER").unwrap_or_default().to_owned();
    let body = UpdateBody { changes, author, note: options.note.clone() };
    let client = options.target.store_client(Some(store), context)?;
    let call = SetConfiguration::call(&client, [store]).header("content-type", names::JSON);
    let items = call.json(&body).send(&format!("changing the configuration in {store}")).await?;
    output::rows(options.output.format(), &ITEM_COLUMNS, &item_rows(items));
    Ok(())
}

/// Converts a map of items by key into rows.
fn item_rows(items: Items) -> Vec<Json> {
    items.into_iter().map(|(key, item)| Json::of(&item).with("key", Value::from(key))).collect()
}

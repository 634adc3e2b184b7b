//! `outrigger config get|set|delete|history|rollback STORE ..`: the configuration that apps read, through a running
//! runtime; before there is one, in the data folder itself.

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
pub(super) enum Verb {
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
        how: ChangeArgs,
    },
    /// Delete keys, all in one commit. Their history stays.
    Delete {
        /// The store.
        store: String,
        /// The keys.
        #[arg(required = true)]
        keys: Vec<String>,
        /// Remove their history, too: their versions begin anew.
        #[arg(long)]
        forget: bool,
        #[command(flatten)]
        how: ChangeArgs,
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
    /// Give a key an earlier value again, as a new version.
    Rollback {
        /// The store.
        store: String,
        /// The key.
        key: String,
        /// The version to go back to [default: the last one with another value].
        #[arg(long, value_name = "VERSION")]
        to: Option<u64>,
        #[command(flatten)]
        how: ChangeArgs,
    },
}

/// What goes for every change.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ChangeArgs {
    /// Change only while every key named has this version; 0 for no value.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Why; kept with the history.
    #[arg(long, value_name = "TEXT", default_value = "")]
    note: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    target: TargetArgs,
}

const STANDING: [Column; 3] =
    [Column("KEY", "key"), Column("VALUE", "value"), Column("VERSION", "version")];

const PAST: [Column; 6] = [
    Column("VERSION", "version"),
    Column("AT", "at"),
    Column("AUTHOR", "author"),
    Column("NOTE", "note"),
    Column("DELETED", "deleted"),
    Column("VALUE", "value"),
];

pub(super) async fn run(verb: Verb, context: Context) -> Outcome {
    match verb {
        Verb::Get { store, keys, output, target } => {
            let query: Vec<_> = keys.iter().map(|key| format!("key={}", segment(key))).collect();
            let path = format!("/v1.0/configuration/{}?{}", segment(&store), query.join("&"));
            let client = target.client_of_store(Some(&store), &context)?;
            let what = format!("reading the configuration in {store}");
            let rows = item_rows(client.ask(Method::GET, &path, "", &what).await?);
            if rows.is_empty() && !keys.is_empty() {
                let what = format!("{store} has no value for {}", keys.join(", "));
                return Err(Failure::new("OUTR-0022", Exit::NotFound, what));
            }
            output::rows(output.form(), &STANDING, &rows);
        }
        Verb::Set { store, pairs, how } => {
            let changes = pairs.iter().map(|pair| change(pair)).collect::<Result<_, _>>()?;
            commit(&store, changes, &how, &context).await?;
        }
        Verb::Delete { store, keys, forget, how } => {
            let how_far = if forget { "forget" } else { "delete" };
            let changes = keys.iter().map(|key| json!({ "key": key, how_far: true })).collect();
            commit(&store, changes, &how, &context).await?;
        }
        Verb::History { store, key, output, target } => {
            let past = history(&target, &store, &key, &context).await?;
            output::rows(output.form(), &PAST, &past);
        }
        Verb::Rollback { store, key, to, mut how } => {
            let version = match to {
                Some(version) => version,
                None => {
                    let past = history(&how.target, &store, &key, &context).await?;
                    before(&past, &mut how).ok_or_else(|| {
                        let what = format!("{key:?} never had another value than it has");
                        Failure::new("OUTR-0022", Exit::NotFound, what)
                    })?
                }
            };
            let changes = vec![json!({ "key": key, "restore": version })];
            commit(&store, changes, &how, &context).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// `KEY=VALUE` as a change.
fn change(pair: &str) -> Result<Value, Failure> {
    let Some((key, value)) = pair.split_once('=') else {
        let what = format!("{pair:?} does not say what to set");
        return Err(Failure::new("OUTR-0001", Exit::Usage, what).help("write KEY=VALUE"));
    };
    let value = data(value)?;
    Ok(json!({ "key": key, "value": String::from_utf8_lossy(&value) }))
}

/// The last version with another value than the present one, which must not change meanwhile.
fn before(past: &[Value], how: &mut ChangeArgs) -> Option<u64> {
    let (now, earlier) = past.split_first()?;
    let version = |row: &Value| row["version"].as_str()?.parse::<u64>().ok();
    let present = if now["value"].is_null() { Some(0) } else { version(now) };
    how.if_version = how.if_version.or(present);
    let other = |row: &&Value| !row["value"].is_null() && row["value"] != now["value"];
    earlier.iter().find(other).and_then(version)
}

async fn history(
    target: &TargetArgs,
    store: &str,
    key: &str,
    context: &Context,
) -> Result<Vec<Value>, Failure> {
    let client = target.client_of_store(Some(store), context)?;
    let path = format!("/v1.0-alpha1/configuration/{}/{}/history", segment(store), segment(key));
    let what = format!("reading the history of {key:?} in {store}");
    match client.ask(Method::GET, &path, "", &what).await? {
        Value::Array(past) if !past.is_empty() => Ok(past),
        _ => {
            let what = format!("{store} has never had a key {key:?}");
            Err(Failure::new("OUTR-0022", Exit::NotFound, what))
        }
    }
}

async fn commit(
    store: &str,
    mut changes: Vec<Value>,
    how: &ChangeArgs,
    context: &Context,
) -> Result<(), Failure> {
    if let Some(version) = how.if_version {
        changes.iter_mut().for_each(|change| change["ifVersion"] = version.into());
    }
    let author = context.environment.get("USER").unwrap_or_default();
    let body = json!({ "changes": changes, "author": author, "note": how.note });
    let path = format!("/v1.0-alpha1/configuration/{}", segment(store));
    let headers = [("content-type", "application/json")];
    let client = how.target.client_of_store(Some(store), context)?;
    let answer = client.send(Method::POST, &path, &headers, body.to_string()).await?;
    let rows = item_rows(answer.json(&format!("changing the configuration in {store}"))?);
    output::rows(how.output.form(), &STANDING, &rows);
    Ok(())
}

/// Items by key as rows.
fn item_rows(items: Value) -> Vec<Value> {
    let Value::Object(items) = items else { return Vec::new() };
    let row = |(key, mut item): (String, Value)| {
        item["key"] = key.into();
        item
    };
    items.into_iter().map(row).collect()
}

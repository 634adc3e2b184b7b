//! `outrigger state get|set|delete STORE KEY`: state, as the app beside the runtime sees it. `state copy` and
//! `state reencrypt` need no runtime.

mod bulk;
mod copy;
mod reencrypt;

use super::{
    Context, Outcome,
    output::{self, OutputArgs, OutputFormat},
    target::{TargetArgs, data, seconds},
};
use crate::{
    client::segment,
    failure::{Exit, Failure},
};
use http::{Method, StatusCode};
use outrigger_resources::json::Json;
use serde_json::json;
use std::{process::ExitCode, time::Duration};

/// Read, write, delete, copy or re-encrypt state.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct StateArgs {
    #[command(subcommand)]
    subcommand: StateCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum StateCommand {
    #[command(flatten)]
    Key(KeyCommand),
    Copy(Box<copy::CopyArgs>),
    Reencrypt(Box<reencrypt::ReencryptArgs>),
}

#[derive(Clone, Debug, clap::Subcommand)]
enum KeyCommand {
    /// Print the value of a key.
    Get {
        #[command(flatten)]
        at: KeyArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Set the value of a key.
    Set {
        #[command(flatten)]
        at: KeyArgs,
        /// The value: JSON or else text; @FILE, or - for stdin.
        value: String,
        /// Set it only while its etag is this.
        #[arg(long, value_name = "ETAG")]
        etag: Option<String>,
        /// Expire the key after this time.
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        ttl: Option<Duration>,
    },
    /// Delete a key.
    Delete {
        #[command(flatten)]
        at: KeyArgs,
        /// Delete it only while its etag is this.
        #[arg(long, value_name = "ETAG")]
        etag: Option<String>,
    },
}

#[derive(Clone, Debug, clap::Args)]
struct KeyArgs {
    /// The store.
    store: String,
    /// The key.
    key: String,
    #[command(flatten)]
    target: TargetArgs,
}

pub(super) async fn run(args: StateArgs, context: Context) -> Outcome {
    let subcommand = match args.subcommand {
        StateCommand::Copy(args) => return copy::run(*args, context).await,
        StateCommand::Reencrypt(args) => return reencrypt::run(*args, context).await,
        StateCommand::Key(subcommand) => subcommand,
    };
    let (KeyCommand::Get { at, .. } | KeyCommand::Set { at, .. } | KeyCommand::Delete { at, .. }) =
        &subcommand;
    let KeyArgs { store, key, target } = at;
    let client = target.client(&context)?;
    let path = format!("/v1.0/state/{}", segment(store));
    let key_path = format!("{path}/{}", segment(key));
    match &subcommand {
        KeyCommand::Get { output, .. } => {
            let response = client.send(Method::GET, &key_path, &[], "").await?;
            if response.status == StatusCode::NO_CONTENT {
                let what = format!("{store} has no key {key:?}");
                return Err(Failure::new("OUTR-0022", Exit::NotFound, what));
            }
            let etag = response.etag.clone();
            let stored = response.success(&format!("reading {key:?} of {store}"))?;
            if output.format() == OutputFormat::Table {
                output::raw(&stored);
            } else {
                let reply = Json::from(json!({ "key": key, "etag": etag }));
                let reply = reply.with("value", Json::or_text(&stored));
                output::detail(output.format(), "key", &reply);
            }
        }
        KeyCommand::Set { value, etag, ttl, .. } => {
            let given = data(value)?;
            let mut item = json!({ "key": key });
            if let Some(etag) = etag {
                item["etag"] = etag.as_str().into();
                item["options"] = json!({ "concurrency": "first-write" });
            }
            if let Some(ttl) = ttl {
                // Round up to whole seconds, and never to 0, which means no expiry.
                let seconds = ttl.as_secs_f64().ceil().max(1.0);
                item["metadata"] = json!({ "ttlInSeconds": seconds.to_string() });
            }
            let headers = [("content-type", "application/json")];
            let item = Json::from(item).with("value", Json::or_text(&given));
            let response = client.send(Method::POST, &path, &headers, format!("[{item}]")).await?;
            response.success(&format!("setting {key:?} of {store}"))?;
        }
        KeyCommand::Delete { etag, .. } => {
            let headers: Vec<_> = etag.iter().map(|etag| ("if-match", etag.as_str())).collect();
            let response = client.send(Method::DELETE, &key_path, &headers, "").await?;
            response.success(&format!("deleting {key:?} of {store}"))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

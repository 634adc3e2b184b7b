//! `outrigger state get|set|delete STORE KEY`: state, as the app beside the runtime sees it.

mod find;

pub use find::FindCommand;

use crate::api::{
    http::{DeleteState, GetState, SaveState},
    messages::StateItem,
};
use outrigger_command::{
    Context, Outcome,
    client::Client,
    failure::{Exit, Failure},
    output::{self, OutputArgs, OutputFormat},
    target::{TargetArgs, data, seconds},
};
use outrigger_resources::json::Json;
use outrigger_server::{
    http::{Operation, json::Metadata},
    names,
};
use serde_json::{json, value::to_raw_value};
use std::{process::ExitCode, time::Duration};

// The subcommands of `outrigger state` that use the HTTP API.
#[expect(missing_docs, reason = "clap would show a doc comment as the help of the command")]
#[derive(Clone, Debug, clap::Subcommand)]
pub enum KeyCommand {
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

// A key, and the runtime to ask.
#[expect(missing_docs, reason = "clap would show a doc comment as the help of the command")]
#[derive(Clone, Debug, clap::Args)]
pub struct KeyArgs {
    /// The store.
    store: String,
    /// The key.
    key: String,
    #[command(flatten)]
    target: TargetArgs,
}

impl KeyCommand {
    /// Runs the command.
    pub async fn run(self, context: Context) -> Outcome {
        let (Self::Get { at, .. } | Self::Set { at, .. } | Self::Delete { at, .. }) = &self;
        let client = at.target.client(&context)?;
        match self {
            Self::Get { at, output } => get(&client, at, output.format()).await?,
            Self::Set { at, value, etag, ttl } => set(&client, at, &value, etag, ttl).await?,
            Self::Delete { at: KeyArgs { store, key, .. }, etag } => {
                let mut call = DeleteState::call(&client, [&store, &key]);
                if let Some(etag) = &etag {
                    call = call.header("if-match", etag);
                }
                call.send(&format!("deleting {key:?} of {store}")).await?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn get(client: &Client, at: KeyArgs, format: OutputFormat) -> Result<(), Failure> {
    let KeyArgs { store, key, .. } = at;
    let what = format!("reading {key:?} of {store}");
    let Some((stored, etag)) = GetState::call(client, [&store, &key]).send(&what).await? else {
        let what = format!("{store} has no key {key:?}");
        return Err(Failure::new("OUTR-0022", Exit::NotFound, what));
    };
    if format == OutputFormat::Table {
        output::raw(&stored);
    } else {
        let reply = Json::from(json!({ "key": key, "etag": etag }));
        output::detail(format, "key", &reply.with("value", Json::or_text(&stored)));
    }
    Ok(())
}

async fn set(
    client: &Client,
    at: KeyArgs,
    value: &str,
    etag: Option<String>,
    ttl: Option<Duration>,
) -> Result<(), Failure> {
    let KeyArgs { store, key, .. } = at;
    let what = format!("setting {key:?} of {store}");
    let value = to_raw_value(&Json::or_text(&data(value)?))
        .map_err(|error| Failure::internal("a request cannot be written").why(error))?;
    let metadata = ttl.map(|ttl| {
        // Round up to whole seconds, and never to 0, which means no expiry.
        let seconds = ttl.as_secs_f64().ceil().max(1.0);
        Metadata([(names::TTL_IN_SECONDS.to_owned(), seconds.to_string())].into())
    });

    // The etag is checked without first-write concurrency, after which Redis would refuse the app's saves without an etag.
    let item =
        StateItem { key: Some(key), value: Some(&value), etag, metadata, ..StateItem::default() };
    let call = SaveState::call(client, [&store]).header("content-type", names::JSON);
    call.json(&vec![item]).send(&what).await
}

//! `outrigger dead-letter`: events that a consumer group failed to handle.

use super::{
    Context, Outcome,
    output::{self, Column},
    target::{ClientArgs, data, without_from_alias},
};
use crate::client::segment;
use http::Method;
use outrigger_kernel::World;
use outrigger_resources::json::Json;
use serde_json::json;
use std::process::ExitCode;

/// Inspect, redeliver and delete dead letters.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct DeadLetterArgs {
    #[command(subcommand)]
    subcommand: DeadLetterCommand,
}

/// The dead-letter topic to work on.
#[derive(Clone, Debug, clap::Args)]
struct TopicName {
    /// The broker.
    pubsub: String,
    /// The dead-letter topic.
    topic: String,
}

/// Filters on dead letters.
#[derive(Clone, Debug, clap::Args)]
struct Selection {
    /// Only dead letters with this text in the event.
    #[arg(long)]
    text: Option<String>,
    /// Only dead letters with this text in the first or last reason, or with this cause.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Only dead letters of this consumer group.
    #[arg(long)]
    group: Option<String>,
    /// Only dead letters since this time: a timestamp, or how long ago.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// Only dead letters before this time.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
}

impl Selection {
    fn fields(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let Self { text, reason, group, from, until } = self;
        [("text", text), ("reason", reason), ("group", group), ("from", from), ("until", until)]
            .into_iter()
            .filter_map(|(name, value)| Some((name, value.as_ref()?)))
    }
}

#[derive(Clone, Debug, clap::Subcommand)]
enum DeadLetterCommand {
    /// Print dead letters, the oldest first.
    #[command(mut_arg("app_id", without_from_alias))]
    List {
        #[command(flatten)]
        at: TopicName,
        #[command(flatten)]
        selection: Selection,
        /// Only dead letters after this id.
        #[arg(long, value_name = "ID")]
        after: Option<String>,
        /// Maximum number of dead letters.
        #[arg(long, short = 'n', value_name = "COUNT", default_value = "100")]
        limit: usize,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print a dead letter with its event.
    Show {
        #[command(flatten)]
        at: TopicName,
        /// The dead letter.
        id: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Redeliver dead letters, only to the consumer group that failed to handle them.
    #[command(mut_arg("app_id", without_from_alias))]
    Redrive {
        #[command(flatten)]
        at: TopicName,
        /// The dead letters.
        ids: Vec<String>,
        /// All dead letters that match the filters.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        selection: Selection,
        /// Events per second.
        #[arg(long, value_name = "COUNT")]
        rate: Option<f64>,
        /// Replacement payload, for a single dead letter: JSON, `@file` or `-`.
        #[arg(long, value_name = "JSON")]
        data: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Delete dead letters.
    #[command(mut_arg("app_id", without_from_alias))]
    Discard {
        #[command(flatten)]
        at: TopicName,
        /// The dead letters.
        ids: Vec<String>,
        /// All dead letters that match the filters.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        client_args: ClientArgs,
    },
}

const COLUMNS: [Column; 6] = [
    Column("ID", "id"),
    Column("TIME", "time"),
    Column("GROUP", "group"),
    Column("CAUSE", "cause"),
    Column("ATTEMPTS", "attempts"),
    Column("REASON", "reason"),
];

fn path(at: &TopicName) -> String {
    format!("/v1.0-alpha1/dead-letters/{}/{}", segment(&at.pubsub), segment(&at.topic))
}

pub(super) async fn run(args: DeadLetterArgs, context: Context) -> Outcome {
    match args.subcommand {
        DeadLetterCommand::List { at, selection, after, limit, client_args } => {
            list(&at, &selection, after, limit, &client_args, &context).await?;
        }
        DeadLetterCommand::Show { at, id, client_args } => {
            let (client, request) = (client_args.runtime.client(&context)?, path(&at));
            let request = format!("{request}?id={}", segment(&id));
            let response = client.send(Method::GET, &request, &[], "").await?;
            let reply = response.exact_json(&format!("dead letter {id}"))?;
            output::detail(client_args.output.format(), "id", &reply);
        }
        DeadLetterCommand::Redrive { at, ids, all, selection, rate, data: given, client_args } => {
            let mut request = selection_body(&ids, all, &selection);
            if let Some(given) = given {
                request = request.with("data", Json::or_text(&data(&given)?));
            }
            if let Some(rate) = rate {
                request = request.with("rate", json!(rate));
            }
            apply_to_selection(&at, "redrive", "redriven", request, rate, &client_args, &context)
                .await?;
        }
        DeadLetterCommand::Discard { at, ids, all, selection, client_args } => {
            let request = selection_body(&ids, all, &selection);
            apply_to_selection(&at, "discard", "discarded", request, None, &client_args, &context)
                .await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn selection_body(ids: &[String], all: bool, selection: &Selection) -> Json {
    let mut request = json!({ "ids": ids, "all": all });
    selection.fields().for_each(|(name, value)| request[name] = value.as_str().into());
    request.into()
}

/// Prints up to `limit` dead letters, page by page.
async fn list(
    at: &TopicName,
    selection: &Selection,
    mut after: Option<String>,
    limit: usize,
    client_args: &ClientArgs,
    context: &Context,
) -> Result<(), crate::failure::Failure> {
    let client = client_args.runtime.client(context)?;
    let mut found = Vec::new();
    while found.len() < limit {
        let mut request = format!("{}?limit={}", path(at), (limit - found.len()).min(1_000));
        for (name, value) in selection.fields().chain(after.as_ref().map(|after| ("after", after)))
        {
            request.push_str(&format!("&{name}={}", segment(value)));
        }
        let reply = client.request_json(Method::GET, &request, "", "dead letters").await?;
        found.extend_from_slice(output::items(&reply["deadLetters"]));
        after = reply["next"].as_str().map(ToOwned::to_owned);
        if after.is_none() {
            break;
        }
    }
    output::rows(client_args.output.format(), &COLUMNS, &found);
    if let Some(after) = after {
        output::note(&format!("there may be more: --after {after}"));
    }
    Ok(())
}

/// Redrives or discards all selected dead letters, page by page.
async fn apply_to_selection(
    at: &TopicName,
    action: &str,
    done: &str,
    mut request: Json,
    rate: Option<f64>,
    client_args: &ClientArgs,
    context: &Context,
) -> Result<(), crate::failure::Failure> {
    let client = client_args.runtime.client(context)?;
    let (world, mut moved, mut stayed) = (&context.world, 0, 0);
    let started = world.mono();
    loop {
        let path = format!("{}/{action}", path(at));
        let reply =
            client.request_json(Method::POST, &path, request.to_string(), "dead letters").await?;
        moved += reply[done].as_u64().unwrap_or_default();
        stayed += reply["withoutGroup"].as_u64().unwrap_or_default();
        if let Some(rate) = rate {
            // The rate counts from the first page, not from each page.
            let passed = world.mono().since(started).as_secs_f64();
            request =
                request.with("delayInSeconds", json!((moved as f64 / rate - passed).max(0.0)));
        }
        if reply["next"].is_null() {
            break;
        }
        request = request.with("after", reply["next"].clone());
    }
    let mut text = format!("{moved} {done}");
    if stayed > 0 {
        text.push_str(&format!(
            "; {stayed} stay: the consumer group that dead-lettered them no longer exists"
        ));
    }
    output::done(
        client_args.output.format(),
        &text,
        done,
        &json!({ done: moved, "withoutGroup": stayed }),
    );
    Ok(())
}

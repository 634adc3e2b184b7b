//! `outrigger dead-letter`: events that a group gave up.

use super::{
    Context, Outcome,
    output::{self, Column},
    target::{ClientArgs, data},
};
use crate::client::segment;
use http::Method;
use outrigger_kernel::World;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Look through events that were given up, and have them delivered again.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct DeadLetterArgs {
    #[command(subcommand)]
    verb: Verb,
}

/// Which topic.
#[derive(Clone, Debug, clap::Args)]
struct TopicName {
    /// The broker.
    pubsub: String,
    /// The dead-letter topic.
    topic: String,
}

/// Which of its dead letters.
#[derive(Clone, Debug, clap::Args)]
struct Selection {
    /// Only those with this text in the event.
    #[arg(long)]
    text: Option<String>,
    /// Only those with this text in the first or last reason, or with this cause.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Only those that this group gave up.
    #[arg(long)]
    group: Option<String>,
    /// Only those given up since then: a time, or how long ago.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// Only those given up before then.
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
enum Verb {
    /// Print dead letters, the oldest first.
    List {
        #[command(flatten)]
        at: TopicName,
        #[command(flatten)]
        choice: Selection,
        /// Only those after this id.
        #[arg(long, value_name = "ID")]
        after: Option<String>,
        /// At most so many.
        #[arg(long, short = 'n', value_name = "COUNT", default_value = "100")]
        limit: usize,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print one with its event.
    Show {
        #[command(flatten)]
        at: TopicName,
        /// The dead letter.
        id: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Give them back to the group that gave them up, and to no other.
    Redrive {
        #[command(flatten)]
        at: TopicName,
        /// The dead letters.
        ids: Vec<String>,
        /// Every one that fits.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        choice: Selection,
        /// So many events a second.
        #[arg(long, value_name = "COUNT")]
        rate: Option<f64>,
        /// Another payload, for a single one: JSON, `@file` or `-`.
        #[arg(long, value_name = "JSON")]
        data: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Delete them.
    Discard {
        #[command(flatten)]
        at: TopicName,
        /// The dead letters.
        ids: Vec<String>,
        /// Every one that fits.
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        choice: Selection,
        #[command(flatten)]
        client_args: ClientArgs,
    },
}

const LETTERS: [Column; 6] = [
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
    match args.verb {
        Verb::List { at, choice, after, limit, client_args } => {
            list(&at, &choice, after, limit, &client_args, &context).await?;
        }
        Verb::Show { at, id, client_args } => {
            let (client, asked) = (client_args.runtime.client(&context)?, path(&at));
            let asked = format!("{asked}?id={}", segment(&id));
            let reply = client.ask(Method::GET, &asked, "", &format!("dead letter {id}")).await?;
            output::detail(client_args.output.form(), "id", &reply);
        }
        Verb::Redrive { at, ids, all, choice, rate, data: given, client_args } => {
            let mut asked = asked(&ids, all, &choice);
            if let Some(given) = given {
                let given = data(&given)?;
                let text = || Value::from(String::from_utf8_lossy(&given));
                asked["data"] = serde_json::from_slice(&given).unwrap_or_else(|_| text());
            }
            if let Some(rate) = rate {
                asked["rate"] = rate.into();
            }
            settle(&at, "redrive", "redriven", asked, rate, &client_args, &context).await?;
        }
        Verb::Discard { at, ids, all, choice, client_args } => {
            let asked = asked(&ids, all, &choice);
            settle(&at, "discard", "discarded", asked, None, &client_args, &context).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn asked(ids: &[String], all: bool, choice: &Selection) -> Value {
    let mut asked = json!({ "ids": ids, "all": all });
    choice.fields().for_each(|(name, value)| asked[name] = value.as_str().into());
    asked
}

/// Prints up to `limit` dead letters, page by page.
async fn list(
    at: &TopicName,
    choice: &Selection,
    mut after: Option<String>,
    limit: usize,
    client_args: &ClientArgs,
    context: &Context,
) -> Result<(), crate::failure::Failure> {
    let client = client_args.runtime.client(context)?;
    let mut found = Vec::new();
    while found.len() < limit {
        let mut asked = format!("{}?limit={}", path(at), (limit - found.len()).min(1_000));
        for (name, value) in choice.fields().chain(after.as_ref().map(|after| ("after", after))) {
            asked.push_str(&format!("&{name}={}", segment(value)));
        }
        let reply = client.ask(Method::GET, &asked, "", "dead letters").await?;
        found.extend_from_slice(output::items(&reply["deadLetters"]));
        after = reply["next"].as_str().map(ToOwned::to_owned);
        if after.is_none() {
            break;
        }
    }
    output::rows(client_args.output.form(), &LETTERS, &found);
    if let Some(after) = after {
        output::note(&format!("there may be more: --after {after}"));
    }
    Ok(())
}

/// Moves all that are meant, page by page.
async fn settle(
    at: &TopicName,
    verb: &str,
    done: &str,
    mut asked: Value,
    rate: Option<f64>,
    client_args: &ClientArgs,
    context: &Context,
) -> Result<(), crate::failure::Failure> {
    let client = client_args.runtime.client(context)?;
    let (world, mut moved, mut stayed) = (&context.world, 0, 0);
    let begun = world.mono();
    loop {
        let path = format!("{}/{verb}", path(at));
        let reply = client.ask(Method::POST, &path, asked.to_string(), "dead letters").await?;
        moved += reply[done].as_u64().unwrap_or_default();
        stayed += reply["withoutGroup"].as_u64().unwrap_or_default();
        if let Some(rate) = rate {
            // From the first page on, not from the next one.
            let passed = world.mono().since(begun).as_secs_f64();
            asked["delayInSeconds"] = (moved as f64 / rate - passed).max(0.0).into();
        }
        if reply["next"].is_null() {
            break;
        }
        asked["after"] = reply["next"].clone();
    }
    let mut text = format!("{moved} {done}");
    if stayed > 0 {
        text.push_str(&format!(
            "; {stayed} stay: the group that gave them up is not there any more"
        ));
    }
    output::done(
        client_args.output.form(),
        &text,
        done,
        &json!({ done: moved, "withoutGroup": stayed }),
    );
    Ok(())
}

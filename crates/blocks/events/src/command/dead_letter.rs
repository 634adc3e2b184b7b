//! `outrigger dead-letter`: events that a consumer group failed to handle.

use crate::{
    Moved,
    api::{
        dead_letters::{
            DiscardDeadLetters, ListDeadLetters, RedriveDeadLetters, RedriveDeadLettersTo,
        },
        messages::dead_letters::{DeadLetterList, DeadLetterQuery, SelectionBody},
    },
};
use outrigger_command::{
    Context, Outcome,
    client::Client,
    failure::Failure,
    output::{self, Column},
    target::{ClientArgs, data, without_from_alias},
};
use outrigger_kernel::World;
use outrigger_resources::json::Json;
use outrigger_server::http::{
    Operation,
    answer::{self, Decode},
};
use serde_json::{json, value::to_raw_value};
use std::process::ExitCode;

/// What a failure names as its operation.
const WHAT: &str = "dead letters";

/// Inspect, redeliver and delete dead letters.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DeadLetterArgs {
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

impl TopicName {
    fn path(&self) -> [&str; 2] {
        [&self.pubsub, &self.topic]
    }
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
    fn into_query(self) -> DeadLetterQuery {
        DeadLetterQuery {
            text: self.text.into(),
            reason: self.reason.into(),
            group: self.group.into(),
            from: self.from.into(),
            until: self.until.into(),
            ..DeadLetterQuery::default()
        }
    }

    fn into_body(self, ids: Vec<String>, selects_all: bool) -> SelectionBody {
        let Self { text, reason, group, from, until } = self;
        SelectionBody {
            ids,
            all: selects_all,
            text,
            reason,
            group,
            from,
            until,
            ..SelectionBody::default()
        }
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
        /// Deliver them to this consumer group instead, as after a change of `consumerID`. It needs --group or ids.
        #[arg(long, value_name = "GROUP")]
        to_group: Option<String>,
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

pub(super) async fn run(args: DeadLetterArgs, context: Context) -> Outcome {
    match args.subcommand {
        DeadLetterCommand::List { at, selection, after, limit, client_args } => {
            list(&at, selection, after, limit, &client_args, &context).await?;
        }
        DeadLetterCommand::Show { at, id, client_args } => {
            let client = client_args.runtime.client(&context)?;
            let what = format!("dead letter {id}");
            let query = DeadLetterQuery { id: Some(id).into(), ..DeadLetterQuery::default() };
            let response =
                ListDeadLetters::call(&client, at.path()).query(&query).response().await?;
            output::detail(client_args.output.format(), "id", &response.exact_json(&what)?);
        }
        DeadLetterCommand::Redrive {
            at,
            ids,
            all,
            selection,
            rate,
            data: data_argument,
            to_group,
            client_args,
        } => {
            let data = data_argument.as_deref().map(data).transpose()?;
            let data = data.and_then(|text| to_raw_value(&Json::or_text(&text)).ok());
            let request = SelectionBody { rate, data, ..selection.into_body(ids, all) };
            let redrive = async |client: &Client, request: &SelectionBody| {
                let done = match &to_group {
                    Some(group) => {
                        RedriveDeadLettersTo::call(client, [&at.pubsub, &at.topic, group])
                            .json(request)
                            .send(WHAT)
                            .await?
                    }
                    None => {
                        RedriveDeadLetters::call(client, at.path()).json(request).send(WHAT).await?
                    }
                };
                Ok(Moved { moved: done.redriven, stayed: done.without_group, next: done.next })
            };
            return apply_to_selection(redrive, "redriven", request, &client_args, &context).await;
        }
        DeadLetterCommand::Discard { at, ids, all, selection, client_args } => {
            let request = selection.into_body(ids, all);
            let discard = async |client: &Client, request: &SelectionBody| {
                let done =
                    DiscardDeadLetters::call(client, at.path()).json(request).send(WHAT).await?;
                Ok(Moved { moved: done.discarded, stayed: done.without_group, next: done.next })
            };
            return apply_to_selection(discard, "discarded", request, &client_args, &context).await;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints up to `limit` dead letters, page by page.
async fn list(
    at: &TopicName,
    selection: Selection,
    mut after: Option<String>,
    limit: usize,
    client_args: &ClientArgs,
    context: &Context,
) -> Result<(), Failure> {
    let client = client_args.runtime.client(context)?;
    let mut query = selection.into_query();
    let mut letters = Vec::new();
    while letters.len() < limit {
        query.limit = Some((limit - letters.len()).min(1_000)).into();
        query.after = after.into();
        let response = ListDeadLetters::call(&client, at.path()).query(&query).response().await?;
        let page = answer::Json::<DeadLetterList>::decode(response, WHAT)?;
        letters.extend(page.dead_letters);
        after = page.next;
        if after.is_none() {
            break;
        }
    }

    output::rows(client_args.output.format(), &COLUMNS, &letters);
    if let Some(after) = after {
        output::note(&format!("there may be more: --after {after}"));
    }
    Ok(())
}

/// Redrives or discards all selected dead letters, page by page. It fails if any of them stay.
async fn apply_to_selection(
    action: impl AsyncFn(&Client, &SelectionBody) -> Result<Moved, Failure>,
    done: &str,
    mut request: SelectionBody,
    client_args: &ClientArgs,
    context: &Context,
) -> Outcome {
    let client = client_args.runtime.client(context)?;
    let world = &context.world;
    let mut moved = 0;
    let mut stayed = 0;
    let started = world.mono();
    loop {
        let page = action(&client, &request).await?;
        moved += page.moved;
        stayed += page.stayed;
        if let Some(rate) = request.rate {
            // The rate counts from the first page, not from each page.
            let passed = world.mono().since(started).as_secs_f64();
            request.delay_in_seconds = Some((moved as f64 / rate - passed).max(0.0));
        }
        if page.next.is_none() {
            break;
        }
        request.after = page.next;
    }

    let mut text = format!("{moved} {done}");
    if stayed > 0 {
        text.push_str(&format!(
            "; {stayed} stay: the consumer group does not exist, was replaced, or is not served by this runtime; send them to another with --group OLD --to-group NEW"
        ));
    }

    output::done(
        client_args.output.format(),
        &text,
        done,
        &json!({ done: moved, "withoutGroup": stayed }),
    );
    Ok(if stayed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

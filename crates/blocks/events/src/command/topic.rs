//! The subcommands of `outrigger topic` that list topics, show the state of consumer groups and move their cursors.

use crate::api::{
    messages::topics::{DeleteGroupQuery, PauseBody, ReplayBody},
    topics::{
        DeleteConsumerGroup, GetTopic, ListTopics, PauseGroup, ReplayTopic, ResumeGroup, SkipEvent,
    },
};
use outrigger_command::{
    Context, Outcome,
    failure::Failure,
    output::{self, Column, OutputArgs},
    target::{TargetArgs, without_from_alias},
};
use outrigger_resources::json::Json;
use outrigger_server::http::Operation;
use std::process::ExitCode;

// The subcommands of `outrigger topic` that use the HTTP API.
#[expect(missing_docs, reason = "clap would show a doc comment as the help of the command")]
#[derive(Clone, Debug, clap::Subcommand)]
pub enum AdminCommand {
    /// Print the topics of a broker.
    List {
        /// The broker.
        pubsub: String,
        #[command(flatten)]
        target: TargetArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Print the state of a topic and its groups.
    Show {
        /// The broker.
        pubsub: String,
        /// The topic.
        topic: String,
        #[command(flatten)]
        target: TargetArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Move a group to another position, while its consumers run.
    #[command(mut_arg("app_id", without_from_alias))]
    Replay {
        /// The broker.
        pubsub: String,
        /// The topic.
        topic: String,
        /// The group.
        group: String,
        #[command(flatten)]
        position: Position,
        #[command(flatten)]
        target: TargetArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Pause deliveries to a group until it is resumed.
    Pause(ConsumerGroupArgs),
    /// Resume a paused group.
    Resume(ConsumerGroupArgs),
    /// Have a group go on without an event at which it keeps failing.
    Skip {
        #[command(flatten)]
        of_group: ConsumerGroupArgs,
        /// The id of the event, as `outrigger doctor` shows it.
        event: String,
    },
    /// Delete a group that no app reads as any more, with its backlog unless it is the topic's last group.
    ///
    /// A topic without a group keeps its events for seven days. To free their space now, run `topic replay --end` first.
    ///
    /// Of the external brokers, this works only on MQTT, for the group of a removed trigger.
    #[command(mut_arg("force", |force| force.hide(false)))]
    DeleteGroup(ConsumerGroupArgs),
}

/// A group of a topic.
#[derive(Clone, Debug, clap::Args)]
pub struct ConsumerGroupArgs {
    /// The broker.
    pubsub: String,
    /// The topic.
    topic: String,
    /// The group.
    group: String,
    /// Also if it has redriven events, or the long backlog of a key.
    #[arg(long, hide = true)]
    force: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The position that a group continues from.
#[derive(Clone, Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct Position {
    /// At the earliest event that is stored.
    #[arg(long)]
    start: bool,
    /// After the last event: the backlog is skipped, except failed events that wait for a retry.
    #[arg(long)]
    end: bool,
    /// At the event with this number, counted from 0.
    #[arg(long, value_name = "NUMBER")]
    offset: Option<u64>,
    /// At the first event published since then: a time, or how long ago.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// At the event with this id.
    #[arg(long, value_name = "ID")]
    event: Option<String>,
}

const TOPICS: [Column; 6] = [
    Column("TOPIC", "topic"),
    Column("STORED", "stored"),
    Column("PUBLISHED", "published"),
    Column("GROUPS", "groups"),
    Column("LAG", "lag"),
    Column("FAILED", "failed"),
];

impl AdminCommand {
    /// Runs the command.
    pub async fn run(self, context: Context) -> Outcome {
        match self {
            Self::List { pubsub, target, output } => {
                let client = target.client(&context)?;
                let list = ListTopics::call(&client, [&pubsub]).send("topics").await?;
                output::rows(output.format(), &TOPICS, &list.topics);
            }
            Self::Show { pubsub, topic, target, output } => {
                let client = target.client(&context)?;
                let what = format!("topic {topic}");
                let details = GetTopic::call(&client, [&pubsub, &topic]).send(&what).await?;
                output::detail(output.format(), "topic", &Json::of(&details));
                if details.groups.iter().any(|group| group.consumers == 0) {
                    output::note(
                        "consumers and inFlight are known only to the runtime that dispatches to a group, and 0 elsewhere: that is one of the instances of its app, so try the others with --dapr-http-port; the lag is the same everywhere",
                    );
                }
            }
            Self::Replay { pubsub, topic, group, position, target, output } => {
                let Position { start, end, offset, from: time, event } = position;
                let place = if start { Some("start") } else { end.then_some("end") };
                let place = place.map(str::to_owned);
                let request = ReplayBody { group: group.clone(), place, offset, time, event };
                let client = target.client(&context)?;
                let what = format!("group {group}");
                let call = ReplayTopic::call(&client, [&pubsub, &topic]).json(&request);
                let reply = call.send(&what).await?;
                let offset = reply.offset;
                let events = reply.events;
                let text = format!(
                    "{group} resumes at offset {offset}, with {events} events to come, besides any that wait for a retry"
                );
                output::done(output.format(), &text, "group", &Json::of(&reply));
            }
            Self::Pause(args) => set_paused(args, true, &context).await?,
            Self::Resume(args) => set_paused(args, false, &context).await?,
            Self::Skip { of_group, event } => skip(of_group, &event, &context).await?,
            Self::DeleteGroup(args) => delete_group(args, &context).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn skip(args: ConsumerGroupArgs, event: &str, context: &Context) -> Result<(), Failure> {
    let ConsumerGroupArgs { pubsub, topic, group, target, output, .. } = args;
    let client = target.client(context)?;
    SkipEvent::call(&client, [&pubsub, &topic, &group, event])
        .send(&format!("event {event}"))
        .await?;
    let skipped = serde_json::json!({ "group": group, "event": event });
    output::done(output.format(), &format!("{group} goes on without {event}"), "group", &skipped);
    Ok(())
}

async fn delete_group(args: ConsumerGroupArgs, context: &Context) -> Result<(), Failure> {
    let ConsumerGroupArgs { pubsub, topic, group, force, target, output } = args;
    let client = target.client(context)?;
    let what = format!("group {group}");
    let query = DeleteGroupQuery { force: force.then_some(true).into() };
    DeleteConsumerGroup::call(&client, [&pubsub, &topic, &group]).query(&query).send(&what).await?;
    output::done(
        output.format(),
        &format!("{group} is deleted from {topic}"),
        "group",
        &serde_json::json!({ "group": group }),
    );
    Ok(())
}

async fn set_paused(
    args: ConsumerGroupArgs,
    paused: bool,
    context: &Context,
) -> Result<(), Failure> {
    let ConsumerGroupArgs { pubsub, topic, group, target, output, .. } = args;
    let client = target.client(context)?;
    let what = format!("group {group}");
    let path = [&*pubsub, &*topic];
    let request = PauseBody { group: group.clone() };
    let (reply, done) = if paused {
        (PauseGroup::call(&client, path).json(&request).send(&what).await?, "is paused")
    } else {
        (ResumeGroup::call(&client, path).json(&request).send(&what).await?, "goes on")
    };
    output::done(output.format(), &format!("{group} {done}"), "group", &Json::of(&reply));
    Ok(())
}

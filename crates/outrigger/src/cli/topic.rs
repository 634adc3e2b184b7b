//! `outrigger topic`: lists topics, shows the state of consumer groups and moves their cursors; `tail` prints stored and
//! new events.

use super::{
    Context, Outcome,
    output::{self, Column, OutputArgs, OutputFormat},
    target::{self, TargetArgs, find, without_from_alias},
};
use crate::{
    client::segment,
    failure::{Exit, Failure},
    node::peers::connect,
    running::{self, Running, RunningApp},
    topic_tail::{self, PROTOCOL, TailRequest},
};
use http::Method;
use outrigger_kernel::{Deadline, within};
use outrigger_resources::json::Json;
use serde_json::{Value, json};
use std::{io, process::ExitCode};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

/// Inspect topics and control their consumer groups.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct TopicArgs {
    #[command(subcommand)]
    subcommand: TopicCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum TopicCommand {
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
    /// Print events, one per line: stored ones and new ones. Consumes none.
    Tail {
        /// The broker.
        pubsub: String,
        /// The topic.
        topic: String,
        /// Exit after this many events.
        #[arg(short = 'n', long, value_name = "COUNT")]
        count: Option<u64>,
        #[command(flatten)]
        target: TargetArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
}

/// A group of a topic.
#[derive(Clone, Debug, clap::Args)]
struct ConsumerGroupArgs {
    /// The broker.
    pubsub: String,
    /// The topic.
    topic: String,
    /// The group.
    group: String,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The position that a group continues from.
#[derive(Clone, Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct Position {
    /// At the earliest event that is stored.
    #[arg(long)]
    start: bool,
    /// After the last event: the backlog is skipped.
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

fn path(pubsub: &str, topic: &str) -> String {
    format!("/v1.0-alpha1/topics/{}/{}", segment(pubsub), segment(topic))
}

pub(super) async fn run(args: TopicArgs, context: Context) -> Outcome {
    match args.subcommand {
        TopicCommand::List { pubsub, target, output } => {
            let request = format!("/v1.0-alpha1/topics/{}", segment(&pubsub));
            let reply =
                target.client(&context)?.request_json(Method::GET, &request, "", "topics").await?;
            output::rows(output.format(), &TOPICS, output::items(&reply["topics"]));
        }
        TopicCommand::Show { pubsub, topic, target, output } => {
            let (client, what) = (target.client(&context)?, format!("topic {topic}"));
            let reply = client.request_json(Method::GET, &path(&pubsub, &topic), "", &what).await?;
            output::detail(output.format(), "topic", &reply);
        }
        TopicCommand::Replay { pubsub, topic, group, position, target, output } => {
            let Position { start, end, offset, from, event } = position;
            let word = if start { Some("start") } else { end.then_some("end") };
            let request = json!({ "group": group, "place": word, "offset": offset, "time": from, "event": event });
            let (client, request) = (target.client(&context)?, request.to_string());
            let path = format!("{}/replay", path(&pubsub, &topic));
            let reply = client
                .request_json(Method::POST, &path, request, &format!("group {group}"))
                .await?;
            let (offset, events) = (&reply["offset"], &reply["events"]);
            let text = format!("{group} resumes at offset {offset}, with {events} events to come");
            output::done(output.format(), &text, "group", &reply);
        }
        TopicCommand::Pause(args) => pause(args, "pause", "is paused", &context).await?,
        TopicCommand::Resume(args) => pause(args, "resume", "goes on", &context).await?,
        TopicCommand::Tail { pubsub, topic, count, target, output } => {
            return tail((pubsub, topic), count, target, output, context).await;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn pause(
    args: ConsumerGroupArgs,
    action: &str,
    done: &str,
    context: &Context,
) -> Result<(), Failure> {
    let ConsumerGroupArgs { pubsub, topic, group, target, output } = args;
    let (client, request) = (target.client(context)?, json!({ "group": group }).to_string());
    let path = format!("{}/{action}", path(&pubsub, &topic));
    let reply =
        client.request_json(Method::POST, &path, request, &format!("group {group}")).await?;
    output::done(output.format(), &format!("{group} {done}"), "group", &reply);
    Ok(())
}

/// The running app that `args` select, as [`TargetArgs::client`] does, and its runtime.
fn selected(args: &TargetArgs, context: &Context) -> Result<(Running, RunningApp), Failure> {
    let TargetArgs { app_id, port } = args;
    let socket = port.sockets.as_ref().map(|folder| target::socket(folder, app_id.as_deref()));
    let socket = socket.transpose()?.map(|path| path.canonicalize().unwrap_or(path));
    let is_selected = |app: &&RunningApp| match (&socket, app_id) {
        (Some(_), _) => app.http_socket == socket,
        (None, Some(id)) => app.app_id == *id,
        (None, None) => port.http_port.is_none_or(|port| app.http_port == port),
    };
    for runtime in context.running() {
        if let Some(app) = runtime.apps.iter().find(is_selected) {
            return Ok((runtime.clone(), app.clone()));
        }
    }
    if let Some(id) = app_id {
        find(context, id)?;
    }
    Err(Failure::new("OUTR-0020", Exit::Unavailable, "no such runtime is running here")
        .help("start one with `outrigger run`; `outrigger list` shows what runs"))
}

async fn tail(
    (pubsub, topic): (String, String),
    count: Option<u64>,
    target: TargetArgs,
    output: OutputArgs,
    context: Context,
) -> Outcome {
    let (runtime, app) = selected(&target, &context)?;
    let lost = |reason: &dyn std::fmt::Display| {
        Failure::new(
            "OUTR-0020",
            Exit::Unavailable,
            format!("process {} does not answer", runtime.pid),
        )
        .why(reason)
    };
    let socket = topic_tail::socket(&running::folder(&context.environment), runtime.pid);
    let deadline = Deadline::after(&*context.world, target.port.timeout);
    let connected = within(&*context.world, deadline, connect(&socket, PROTOCOL)).await;
    let connected = connected.map_err(|_| lost(&"it took too long"))?;
    let stream = connected.map_err(|error| {
        let is_other = runtime.version != env!("CARGO_PKG_VERSION");
        if !is_other && error.kind() != io::ErrorKind::Unsupported {
            return lost(&error);
        }
        let what = format!("process {} runs another version of Outrigger", runtime.pid);
        Failure::new("OUTR-0020", Exit::Unavailable, what)
            .help("follow the topic with the program that it was started with, or start it again with this one")
    })?;
    let (read, mut write) = tokio::io::split(stream);
    let tail_request = TailRequest { app: Some(app.app_id), pubsub, topic };
    let mut tail_request = serde_json::to_string(&tail_request).map_err(|e| lost(&e))?;
    tail_request.push('\n');
    write.write_all(tail_request.as_bytes()).await.map_err(|e| lost(&e))?;
    let mut lines = BufReader::new(read).lines();
    let mut seen = 0;
    while count.is_none_or(|count| seen < count) {
        let Some(line) = lines.next_line().await.map_err(|e| lost(&e))? else {
            return Err(lost(&"the runtime has ended"));
        };
        let response: Json = serde_json::from_str(&line).map_err(|e| lost(&e))?;
        if let Json::Plain(Value::String(error)) = &response["error"] {
            return Err(Failure::new("OUTR-0021", Exit::NotFound, error));
        }
        show(output.format(), &response);
        seen += 1;
    }
    Ok(ExitCode::SUCCESS)
}

fn show(format: OutputFormat, response: &Json) {
    match format {
        OutputFormat::Yaml => output::document(format, response),
        // Only the event, one per line, so that it can be piped into `jq`.
        OutputFormat::Table => output::line(&response["message"].to_string()),
        OutputFormat::Name => output::line(&output::cell(&response["id"])),
        OutputFormat::Json | OutputFormat::Jsonl | OutputFormat::Env => {
            output::line(&response.to_string())
        }
    }
}

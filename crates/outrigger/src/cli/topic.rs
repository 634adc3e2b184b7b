//! `outrigger topic`: the subcommands of the block of events, and `tail`, which prints stored and new events that it gets
//! from the node.

use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, OutputArgs, OutputFormat},
    running::{self, Running, RunningApp},
    target::{self, TargetArgs, find},
};
use outrigger_events::command::topic::AdminCommand;
use outrigger_kernel::{Deadline, within};
use outrigger_membership::sockets::connect;
use outrigger_node::{
    command_socket,
    topic_tail::{PROTOCOL, TailRequest},
};
use outrigger_resources::json::Json;
use serde_json::Value;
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
    #[command(flatten)]
    Admin(AdminCommand),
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

pub(super) async fn run(args: TopicArgs, context: Context) -> Outcome {
    match args.subcommand {
        TopicCommand::Admin(command) => command.run(context).await,
        TopicCommand::Tail { pubsub, topic, count, target, output } => {
            tail(pubsub, topic, count, target, output, context).await
        }
    }
}

/// The running app that `args` select, as [`TargetArgs::client`] does, and its runtime.
fn selected(args: &TargetArgs, context: &Context) -> Result<(Running, RunningApp), Failure> {
    let TargetArgs { app_id, port } = args;
    let socket = port.sockets.as_ref().map(|folder| target::socket(folder, app_id.as_deref()));
    let socket = socket.transpose()?.map(|path| path.canonicalize().unwrap_or(path));
    let named = app_id.as_ref().and_then(|id| target::find(context, id).ok());
    let is_selected = |app: &&RunningApp| match (&socket, app_id) {
        (Some(_), _) => app.http_socket == socket,
        (None, Some(_)) => named.as_ref().is_some_and(|named| app.is_same_app(named)),
        (None, None) => port
            .http_port
            .map_or_else(|| target::is_meant(context, app, None), |port| app.http_port == port),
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
    pubsub: String,
    topic: String,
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

    let socket = command_socket::socket(&running::folder(&context.environment), runtime.pid);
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

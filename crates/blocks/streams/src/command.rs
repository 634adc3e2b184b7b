//! `outrigger stream`: reads and changes event streams, and follows their projections.

use crate::api::{
    http::{AppendToStream, DeleteStream, ListStreams, ReadStream},
    messages::{AppendRequest, DeleteQuery, ListQuery, ReadQuery, StreamEvent},
    projections::RebuildProjection,
};
use outrigger_command::{
    Commands, Context, Outcome,
    client::Client,
    failure::{Exit, Failure},
    output::{self, Column},
    target::{ClientArgs, data},
};
use outrigger_events::api::topics::GetTopic;
use outrigger_kernel::World;
use outrigger_resources::json::Json;
use outrigger_server::{http::Operation, names};
use serde_json::json;
use std::{process::ExitCode, time::Duration};

/// The pause between two looks at a projection.
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Read and change event streams, and rebuild their projections.
    Stream(Box<StreamArgs>),
}

#[derive(Debug, clap::Args)]
pub(crate) struct StreamArgs {
    #[command(subcommand)]
    command: StreamCommand,
}

#[derive(Debug, clap::Subcommand)]
enum StreamCommand {
    /// Print the streams of a topic, by name.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        at: TopicArgs,
        /// Only those whose names begin with this.
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
        /// Only those whose names come after this.
        #[arg(long, value_name = "NAME")]
        after: Option<String>,
    },
    /// Print the events of a stream.
    Read {
        #[command(flatten)]
        at: TopicArgs,
        /// The stream.
        stream: String,
        /// The first version.
        #[arg(long = "first", value_name = "VERSION", default_value_t = 1)]
        from: u64,
        /// The last version.
        #[arg(long = "last", value_name = "VERSION")]
        to: Option<u64>,
        /// As it was at this time, or this long ago.
        #[arg(long, value_name = "TIME")]
        as_of: Option<String>,
    },
    /// Append one event.
    Append {
        #[command(flatten)]
        at: TopicArgs,
        /// The stream.
        stream: String,
        /// The type of the event.
        r#type: String,
        /// Its data: JSON or else text; @FILE, or - for stdin.
        data: Option<String>,
        /// Its id, with which a repeat appends nothing.
        #[arg(long)]
        id: Option<String>,
        /// Append only at this version; 0 for a new stream.
        #[arg(long, value_name = "VERSION")]
        expected_version: Option<u64>,
    },
    /// Erase a stream for good. Its name cannot be used again.
    Delete {
        #[command(flatten)]
        at: TopicArgs,
        /// The stream.
        stream: String,
        /// Delete it only at this version.
        #[arg(long, value_name = "VERSION")]
        expected_version: Option<u64>,
    },
    /// Print how far each projection has come.
    Progress {
        #[command(flatten)]
        at: TopicArgs,
        /// First wait until this consumer group has caught up.
        #[arg(long, value_name = "GROUP")]
        wait_for: Option<String>,
    },
    /// Deliver all events to a projection again, and wait until it has caught up.
    Rebuild {
        #[command(flatten)]
        at: TopicArgs,
        /// Its consumer group.
        group: String,
        /// Return at once.
        #[arg(long)]
        no_wait: bool,
    },
}

#[derive(Debug, clap::Args)]
struct TopicArgs {
    /// The broker.
    pubsub: String,
    /// The topic.
    topic: String,
    #[command(flatten)]
    args: ClientArgs,
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        use StreamCommand::{Append, Delete, List, Progress, Read, Rebuild};
        let Self::Stream(args) = self;
        let (List { at, .. }
        | Read { at, .. }
        | Append { at, .. }
        | Delete { at, .. }
        | Progress { at, .. }
        | Rebuild { at, .. }) = &args.command;

        let client = &at.args.runtime.client(&context)?;
        let format = at.args.output.format();
        let pubsub = &*at.pubsub;
        let topic = &*at.topic;
        match &args.command {
            List { prefix, after, .. } => list(client, at, prefix.clone(), after.clone()).await?,
            Read { stream, from, to, as_of, .. } => {
                let query = ReadQuery {
                    from: Some(*from).into(),
                    to: (*to).into(),
                    as_of: as_of.clone().into(),
                    ..ReadQuery::default()
                };
                read(client, at, stream, query).await?;
            }
            Append { stream, r#type, data: data_argument, id, expected_version, .. } => {
                let event = StreamEvent {
                    id: id.clone(),
                    r#type: r#type.clone(),
                    data: None,
                    metadata: None,
                };
                append(client, at, (stream, *expected_version), event, data_argument.as_deref())
                    .await?;
            }
            Delete { stream, expected_version, .. } => {
                let call = DeleteStream::call(client, [pubsub, topic, stream])
                    .query(&DeleteQuery { expected_version: (*expected_version).into() });
                let last = call
                    .send(&format!("the stream {stream}"))
                    .await?
                    .ok_or_else(|| missing("stream", stream, topic))?;
                output::done(format, &format!("{stream} is deleted"), "version", &last);
            }
            Progress { wait_for, .. } => {
                progress(client, &context, at, wait_for.as_deref()).await?
            }
            Rebuild { group, no_wait, .. } => {
                RebuildProjection::call(client, [pubsub, topic, group])
                    .send(&format!("the projection {group}"))
                    .await?;
                progress(client, &context, at, (!no_wait).then_some(group)).await?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn missing(what: &str, name: &str, topic: &str) -> Failure {
    Failure::new("OUTR-0022", Exit::NotFound, format!("the topic {topic} has no {what} {name:?}"))
}

async fn list(
    client: &Client,
    at: &TopicArgs,
    prefix: Option<String>,
    after: Option<String>,
) -> Result<(), Failure> {
    let query = ListQuery { prefix: prefix.into(), after: after.into(), ..ListQuery::default() };
    let page =
        ListStreams::call(client, [&at.pubsub, &at.topic]).query(&query).send("streams").await?;
    let columns = [
        Column("STREAM", "stream"),
        Column("VERSION", "version"),
        Column("UPDATED", "updatedAt"),
        Column("DELETED", "deleted"),
    ];
    output::rows(at.args.output.format(), &columns, &page.streams);
    if let Some(name) = page.next {
        output::note(&format!("there are more: add --after {}", output::shell_value(&name)));
    }
    Ok(())
}

async fn append(
    client: &Client,
    at: &TopicArgs,
    (stream, expected_version): (&str, Option<u64>),
    event: StreamEvent<'_>,
    data_argument: Option<&str>,
) -> Result<(), Failure> {
    let payload =
        data_argument.map(data).transpose()?.map_or(Json::NULL, |text| Json::or_text(&text));
    let raw = serde_json::value::to_raw_value(&payload).ok();
    let request = AppendRequest {
        expected_version,
        events: vec![StreamEvent { data: raw.as_deref(), ..event }],
        state: None,
    };
    let call = AppendToStream::call(client, [&at.pubsub, &at.topic, stream])
        .header("content-type", names::JSON);
    let appended = call.json(&request).send(&format!("the stream {stream}")).await?;
    output::done(
        at.args.output.format(),
        &format!("{stream} is at version {}", appended.version),
        "version",
        &appended,
    );
    Ok(())
}

async fn read(
    client: &Client,
    at: &TopicArgs,
    stream: &str,
    mut query: ReadQuery,
) -> Result<(), Failure> {
    let mut events = Vec::new();
    loop {
        let page = ReadStream::call(client, [&at.pubsub, &at.topic, stream])
            .query(&query)
            .send(&format!("the stream {stream}"))
            .await?;
        if page.latest_version == 0 {
            return Err(missing("stream", stream, &at.topic));
        }
        events.extend(page.events);
        let Some(next) = page.next else { break };
        query.from = Some(next).into();
    }

    let columns = [
        Column("VERSION", "streamversion"),
        Column("TIME", "time"),
        Column("TYPE", "type"),
        Column("DATA", "data"),
    ];
    output::rows(at.args.output.format(), &columns, &events);
    Ok(())
}

/// Prints the projections, once `awaited` has handled as many events as there were at first and fails at none.
async fn progress(
    client: &Client,
    context: &Context,
    at: &TopicArgs,
    awaited: Option<&str>,
) -> Result<(), Failure> {
    let mut wanted = None;
    let mut line = String::new();
    let mut reported_line = String::new();
    let mut reported_at = None;
    let details = loop {
        let what = format!("the topic {}", at.topic);
        let details = match GetTopic::call(client, [&at.pubsub, &at.topic]).send(&what).await {
            Err(failure) if failure.exit() == Exit::Timeout && !line.is_empty() => {
                return Err(Failure::new(
                    failure.code(),
                    Exit::Timeout,
                    "the projection has not caught up in time",
                )
                .why(line)
                .help("it goes on by itself; allow more time with --timeout"));
            }
            details => details?,
        };
        let Some(name) = awaited else { break details };
        let Some(group) = details.groups.iter().find(|group| group.group == name) else {
            if line.is_empty() {
                line = format!("the topic {} has no consumer group {name:?} yet", at.topic);
                output::note(&line);
            }
            context.world.sleep(PAUSE).await;
            continue;
        };

        let published = details.counts.published;
        let handled = details.counts.published.saturating_sub(group.lag);
        // A running dispatcher learns of a rebuild a moment later, so the first look does not count.
        if wanted.is_some_and(|wanted| handled >= wanted) && group.failed == 0 {
            break details;
        }
        wanted.get_or_insert(published);

        let failing =
            if group.failed > 0 { format!("; failing: {}", group.failed) } else { String::new() };
        let paused = if group.paused { "; it is paused" } else { "" };
        line = format!("{name} has handled {handled} of {published} events{failing}{paused}");
        let now = context.world.mono();
        let is_news = line != reported_line && (handled < published || group.failed > 0);
        if is_news && reported_at.is_none_or(|at| now.since(at) >= 4 * PAUSE) {
            output::note(&line);
            reported_line.clone_from(&line);
            reported_at = Some(now);
        }
        context.world.sleep(PAUSE).await;
    };

    let published = details.counts.published;
    let rows = details.groups.iter().map(|group| {
        json!({
            "group": group.group,
            "handled": published.saturating_sub(group.lag),
            "lag": group.lag,
            "failed": group.failed,
            "paused": group.paused,
        })
    });

    let columns = [
        Column("GROUP", "group"),
        Column("HANDLED", "handled"),
        Column("LAG", "lag"),
        Column("FAILING", "failed"),
        Column("PAUSED", "paused"),
    ];
    output::rows(at.args.output.format(), &columns, &rows.collect::<Vec<_>>());
    Ok(())
}

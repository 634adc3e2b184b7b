//! `outrigger flow`: who reacts to which event.

use crate::{
    api::http::GetFlow,
    messages::{EventFlow, EventName, FlowApp, RangeQuery},
};
use outrigger_command::{
    Context, Outcome,
    output::{self, OutputFormat},
    target::TargetArgs,
};
use outrigger_server::http::Operation;
use std::{collections::BTreeMap, process::ExitCode};

/// Print who publishes which event, in reaction to what, and who handles it.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct FlowArgs {
    /// Use the traffic since this time, or of this long.
    #[arg(long, value_name = "TIME", default_value = "6h")]
    since: String,
    /// The output format.
    #[arg(long, short, value_name = "FORMAT", default_value = "text")]
    output: Format,
    #[command(flatten)]
    runtime: TargetArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Format {
    #[value(alias = "table")]
    Text,
    Mermaid,
    Json,
    Yaml,
}

pub(super) async fn run(args: FlowArgs, context: Context) -> Outcome {
    let client = args.runtime.client(&context)?;
    let query = RangeQuery { since: Some(args.since.clone()).into(), ..RangeQuery::default() };
    let flow = GetFlow::call(&client, []).query(&query).send("flow").await?;
    match args.output {
        Format::Text if flow.events.is_empty() => {
            output::note(&format!("no event was published or handled (--since {})", args.since))
        }
        Format::Text => flow.events.iter().flat_map(text).for_each(|line| output::text(&line)),
        Format::Mermaid => mermaid(&flow.events).iter().for_each(|line| output::line(line)),
        Format::Json => output::document(OutputFormat::Json, &flow.events),
        Format::Yaml => output::document(OutputFormat::Yaml, &flow.events),
    }
    super::note_missing(&flow.missing);
    Ok(ExitCode::SUCCESS)
}

fn name(event: &EventName) -> String {
    format!("{} {}", event.topic, event.r#type).trim_end().to_owned()
}

fn text(flow: &EventFlow) -> Vec<String> {
    let line = |verb: &str, FlowApp { app, total, failed, after }: &FlowApp| {
        let failed = if *failed > 0 { format!(", {failed} failed") } else { String::new() };
        let after: Vec<_> = after.iter().map(name).collect();
        let after =
            if after.is_empty() { String::new() } else { format!(" after {}", after.join(", ")) };
        format!("  {verb} by {app} ({total}{failed}){after}")
    };

    let mut lines = vec![name(&flow.event)];
    lines.extend(flow.publishers.iter().map(|app| line("published", app)));
    lines.extend(flow.consumers.iter().map(|app| line("handled", app)));
    if flow.consumers.is_empty() {
        lines.push("  not seen to be handled".to_owned());
    }
    lines
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Node {
    App,
    Event,
}

/// A Mermaid flowchart: apps are boxes, events are rounded, and a dotted arrow leads from an event to one that it causes.
pub(crate) fn mermaid(events: &[EventFlow]) -> Vec<String> {
    let mut lines = vec!["flowchart LR".to_owned()];
    let mut ids = BTreeMap::new();
    let mut node = |kind: Node, label: String| {
        let next = ids.len();
        let is_plain = |c: char| c.is_alphanumeric() || " -_./".contains(c);
        let text: String = label
            .chars()
            .map(|c| if is_plain(c) { c.to_string() } else { format!("#{};", u32::from(c)) })
            .collect();
        let id = *ids.entry((kind, label)).or_insert(next);
        if kind == Node::Event {
            format!("n{id}([\"{text}\"])")
        } else {
            format!("n{id}[\"{text}\"]")
        }
    };

    for flow in events {
        let event = node(Node::Event, name(&flow.event));
        for publisher in &flow.publishers {
            lines.push(format!("  {} --> {event}", node(Node::App, publisher.app.clone())));
            lines.extend(
                publisher
                    .after
                    .iter()
                    .map(|cause| format!("  {} -.-> {event}", node(Node::Event, name(cause)))),
            );
        }

        lines.extend(
            flow.consumers
                .iter()
                .map(|consumer| format!("  {event} --> {}", node(Node::App, consumer.app.clone()))),
        );
    }
    lines
}

//! `outrigger trace`: recent traces, and the story of one.

use crate::{
    api::http::{GetTrace, ListTraces},
    messages::{Span, SpanOutcome, SpanQuery, Trace},
};
use outrigger_command::{
    Context, Outcome,
    output::{self, Column, OutputFormat},
    target::{ClientArgs, seconds},
};
use outrigger_server::{http::Operation, observation::EdgeKind};
use serde_json::json;
use std::{process::ExitCode, time::Duration};

/// Print one trace, or list the recent ones of all apps.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TraceArgs {
    /// The trace's id, or a whole `traceparent`.
    id: Option<String>,
    /// List only traces in which something failed.
    #[arg(long, conflicts_with = "id")]
    failed: bool,
    /// List only traces with a span that took at least this long.
    #[arg(long, value_name = "TIME", value_parser = seconds, conflicts_with = "id")]
    slower: Option<Duration>,
    /// List only traces of the workflow instance with this id, or of the event with this `id` in its envelope.
    #[arg(long, value_name = "ID", conflicts_with = "id")]
    of: Option<String>,
    #[command(flatten)]
    client_args: ClientArgs,
}

pub(super) async fn run(args: TraceArgs, context: Context) -> Outcome {
    let client = args.client_args.runtime.client(&context)?;
    let format = args.client_args.output.format();
    let mut not_a_trace = None;
    if let Some(id) = &args.id {
        match GetTrace::call(&client, [id]).send("trace").await {
            Ok(shown) => {
                match format {
                    OutputFormat::Table => {
                        story(&shown.trace).iter().for_each(|line| output::text(line))
                    }
                    _ => output::rows(format, &[Column("APP", "app")], &shown.trace.spans),
                }
                super::note_missing(&shown.missing);
                return Ok(ExitCode::SUCCESS);
            }
            // The ids that SDKs give to workflows look like those of traces.
            Err(failure) if format == OutputFormat::Table => not_a_trace = Some(failure),
            Err(failure) => return Err(failure),
        }
    }

    let query = SpanQuery {
        failed: args.failed.then_some(true).into(),
        least_ms: args.slower.map(|time| time.as_secs_f64() * 1_000.0).into(),
        subject: args.of.or(args.id).into(),
        ..SpanQuery::default()
    };
    let list = ListTraces::call(&client, []).query(&query).send("traces").await?;
    if let Some(failure) = not_a_trace
        && list.traces.is_empty()
    {
        return Err(failure);
    }

    let columns = [Column("TRACE", "id"), Column("TOOK", "took"), Column("WHAT", "what")];
    if format == OutputFormat::Table {
        let rows = list.traces.iter().map(|trace| {
            let what = trace
                .failure
                .as_ref()
                .map_or_else(|| trace.title.clone(), |failure| format!("failed: {failure}"));
            let what = what.replace(['\r', '\n'], " ");
            json!({ "id": trace.id, "took": time(trace.duration_us), "what": what })
        });
        output::rows(format, &columns, &rows.collect::<Vec<_>>());
    } else {
        output::rows(format, &columns, &list.traces);
    }
    super::note_missing(&list.missing);
    Ok(ExitCode::SUCCESS)
}

fn time(micros: u64) -> String {
    match micros {
        0..10_000 => format!("{:.1} ms", micros as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", micros / 1_000),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}

/// The lines that tell a trace. Neighbours that did the same are one line.
pub(crate) fn story(trace: &Trace) -> Vec<String> {
    let start_us = trace.spans.iter().map(|span| span.start_us).min().unwrap_or_default();
    let mut lines = vec![format!("{:>8} {:>8}  WHAT", "START", "TOOK")];
    let is_same = |a: &Span, b: &Span| {
        (a.depth, a.outcome, &a.cause, a.title()) == (b.depth, b.outcome, &b.cause, b.title())
    };
    for same in trace.spans.chunk_by(is_same) {
        let span = &same[0];
        let indent = "  ".repeat(same[0].depth.min(15) as usize);
        let repeats = match (same.len(), span.kind, span.attempts) {
            (2.., ..) => format!(" ({} times)", same.len()),
            (_, EdgeKind::Call, 2..) => format!(" ({} attempts)", span.attempts),
            (_, _, 2..) => format!(" (attempt {})", span.attempts),
            _ => String::new(),
        };

        let guess = if span.is_parent_guessed { " (parent guessed)" } else { "" };
        let took = time(same.iter().map(|span| span.duration_us).sum());
        lines.push(format!(
            "{:>8} {took:>8}  {indent}{}{repeats}{guess}",
            time(span.start_us - start_us),
            span.title()
        ));

        let word = if span.outcome == SpanOutcome::Failed { "failed" } else { "degraded" };
        if span.outcome != SpanOutcome::Ok {
            let decision = if span.decision.is_empty() {
                String::new()
            } else {
                format!(" ({})", span.decision)
            };
            lines.push(format!("{:19}{indent}  {word}: {}{decision}", "", span.cause));
        }
    }

    if trace.is_cut {
        lines.push("The trace has more spans than are shown.".to_owned());
    }
    lines
}

//! The routes of counts, traces, the flow of events and the review.

use super::{
    codes, edges,
    own_spans::{answer, newest},
    selection::Range,
    slos, with_store,
};
use crate::{
    flow,
    insight::Insight,
    messages::{
        EdgeList, EdgeQuery, Flow, OwnSpans, RangeQuery, Review, Series, ShownTrace, Span,
        SpanOutcome, SpanQuery, Trace, TraceList, TraceSummary,
    },
    recorder::Recorder,
    review,
    tables::Edge,
    traces::nested,
};
use outrigger_kernel::{StorageName, Wall};
use outrigger_server::{
    Host,
    clock::rfc3339,
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json},
    registry::forward::gather,
    routes,
};
use std::collections::{BTreeMap, BTreeSet};

routes! {
    /// Returns the rate, failures and latency of each edge, for all apps that share the store.
    ListEdges: Read GET ALPHA1 "insight/edges" {
        console: Metrics,
        query: EdgeQuery,
        answer: Json<EdgeList>,
        handler: list_edges,
    }
    /// Returns the sums of the selected edges over time.
    GetSeries: Read GET ALPHA1 "insight/series" {
        console: Metrics,
        query: EdgeQuery,
        answer: Json<Series>,
        handler: get_series,
    }
    /// Lists the newest traces that any runtime of the store remembers.
    ListTraces: Read GET ALPHA1 "insight/traces" {
        console: Metrics,
        query: SpanQuery,
        answer: Json<TraceList>,
        handler: list_traces,
    }
    /// Returns a trace. The id may also be a whole `traceparent`.
    GetTrace: Read GET ALPHA1 "insight/traces/{id}" {
        console: Metrics,
        answer: Json<ShownTrace>,
        handler: get_trace,
    }
    /// Returns recent spans of this process alone.
    ListOwnSpans: Read GET ALPHA1 "insight/spans" {
        console: Metrics,
        query: SpanQuery,
        answer: Json<OwnSpans>,
        handler: list_own_spans,
    }
    /// Returns who publishes and who handles each event.
    GetFlow: Read GET ALPHA1 "insight/flow" {
        console: Metrics,
        query: RangeQuery,
        answer: Json<Flow>,
        handler: get_flow,
    }
    /// Finds known mistakes of architecture in the observed traffic.
    GetReview: Read GET ALPHA1 "insight/review" {
        console: Metrics,
        query: RangeQuery,
        answer: Json<Review>,
        handler: get_review,
    }
}

async fn list_edges(
    x: &Exchange<'_>,
    request: Request<'_, ListEdges>,
) -> Result<Json<EdgeList>, Fault> {
    let recorder = &Insight::of(x.host)?.recorder;
    let query = request.query();
    let range = Range::parse(x.host, &query.since, &query.until)?;
    let by_operation = query.by_operation.get() == Some("true");
    let slo = slos::named(x, query.slo.get()).await?;
    let selection = query.selection(slo.as_ref())?;
    with_store(x, edges::list(recorder, range, selection, by_operation)).await.map(Json)
}

async fn get_series(
    x: &Exchange<'_>,
    request: Request<'_, GetSeries>,
) -> Result<Json<Series>, Fault> {
    let space = &Insight::of(x.host)?.recorder.space;
    let query = request.query();
    let range = Range::parse(x.host, &query.since, &query.until)?;
    let slo = slos::named(x, query.slo.get()).await?;
    with_store(x, edges::series(space, range, query.selection(slo.as_ref())?)).await.map(Json)
}

async fn list_traces(
    x: &Exchange<'_>,
    request: Request<'_, ListTraces>,
) -> Result<Json<TraceList>, Fault> {
    let (traces, missing) =
        find_traces(x.host, &Insight::of(x.host)?.recorder, &request.query()).await?;
    Ok(Json(TraceList { traces: traces.into_iter().map(summary).collect(), missing }))
}

fn summary(Trace { id, spans, .. }: Trace) -> TraceSummary {
    let start_us = spans.iter().map(|span| span.start_us).min().unwrap_or_default();
    let end_us =
        spans.iter().map(|span| span.start_us + span.duration_us).max().unwrap_or_default();
    let failed = spans
        .iter()
        .filter(|span| span.outcome == SpanOutcome::Failed)
        .max_by_key(|span| span.depth);
    let apps = spans.iter().flat_map(|span| [Some(&*span.app), span.serving_app()]);
    TraceSummary {
        id,
        title: spans.first().map(|span| span.title()).unwrap_or_default(),
        start: rfc3339(Wall(start_us / 1_000)),
        duration_us: end_us - start_us,
        spans: spans.len(),
        apps: apps.flatten().collect::<BTreeSet<_>>().into_iter().map(ToOwned::to_owned).collect(),
        failure: failed.map(|span| format!("{}: {}", span.title(), span.cause)),
    }
}

async fn get_trace(
    x: &Exchange<'_>,
    request: Request<'_, GetTrace>,
) -> Result<Json<ShownTrace>, Fault> {
    let [text] = request.path()?;
    let is_id = |part: &&str| part.len() == 32 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = text.trim().split('-').find(is_id).map(str::to_ascii_lowercase);
    let id = id.ok_or_else(|| {
        malformed(&format!("{text:?} is not the id of a trace, which has 32 hexadecimal digits"))
    })?;
    let query = SpanQuery { traces: vec![id.clone()], ..SpanQuery::default() };
    let (mut traces, missing) = find_traces(x.host, &Insight::of(x.host)?.recorder, &query).await?;
    let unheard: String = missing.iter().map(|process| format!("; not heard: {process}")).collect();
    let trace = traces.pop().ok_or_else(|| {
        Fault::new(&codes::TRACE_NOT_FOUND, format!("no runtime remembers the trace {id}{unheard}"))
    })?;
    Ok(Json(ShownTrace { trace, missing }))
}

async fn list_own_spans(
    x: &Exchange<'_>,
    request: Request<'_, ListOwnSpans>,
) -> Result<Json<OwnSpans>, Fault> {
    answer(&Insight::of(x.host)?.recorder, &request.query()).map(Json)
}

/// The operations in a range, a sample of its traces, and the processes that were not heard.
async fn observed(
    x: &Exchange<'_>,
    query: RangeQuery,
) -> Result<(Vec<(StorageName, Edge)>, Vec<Trace>, Vec<String>), Fault> {
    let recorder = &Insight::of(x.host)?.recorder;
    let range = Range::parse(x.host, &query.since, &query.until)?;
    let operations = with_store(x, edges::operations(&recorder.space, range)).await?;
    let sample = SpanQuery { sample: Some(true).into(), ..SpanQuery::default() };
    let (mut traces, missing) = find_traces(x.host, recorder, &sample).await?;
    traces.retain(|trace| {
        trace
            .spans
            .iter()
            .any(|span| (range.from_ms..range.to_ms).contains(&(span.start_us / 1_000)))
    });
    Ok((operations, traces, missing))
}

async fn get_flow(x: &Exchange<'_>, request: Request<'_, GetFlow>) -> Result<Json<Flow>, Fault> {
    let (operations, traces, missing) = observed(x, request.query()).await?;
    Ok(Json(Flow { events: flow::of(&operations, &traces), missing }))
}

async fn get_review(
    x: &Exchange<'_>,
    request: Request<'_, GetReview>,
) -> Result<Json<Review>, Fault> {
    let (operations, traces, mut missing) = observed(x, request.query()).await?;
    missing.extend(review::without_traces(&operations, &traces));
    let total = operations.iter().map(|(_, edge)| edge.counts.total()).sum();
    Ok(Json(Review {
        findings: review::of(&operations, &traces),
        operations: total,
        traces: traces.len(),
        missing,
    }))
}

/// The traces that `query` selects, the newest first, and the processes that were not heard.
async fn find_traces(
    host: &Host,
    recorder: &Recorder,
    query: &SpanQuery,
) -> Result<(Vec<Trace>, Vec<String>), Fault> {
    let mut missing = BTreeSet::new();
    let mut ask = async |query: &SpanQuery| {
        let own_answer = answer(recorder, query)?;
        let (mut answers, gaps) = gather::<ListOwnSpans, OwnSpans>(host, query).await;
        answers.insert(0, own_answer);
        let thinned_until_us = answers.iter().map(|answer| answer.thinned_until_us).max();
        let spans: Vec<Span> = answers.into_iter().flat_map(|answer| answer.spans).collect();
        if spans.iter().any(|span| Some(span.start_us) < thinned_until_us) {
            missing.insert(
                "some operations, perhaps: a runtime has been too busy to keep all".to_owned(),
            );
        }

        for (node, why) in gaps {
            let apps = node.app_names().collect::<Vec<_>>().join(", ");
            missing.insert(format!("process {} ({apps}): {why}", node.instance.pid));
        }
        Ok::<_, Fault>(spans)
    };

    let mut ids = query.traces.clone();
    if ids.is_empty() {
        let mut spans = ask(query).await?;
        newest(&mut spans, query.sample.get() == Some("true"));
        ids = spans.into_iter().map(|span| span.trace_id).collect();
    }

    let mut by_trace = BTreeMap::<_, Vec<Span>>::new();
    if !ids.is_empty() {
        for span in ask(&SpanQuery { traces: ids.clone(), ..SpanQuery::default() }).await? {
            by_trace.entry(span.trace_id.clone()).or_default().push(span);
        }
    }
    let mut traces = Vec::new();
    for (id, spans) in ids.iter().filter_map(|id| by_trace.remove_entry(id)) {
        traces.push(nested(id, spans));
        tokio::task::coop::consume_budget().await;
    }
    Ok((traces, missing.into_iter().collect()))
}

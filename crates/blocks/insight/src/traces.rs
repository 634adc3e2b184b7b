//! Traces: gathers their spans from all processes, and nests them.
//!
//! Apps pass a trace's id on, but the parent id that comes with it may be that of a span of their own, or of one further up. So
//! a span is drawn below the request that was open in its app when it began.

use crate::{
    api::{
        http::ListOwnSpans,
        messages::{OwnSpans, Span, SpanOutcome, SpanQuery, Trace},
    },
    recorder::Recorder,
    review::CHATTY_FROM,
};
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    observation::EdgeKind,
    registry::forward::gather,
};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The most spans of a trace that one process returns, and that are nested.
const SPANS_MAX: usize = 2_000;
/// The most spans that one process returns.
const RETURNED_MAX: usize = 20_000;
/// The most traces in a list.
const LISTED_MAX: usize = 50;
/// How many traces of each edge a sample has, and how many in all.
const SAMPLE: (usize, usize) = (3, 1_000);
/// By how much the clocks of two hosts may differ.
const SKEW_US: u64 = 250_000;

/// What this process answers to `query`.
pub(crate) fn answer(recorder: &Recorder, query: &SpanQuery) -> Result<OwnSpans, Fault> {
    recorder.spans.note_thinning(recorder.now_us());
    let only = query.traces.first().filter(|_| query.traces.len() == 1);
    let id = only.and_then(|id| u128::from_str_radix(id, 16).ok());
    let thinned_until_us = id.map_or(0, |id| recorder.spans.thinned_until_us(id));
    Ok(OwnSpans { spans: own(recorder, query)?, thinned_until_us })
}

/// The spans of this process that `query` selects: all those of the traces that it names, or else one span of each of the newest
/// traces that match.
pub(crate) fn own(recorder: &Recorder, query: &SpanQuery) -> Result<Vec<Span>, Fault> {
    if !query.traces.is_empty() {
        let mut left: HashMap<&str, usize> =
            query.traces.iter().map(|id| (&**id, SPANS_MAX)).collect();
        let mut total = 0;
        return Ok(recorder.spans.select(|span| {
            let left =
                left.get_mut(&*span.trace_id).filter(|left| **left > 0 && total < RETURNED_MAX);
            left.map(|left| (*left, total) = (*left - 1, total + 1)).is_some()
        }));
    }
    let least_ms = query.least_ms.get().map(|text| text.trim().parse::<f64>());
    let least_us = 1_000.0
        * least_ms
            .unwrap_or(Ok(0.0))
            .map_err(|_| malformed("minMs must be a number of milliseconds"))?;
    let selection = query.selection()?;
    let is_failed = query.failed.get() == Some("true");
    let mut found = recorder.spans.select(|span| {
        selection.has(&span.app, span.kind, &span.target, &span.operation)
            && query
                .involving
                .get()
                .is_none_or(|app| app == span.app || span.serving_app() == Some(app))
            && query.subject.get().is_none_or(|subject| subject == span.subject)
            && span.duration_us as f64 >= least_us
            && (!is_failed || span.outcome == SpanOutcome::Failed)
    });
    newest(&mut found, query.sample.get() == Some("true"));
    Ok(found)
}

/// Keeps one span of each of the newest traces; for a sample, of the newest traces of each edge, and the [`repeated`] ones.
fn newest(spans: &mut Vec<Span>, is_sample: bool) {
    spans.sort_by_key(|span| std::cmp::Reverse(span.start_us + span.duration_us));
    let repeated = if is_sample { repeated(spans) } else { Vec::new() };
    let mut traces = BTreeSet::new();
    let mut of_edge = BTreeMap::<_, usize>::new();
    spans.retain(|span| {
        let taken = of_edge
            .entry((span.app.clone(), span.kind, span.target.clone(), span.operation.clone()))
            .or_default();
        let is_kept = (!is_sample || *taken < SAMPLE.0) && traces.insert(span.trace_id.clone());
        *taken += usize::from(is_kept);
        is_kept
    });
    spans.truncate(if is_sample { SAMPLE.1 } else { LISTED_MAX });
    spans.extend(repeated);
}

/// For each edge, enough spans of the first trace that may be chatty on it to show that. Later requests would hide a rare one.
fn repeated(spans: &[Span]) -> Vec<Span> {
    let mut of_trace = HashMap::<_, Vec<&Span>>::new();
    let mut found = BTreeMap::new();
    for span in spans.iter().filter(|span| span.kind == EdgeKind::Call) {
        let edge = (&span.app, &span.target, &span.operation);
        let same = of_trace.entry((edge, &span.trace_id)).or_default();
        same.push(span);
        if same.len() == CHATTY_FROM {
            found.entry(edge).or_insert_with(|| same.clone());
        }
    }
    found.into_values().take(SAMPLE.1).flatten().cloned().collect()
}

/// The traces that `query` selects, the newest first, and the processes that were not heard.
pub(crate) async fn find(
    host: &Host,
    recorder: &Recorder,
    query: &SpanQuery,
) -> Result<(Vec<Trace>, Vec<String>), Fault> {
    let mut missing = BTreeSet::new();
    let mut ask = async |query: &SpanQuery| {
        let own = answer(recorder, query)?;
        let (mut answers, gaps) = gather::<ListOwnSpans, OwnSpans>(host, query).await;
        answers.insert(0, own);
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
        let mut found = ask(query).await?;
        newest(&mut found, query.sample.get() == Some("true"));
        ids = found.into_iter().map(|span| span.trace_id).collect();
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

/// The trace of `spans`: each after its parent, with its depth.
pub(crate) fn nested(id: String, mut spans: Vec<Span>) -> Trace {
    spans.sort_by_key(|span| (span.start_us, std::cmp::Reverse(span.duration_us)));
    let is_cut = spans.len() >= SPANS_MAX;
    spans.truncate(SPANS_MAX);
    let mut parents = vec![None; spans.len()];
    let mut guessed = vec![false; spans.len()];
    for (index, span) in spans.iter().enumerate() {
        let is_below = |one, other| {
            std::iter::successors(Some(one), |at: &usize| parents[*at]).any(|at| at == other)
        };
        let mut fits: Vec<_> = spans
            .iter()
            .enumerate()
            .filter_map(|(at, other)| Some((distance(other, span)?, at)))
            .collect();
        fits.sort_unstable();
        let mut fits = fits.into_iter().filter(|(_, at)| !is_below(*at, index));
        let parent = fits.next().map(|(_, at)| at);
        // A request that waits for the parent is no rival.
        let mut rivals =
            fits.take_while(|((outlasts, apart_us, _), _)| !outlasts && *apart_us == 0);
        guessed[index] = parent.is_some_and(|parent| rivals.any(|(_, at)| !is_below(parent, at)));
        parents[index] = parent;
    }
    let mut children = vec![Vec::new(); spans.len() + 1];
    for (index, parent) in parents.iter().enumerate().rev() {
        children[parent.unwrap_or(spans.len())].push(index);
    }
    let mut stack: Vec<_> = children[spans.len()].iter().map(|root| (*root, 0)).collect();
    let mut ordered = Vec::with_capacity(spans.len());
    while let Some((index, depth)) = stack.pop() {
        ordered.push(Span { depth, is_parent_guessed: guessed[index], ..spans[index].clone() });
        stack.extend(children[index].iter().map(|child| (*child, depth + 1)));
    }
    Trace { id, spans: ordered, is_cut }
}

/// How badly `parent` fits as the parent of `span`; `None` if it cannot be that.
fn distance(parent: &Span, span: &Span) -> Option<(bool, u64, u64)> {
    let is_cause = match (span.kind, parent.kind) {
        (EdgeKind::Delivery, EdgeKind::Publish) => parent.target == span.target,
        // An app that subscribes to its own topic: this may be the publish of that very event.
        (EdgeKind::Publish, EdgeKind::Delivery)
            if parent.target == span.target && span.start_us <= parent.start_us =>
        {
            false
        }
        (EdgeKind::Activity, EdgeKind::Workflow) => parent.subject == span.subject,
        (EdgeKind::Delivery | EdgeKind::Activity | EdgeKind::Job | EdgeKind::Trigger, _) => false,
        (EdgeKind::Workflow, EdgeKind::Workflow) => {
            !parent.subject.is_empty() && parent.subject == span.parent_instance
        }
        // The parent of this child has no span until it ends.
        (EdgeKind::Workflow, _) if !span.parent_instance.is_empty() => false,
        // An activity may start a workflow, but none that it is part of.
        (EdgeKind::Workflow, EdgeKind::Activity) => {
            parent.app == span.app
                && parent.subject != span.subject
                && (parent.start_us..=parent.start_us + parent.duration_us).contains(&span.start_us)
        }
        // A workflow reaches other apps only through its activities.
        (_, EdgeKind::Workflow) => false,
        _ => parent.serving_app() == Some(&span.app),
    };
    let early = parent.start_us.saturating_sub(span.start_us);
    let late = span.start_us.saturating_sub(parent.start_us + parent.duration_us);
    // A request that its parent waits for is the shorter one, whatever the clocks of two hosts say.
    let outlasts = span.duration_us > parent.duration_us
        && !matches!(span.kind, EdgeKind::Workflow | EdgeKind::Delivery);
    let is_possible = if outlasts { early == 0 } else { early <= SKEW_US };
    (is_cause && is_possible).then_some((
        outlasts,
        early + late,
        span.start_us.abs_diff(parent.start_us),
    ))
}

/// The app whose code runs for an operation of `app` on `target`, if any does.
pub(crate) fn serving_app<'a>(app: &'a str, kind: EdgeKind, target: &'a str) -> Option<&'a str> {
    match kind {
        EdgeKind::Call => Some(target),
        EdgeKind::Delivery
        | EdgeKind::Trigger
        | EdgeKind::Job
        | EdgeKind::Workflow
        | EdgeKind::Activity => Some(app),
        EdgeKind::Publish | EdgeKind::State | EdgeKind::Binding => None,
    }
}

impl Span {
    fn serving_app(&self) -> Option<&str> {
        serving_app(&self.app, self.kind, &self.target)
    }

    /// What it did, in a few words.
    pub(crate) fn title(&self) -> String {
        title(&self.app, self.kind, &self.target, &self.operation)
    }
}

/// An edge in a few words.
pub(crate) fn title(app: &str, kind: EdgeKind, target: &str, operation: &str) -> String {
    let verb = match kind {
        EdgeKind::Call | EdgeKind::Binding => "calls",
        EdgeKind::Publish => "publishes to",
        EdgeKind::Delivery | EdgeKind::Trigger => "handles",
        EdgeKind::State => "uses",
        EdgeKind::Job => return format!("{app} runs the job {operation}"),
        EdgeKind::Workflow => "runs the workflow",
        EdgeKind::Activity => "runs the activity",
    };
    format!("{app} {verb} {target} {operation}").trim_end().to_owned()
}

impl Trace {
    /// Each span with its ancestors before it, the root first.
    pub(crate) fn for_each_path(&self, mut visit: impl FnMut(&[&Span])) {
        let mut path = Vec::new();
        for span in &self.spans {
            path.truncate(span.depth as usize);
            path.push(span);
            visit(&path);
        }
    }
}

//! The spans of this process that a query selects.

use crate::{
    messages::{OwnSpans, Span, SpanOutcome, SpanQuery},
    recorder::Recorder,
    review::CHATTY_FROM,
    traces::SPANS_MAX,
};
use outrigger_server::{
    errors::{Fault, malformed},
    observation::EdgeKind,
};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The most spans that one process returns.
const RETURNED_MAX: usize = 20_000;
/// The most traces in a list.
const LISTED_MAX: usize = 50;
/// How many traces of each edge a sample has, and how many in all.
const SAMPLED_PER_EDGE: usize = 3;
const SAMPLED_MAX: usize = 1_000;

/// What this process answers to `query`.
pub(crate) fn answer(recorder: &Recorder, query: &SpanQuery) -> Result<OwnSpans, Fault> {
    recorder.spans.note_thinning(recorder.now_us());
    let id = match &query.traces[..] {
        [only] => u128::from_str_radix(only, 16).ok(),
        _ => None,
    };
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
            let Some(left) = left.get_mut(&*span.trace_id) else { return false };
            if *left == 0 || total >= RETURNED_MAX {
                return false;
            }
            *left -= 1;
            total += 1;
            true
        }));
    }

    let least_ms = query.least_ms.get().map(|text| text.trim().parse::<f64>());
    let least_us = 1_000.0
        * least_ms
            .unwrap_or(Ok(0.0))
            .map_err(|_| malformed("minMs must be a number of milliseconds"))?;
    let selection = query.selection()?;
    let is_failed = query.failed.get() == Some("true");
    let mut selected = recorder.spans.select(|span| {
        selection.has(&span.app, span.kind, &span.target, &span.operation)
            && query
                .involving
                .get()
                .is_none_or(|app| app == span.app || span.serving_app() == Some(app))
            && query.subject.get().is_none_or(|subject| subject == span.subject)
            && span.duration_us as f64 >= least_us
            && (!is_failed || span.outcome == SpanOutcome::Failed)
    });
    newest(&mut selected, query.sample.get() == Some("true"));
    Ok(selected)
}

/// Keeps one span of each of the newest traces; for a sample, of the newest traces of each edge, and the [`repeated`] ones.
pub(crate) fn newest(spans: &mut Vec<Span>, is_sample: bool) {
    spans.sort_by_key(|span| std::cmp::Reverse(span.start_us + span.duration_us));
    let repeated = if is_sample { repeated(spans) } else { Vec::new() };
    let mut traces = BTreeSet::new();
    let mut of_edge = BTreeMap::<_, usize>::new();
    spans.retain(|span| {
        let taken = of_edge
            .entry((span.app.clone(), span.kind, span.target.clone(), span.operation.clone()))
            .or_default();
        let is_kept =
            (!is_sample || *taken < SAMPLED_PER_EDGE) && traces.insert(span.trace_id.clone());
        *taken += usize::from(is_kept);
        is_kept
    });
    spans.truncate(if is_sample { SAMPLED_MAX } else { LISTED_MAX });
    spans.extend(repeated);
}

/// For each edge, enough spans of the first trace that may be chatty on it to show that. Later requests would hide a rare one.
fn repeated(spans: &[Span]) -> Vec<Span> {
    let mut of_trace = HashMap::<_, Vec<&Span>>::new();
    let mut selected = BTreeMap::new();
    for span in spans.iter().filter(|span| span.kind == EdgeKind::Call) {
        let edge = (&span.app, &span.target, &span.operation);
        let same = of_trace.entry((edge, &span.trace_id)).or_default();
        same.push(span);
        if same.len() == CHATTY_FROM {
            selected.entry(edge).or_insert_with(|| same.clone());
        }
    }
    selected.into_values().take(SAMPLED_MAX).flatten().cloned().collect()
}

//! Traces: nests the spans of all processes.
//!
//! Apps pass a trace's id on, but the parent id that comes with it may be that of a span of their own, or of one further up. So
//! a span is drawn below the request that was open in its app when it began.

use crate::messages::{Span, Trace};
use outrigger_server::observation::EdgeKind;

/// The most spans of a trace that one process returns, and that are nested.
pub(crate) const SPANS_MAX: usize = 2_000;

/// By how much the clocks of two hosts may differ.
const SKEW_US: u64 = 250_000;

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
            fits.take_while(|(distance, _)| !distance.outlasts && distance.outside_us == 0);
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

/// How badly one span fits as the parent of another. The smallest is the best, and the fields count in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Distance {
    /// Whether the child takes longer than a parent that would have to wait for it.
    outlasts: bool,
    /// How long before or after the parent's time the child begins.
    outside_us: u64,
    between_starts_us: u64,
}

/// How badly `parent` fits as the parent of `span`; `None` if it cannot be that.
fn distance(parent: &Span, span: &Span) -> Option<Distance> {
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
    (is_cause && is_possible).then_some(Distance {
        outlasts,
        outside_us: early + late,
        between_starts_us: span.start_us.abs_diff(parent.start_us),
    })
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
    pub(crate) fn serving_app(&self) -> Option<&str> {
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

//! The review of an architecture: known mistakes, found in observed traffic. A pure function of counts and traces.

use crate::{
    messages::{Finding, Span, SpanOutcome, Trace},
    tables::Edge,
    traces::serving_app,
};
use outrigger_kernel::StorageName;
use outrigger_server::observation::EdgeKind;
use std::collections::{BTreeMap, BTreeSet};

/// The rules, each with its remedy.
pub(crate) const RULES: [(&str, &str); 7] = [
    (
        "deep-chain",
        "Every hop adds its latency and its failures. Publish an event for what need not be done before the response, or let a workflow call the services one by one.",
    ),
    (
        "chatty",
        "Give the callee an operation that takes many items at once, or cache its responses with a policy.",
    ),
    (
        "shared-store",
        "Let one app own the data, and let the others call it or follow its events. The default keyPrefix, appid, keeps the keys of apps apart, and keyPrefix namespace also those of namespaces.",
    ),
    (
        "stacked-retries",
        "Retry at one level only, or give these retry policies a `budget`, so that retries do not multiply.",
    ),
    (
        "unsafe-retry",
        "Send an Idempotency-Key header by which the callee detects repeats, or give the retry policy a `budget`: a retry with rules resends only what is safe.",
    ),
    (
        "no-timeout",
        "Give the target a timeout in a resource of kind Resiliency, or start the runtime with --call-timeout.",
    ),
    (
        "no-trace-context",
        "Pass the header traceparent of each incoming request on to the app's own requests. Until then its chains cannot be checked.",
    ),
];

/// The most calls that may wait for each other.
const CHAIN_MAX: usize = 2;
/// By how much the clocks of two hosts usually differ.
const SKEW_US: u64 = 10_000;
/// The number of calls of one operation for one request from which they are too many.
pub(crate) const CHATTY_FROM: usize = 10;

/// The findings, by rule and app, and what tells those of one app apart.
#[derive(Default)]
struct Findings(BTreeMap<(usize, String, String), Finding>);

impl Findings {
    fn add(&mut self, rule: &str, app: &str, subject: &str, evidence: String, trace_id: &str) {
        let Some((order, (rule, remedy))) =
            RULES.iter().enumerate().find(|(_, (name, _))| *name == rule)
        else {
            return;
        };
        self.0.entry((order, app.to_owned(), subject.to_owned())).or_insert_with(|| Finding {
            rule: (*rule).to_owned(),
            app: app.to_owned(),
            evidence,
            trace_id: Some(trace_id.to_owned()).filter(|id| !id.is_empty()),
            remedy: (*remedy).to_owned(),
        });
    }
}

/// Reviews `edges`, each of which comes with its app, and `traces`.
pub(crate) fn of(edges: &[(StorageName, Edge)], traces: &[Trace]) -> Vec<Finding> {
    let mut findings = Findings::default();
    for trace in traces {
        chains(trace, &mut findings);
        chatty(trace, &mut findings);
    }
    shared_stores(edges, &mut findings);
    calls(edges, &mut findings);
    findings.0.into_values().collect()
}

/// The apps whose calls were counted but are in none of `traces`, each with what that means.
pub(crate) fn without_traces(edges: &[(StorageName, Edge)], traces: &[Trace]) -> Vec<String> {
    let calls = edges.iter().filter(|(_, edge)| edge.kind() == EdgeKind::Call);
    let mut apps: BTreeSet<_> = calls.map(|(app, _)| app.as_str()).collect();
    for span in
        traces.iter().flat_map(|trace| &trace.spans).filter(|span| span.kind == EdgeKind::Call)
    {
        apps.remove(span.app.as_str());
    }
    let rules = "deep-chain, chatty and stacked-retries";
    let explained = |app| format!("{app}: no runtime has them now, so {rules} were not checked");
    apps.into_iter().map(explained).collect()
}

/// Checks each chain of calls that wait for each other.
fn chains(trace: &Trace, findings: &mut Findings) {
    let mut callers = BTreeMap::<_, BTreeSet<_>>::new();
    for span in &trace.spans {
        if let Some(app) = serving_app(&span.app, span.kind, &span.target) {
            callers.entry(app).or_default().insert(&span.app);
        }
    }

    let mut chains: Vec<Vec<Span>> = Vec::new();
    trace.for_each_path(|path| {
        let mut chain: Vec<Span> = path
            .iter()
            .rev()
            .take_while(|span| span.kind == EdgeKind::Call)
            .map(|span| (*span).clone())
            .collect();

        // Which of several requests a call belongs to matters only if these came from different apps.
        let is_ambiguous = |span: &Span| {
            span.is_parent_guessed && callers.get(&*span.app).is_some_and(|apps| apps.len() > 1)
        };
        chain.truncate(chain.iter().position(is_ambiguous).map_or(usize::MAX, |at| at + 1));
        let returned = chain.windows(2).position(|pair| !waits_for(&pair[1], &pair[0]));
        chain.truncate(returned.map_or(usize::MAX, |at| at + 1));

        // A client outside reaches an app through that app's own runtime.
        chain.pop_if(|first| first.app == first.target && first.depth == 0);
        chain.reverse();
        // Only the whole chain is reported, not its beginnings.
        chains.pop_if(|last| chain.starts_with(last));
        if chain.len() > 1 {
            chains.push(chain);
        }
    });
    for chain in chains {
        let apps: Vec<&str> =
            [&*chain[0].app].into_iter().chain(chain.iter().map(|call| &*call.target)).collect();
        let route = apps.join(" -> ");
        let first = apps[0];
        if apps.iter().collect::<BTreeSet<_>>().len() < apps.len() {
            findings.add(
                "deep-chain",
                first,
                &route,
                format!("calls wait for each other in a cycle: {route}"),
                &trace.id,
            );
        } else if chain.len() > CHAIN_MAX {
            findings.add(
                "deep-chain",
                first,
                &route,
                format!("{} calls wait for each other: {route}", chain.len()),
                &trace.id,
            );
        }

        let attempts: Vec<u32> = chain
            .iter()
            .map(|call| call.unchecked_attempts)
            .filter(|attempts| *attempts > 1)
            .collect();
        if attempts.len() > 1 {
            let factors = attempts.iter().map(u32::to_string).collect::<Vec<_>>().join(" x ");
            let product =
                attempts.iter().try_fold(1_u32, |product, factor| product.checked_mul(*factor));
            let load = product.map_or_else(
                || "without limit".to_owned(),
                |product| format!("to {factors} = {product} attempts"),
            );
            findings.add(
                "stacked-retries",
                first,
                &route,
                format!("the retries of {route} multiply {load}"),
                &trace.id,
            );
        }
    }
}

/// Whether `outer` was open for as long as `inner`, or failed before that could end. An app may respond first and call on afterwards.
fn waits_for(outer: &Span, inner: &Span) -> bool {
    let has_failed = outer.outcome != SpanOutcome::Ok;
    let needed_us = inner.start_us + if has_failed { 0 } else { inner.duration_us };
    needed_us <= outer.start_us + outer.duration_us + SKEW_US
}

fn chatty(trace: &Trace, findings: &mut Findings) {
    let mut counts = BTreeMap::<_, usize>::new();
    trace.for_each_path(|path| {
        if let Some((call, ancestors)) = path.split_last()
            && call.kind == EdgeKind::Call
            && !call.is_parent_guessed
        {
            let request = ancestors.last().map(|parent| (parent.start_us, parent.title()));
            *counts
                .entry((request, call.app.clone(), format!("{} {}", call.target, call.operation)))
                .or_default() += 1;
        }
    });
    for ((_, app, callee), count) in counts.into_iter().filter(|(_, count)| *count >= CHATTY_FROM) {
        findings.add(
            "chatty",
            &app,
            &callee,
            format!("for one request, {app} calls {callee} {count} times"),
            &trace.id,
        );
    }
}

fn shared_stores(edges: &[(StorageName, Edge)], findings: &mut Findings) {
    let mut users = BTreeMap::<_, BTreeMap<&str, bool>>::new();
    for (app, edge) in edges {
        if let Some(prefix) = &edge.shared_prefix {
            let writes = !matches!(&*edge.operation, "get" | "bulk_get");
            let store = edge.location.as_ref().unwrap_or(&edge.target);
            *users.entry((store, prefix)).or_default().entry(app.as_str()).or_default() |= writes;
        }
    }

    for ((store, prefix), apps) in users.into_iter().filter(|(_, apps)| apps.len() > 1) {
        let keys = if prefix.is_empty() {
            "without a key prefix".to_owned()
        } else {
            format!("with the key prefix {prefix}")
        };
        for (writer, _) in apps.iter().filter(|(_, writes)| **writes) {
            let others =
                apps.keys().filter(|app| *app != writer).copied().collect::<Vec<_>>().join(", ");
            let evidence =
                format!("{writer} writes to {store} {keys}, and so shares its keys with {others}");
            findings.add("shared-store", writer, store, evidence, "");
        }
    }
}

/// The rules about single calls.
fn calls(edges: &[(StorageName, Edge)], findings: &mut Findings) {
    let is_request = |edge: &Edge| matches!(edge.kind(), EdgeKind::Call | EdgeKind::Delivery);
    let mut served: BTreeSet<_> = edges
        .iter()
        .filter(|(_, edge)| is_request(edge))
        .filter_map(|(app, edge)| serving_app(app, edge.kind(), &edge.target))
        .collect();
    // The calls may all be those of activities, and not every SDK gives these their trace.
    for (app, _) in edges.iter().filter(|(_, edge)| edge.kind() == EdgeKind::Activity) {
        served.remove(app.as_str());
    }

    let mut untimed = BTreeMap::<_, u64>::new();
    let mut traced = BTreeMap::<_, (u64, u64)>::new();
    for (app, Edge { target, operation, counts, .. }) in
        edges.iter().filter(|(_, edge)| edge.kind() == EdgeKind::Call)
    {
        if let Some(last) = &counts.last_resent {
            let callee = format!("{target} {operation}");
            let evidence = format!(
                "{app} has resent {} of its calls of {callee} without an idempotency key",
                counts.resent
            );
            findings.add("unsafe-retry", app, &callee, evidence, &last.trace_id);
        }
        *untimed.entry((app, target)).or_default() += counts.untimed;
        let (total, untraced) = traced.entry(app).or_default();
        *total += counts.total();
        *untraced += counts.untraced;
    }

    for ((app, target), count) in untimed.into_iter().filter(|(_, count)| *count > 0) {
        findings.add(
            "no-timeout",
            app,
            target,
            format!("{app} has made {count} calls of {target} that could have waited for ever"),
            "",
        );
    }
    for (app, (total, _)) in traced
        .into_iter()
        .filter(|(app, (total, untraced))| total == untraced && served.contains(app.as_str()))
    {
        findings.add(
            "no-trace-context",
            app,
            "",
            format!("{app} serves requests, but none of its {total} calls continues a trace"),
            "",
        );
    }
}

//! The nesting of spans, the flow of events, and a faulty and a clean system for each rule of the review.

use super::edge;
use crate::{
    flow,
    messages::{Span, Trace},
    review,
    tables::{Edge, Example},
    traces::nested,
};
use outrigger_kernel::StorageName;
use outrigger_server::observation::EdgeKind::{
    self, Activity, Call, Delivery, Publish, State, Workflow,
};

fn span(app: &str, kind: EdgeKind, target: &str, start_us: u64, duration_us: u64) -> Span {
    Span {
        app: app.into(),
        kind,
        target: target.into(),
        start_us: 1_000_000 + start_us,
        duration_us,
        ..Span::default()
    }
}

fn outline(spans: Vec<Span>) -> Vec<String> {
    let spans = nested(String::new(), spans).spans;
    spans
        .iter()
        .map(|it| format!("{}{} {}", "-".repeat(it.depth as usize), it.app, it.target))
        .collect()
}

/// Each of `apps` calls the next, and waits for it.
fn chain(apps: &[&str], unchecked_attempts: &[u32]) -> Trace {
    let calls =
        apps.windows(2).zip(unchecked_attempts).zip(0..).map(|((pair, attempts), depth)| Span {
            unchecked_attempts: *attempts,
            ..span(pair[0], Call, pair[1], depth * 10, 1_000 - depth * 20)
        });
    nested("t".into(), calls.collect())
}

fn found(edges: &[(&str, Edge)], traces: &[Trace]) -> Vec<String> {
    let edges: Vec<_> =
        edges.iter().map(|(app, edge)| (StorageName::from_text(*app), edge.clone())).collect();
    review::of(&edges, traces).iter().map(|it| format!("{}:{}", it.rule, it.app)).collect()
}

#[test]
fn a_child_workflow_is_drawn_below_its_parent_only() {
    let of = |id: &str, parent: &str, span| Span {
        subject: id.into(),
        parent_instance: parent.into(),
        ..span
    };
    let mut spans = vec![
        of("1", "0", span("shop", Workflow, "pack", 10, 100)),
        of("1", "", span("shop", Activity, "step", 20, 80)),
        of("2", "0", span("shop", Workflow, "ship", 50, 200)),
    ];
    assert_eq!(outline(spans.clone()), ["shop pack", "-shop step", "shop ship"]);
    spans.push(of("0", "", span("shop", Workflow, "order", 0, 300)));
    assert_eq!(outline(spans), ["shop order", "-shop pack", "--shop step", "-shop ship"]);
}

#[test]
fn a_span_is_drawn_below_the_request_that_was_open_in_its_app() {
    let spans = vec![
        span("mail", Delivery, "bus/paid", 5_000, 900),
        span("till", Publish, "bus/paid", 2_100, 100),
        span("shop", Call, "till", 0, 1_000),
        span("till", State, "store", 100, 50),
        span("shop", Call, "till", 2_000, 1_000),
        span("mail", Workflow, "greet", 5_100, 9_000),
        span("mail", Activity, "send", 7_000, 500),
        span("mail", Call, "smtp", 7_100, 100),
    ];

    let expected = [
        "shop till",
        "-till store",
        "shop till",
        "-till bus/paid",
        "--mail bus/paid",
        "---mail greet",
        "----mail send",
        "-----mail smtp",
    ];
    assert_eq!(outline(spans), expected);

    let alone =
        [span("mail", Workflow, "greet", 0, 9_000), span("mail", Activity, "send", 400, 500)];
    assert_eq!(outline(alone.into()), ["mail greet", "-mail send"]);

    // The clock of `till` is behind.
    assert_eq!(
        outline(vec![
            span("shop", Call, "till", 90_000, 1_000),
            span("till", State, "store", 0, 50)
        ]),
        ["shop till", "-till store"]
    );
    assert_eq!(
        outline(vec![span("a", Call, "a", 0, 5), span("a", Call, "a", 0, 5)]).len(),
        2,
        "no span is lost in a cycle"
    );
}

#[test]
fn the_flow_has_publishers_consumers_and_causes() {
    let edges = [
        ("shop", Publish, "bus/placed"),
        ("till", Delivery, "bus/placed"),
        ("till", Publish, "bus/paid"),
    ];
    let edges =
        edges.map(|(app, kind, topic)| (StorageName::from_text(app), edge(kind, topic, "", 3, 0)));
    let trace = nested(
        String::new(),
        vec![
            span("till", Delivery, "bus/placed", 0, 100),
            span("till", Publish, "bus/paid", 10, 10),
        ],
    );
    let [paid, placed] = &flow::of(&edges, &[trace])[..] else { panic!("two events") };
    assert_eq!(
        (&paid.publishers[0].after[..], paid.consumers.len()),
        (std::slice::from_ref(&placed.event), 0)
    );
    assert_eq!((&*placed.publishers[0].app, &*placed.consumers[0].app), ("shop", "till"));
}

#[test]
fn deep_chains_and_cycles() {
    assert_eq!(found(&[], &[chain(&["a", "b", "c", "d", "e"], &[0; 4])]), ["deep-chain:a"]);
    assert_eq!(found(&[], &[chain(&["a", "b", "a"], &[0; 2])]), ["deep-chain:a"]);
    assert!(found(&[], &[chain(&["a", "b", "c"], &[0; 2])]).is_empty());
    assert!(found(&[], &[chain(&["a", "a", "b"], &[0; 2])]).is_empty());
}

#[test]
fn stacked_retries() {
    let faulty = review::of(&[], &[chain(&["a", "b", "c"], &[4, 3])]);
    assert_eq!(faulty[0].evidence, "the retries of a -> b -> c multiply to 4 x 3 = 12 attempts");
    assert!(
        review::of(&[], &[chain(&["a", "b", "c"], &[u32::MAX, 3])])[0]
            .evidence
            .ends_with("without limit")
    );
    assert!(found(&[], &[chain(&["a", "b", "c"], &[4, 0])]).is_empty());
}

#[test]
fn chatty_calls() {
    let system = |requests: u64, calls: u64| {
        let outer = (0..requests).map(|n| span("web", Delivery, "bus/t", n * 1_000, 900));
        let inner = (0..requests * calls)
            .map(|n| span("web", Call, "stock", n / calls * 1_000 + n % calls * 10, 5));
        nested(String::new(), outer.chain(inner).collect())
    };
    assert_eq!(found(&[], &[system(1, 10)]), ["chatty:web"]);
    assert!(found(&[], &[system(5, 9)]).is_empty());
}

#[test]
fn shared_stores() {
    let uses = |operation, prefix: Option<&str>| Edge {
        shared_prefix: prefix.map(Into::into),
        ..edge(State, "store", operation, 1, 0)
    };
    assert_eq!(
        found(&[("a", uses("set", Some(""))), ("b", uses("get", Some("")))], &[]),
        ["shared-store:a"]
    );

    let at = |name: &str, location: &str| Edge {
        target: name.into(),
        location: Some(location.into()),
        ..uses("set", Some(""))
    };
    assert_eq!(found(&[("a", at("x", "db")), ("b", at("y", "db"))], &[]).len(), 2);

    for (a, b) in [
        (at("x", "one"), at("x", "other")),
        (uses("get", Some("")), uses("get", Some(""))),
        (uses("set", None), uses("set", None)),
        (uses("set", Some("x")), uses("set", Some("y"))),
    ] {
        assert!(found(&[("a", a), ("b", b)], &[]).is_empty());
    }
}

#[test]
fn unsafe_retries_missing_timeouts_and_missing_trace_context() {
    let clean = edge(Call, "c", "POST /pay", 5, 0);
    let system = |change: fn(&mut Edge)| {
        let mut entry = edge(Call, "b", "GET /", 5, 0);
        let mut inner = clean.clone();
        entry.counts.untraced = 5;
        change(&mut inner);
        found(&[("a", entry), ("b", inner)], &[])
    };
    assert!(system(|it| it.counts.untraced = 4).is_empty());
    assert_eq!(system(|it| it.counts.untraced = 5), ["no-trace-context:b"]);
    assert_eq!(system(|it| it.counts.untimed = 1), ["no-timeout:b"]);
    assert_eq!(system(|it| it.counts.last_resent = Some(Example::default())), ["unsafe-retry:b"]);
}

#[test]
fn an_app_whose_traces_are_gone_is_named() {
    let edges = ["shop", "gone"]
        .map(|app| (StorageName::from_text(app), edge(Call, "till", "GET /", 1, 0)));
    let named = review::without_traces(&edges, &[chain(&["shop", "till"], &[0])]);
    assert!(matches!(&named[..], [one] if one.starts_with("gone: ")), "{named:?}");
}

#[test]
fn a_parent_that_is_guessed_is_marked_and_makes_no_chain() {
    let calls = [("a", "c", 0, 900), ("a", "d", 10, 900), ("d", "c", 20, 800), ("c", "e", 30, 100)];
    let trace =
        nested("t".into(), calls.map(|(app, to, at, took)| span(app, Call, to, at, took)).into());
    let guessed = trace.spans.iter().filter(|it| it.is_parent_guessed).map(|it| &*it.target);
    assert_eq!(guessed.collect::<String>(), "e");
    assert_eq!(found(&[], &[trace]), [""; 0]);
}

#[test]
fn an_event_has_no_known_cause_if_two_were_handled_at_once() {
    let spans = [
        (Delivery, "bus/paid", 0, 900),
        (Delivery, "bus/sent", 10, 900),
        (Publish, "bus/bill", 500, 10),
    ];
    let trace =
        nested("t".into(), spans.map(|(kind, to, at, took)| span("a", kind, to, at, took)).into());
    let flows =
        flow::of(&[(StorageName::from_text("a"), edge(Publish, "bus/bill", "", 1, 0))], &[trace]);
    assert_eq!(flows[0].publishers[0].after, []);
}

#[test]
fn a_callback_after_the_response_is_no_cycle() {
    for (start_us, expected) in [(2_000, &["deep-chain:a"][..]), (1_000_000, &[])] {
        let spans = vec![span("a", Call, "b", 0, 18_000), span("b", Call, "a", start_us, 5_000)];
        assert_eq!(found(&[], &[nested("t".into(), spans)]), expected);
    }
}

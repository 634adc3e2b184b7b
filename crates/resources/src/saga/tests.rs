//! Documents of sagas: templates, each kind of mistake, and the JSON Schema.

use super::{Definition, StepKind, Target};
use crate::{Body, Issue, Severity, check_together, fields::ASKED, json::Json, parse};
use serde_json::Value;
use std::{collections::BTreeSet, path::Path};

fn document(name: &str, spec: &str) -> String {
    format!("apiVersion: outrigger.dev/v1\nkind: Saga\nmetadata: {{name: {name}}}\nspec:\n{spec}\n")
}

fn read(text: &str) -> (Vec<Definition>, Vec<Issue>) {
    let (mut resources, mut issues) = parse(Path::new("saga.yaml"), text.as_bytes());
    issues.extend(check_together(&mut resources));
    let sagas = resources.into_iter().filter_map(|it| match it.body {
        Body::Workflow(it) => it.saga,
        _ => None,
    });
    (sagas.collect(), issues)
}

#[test]
fn templates_keep_digits_and_text_stays_text() {
    let spec = r#"
  steps:
    - {name: check-stock, call: {app: a, path: /a}}
    - name: b
      call:
        app: a
        path: /orders/${input.id}?note=${input.id}
      input:
        exact: ${input.amount}
        sum: ${steps.check-stock.left + 1}
        text: ${input.id} costs $${x} ${ {'a':'}'}.a }
        country: NO
        long: ${[input.card][0]}
        list: [1, true, "input.id"]"#;
    let (sagas, issues) = read(&document("s", spec));
    assert_eq!(issues, []);

    let stored: Definition =
        serde_json::from_str(&serde_json::to_string(&sagas[0]).unwrap()).unwrap();
    let StepKind::Act(action) = &stored.steps[1].kind else { panic!() };

    let scope = |id: &str| {
        let steps = r#""steps": {"check-stock": {"left": 1234567890123456788}}"#;
        Json::or_text(
            format!(r#"{{"input": {{"id": "{id}", "card": 89014103211118510721, "amount": 0.10000000000000000001}}, {steps}}}"#)
                .as_bytes(),
        )
    };
    assert_eq!(
        action.input.as_ref().unwrap().value(&scope("7")).unwrap().to_string(),
        r#"{"country":"NO","exact":0.10000000000000000001,"list":[1,true,"input.id"],"long":"89014103211118510721","sum":1234567890123456789,"text":"7 costs ${x} }"}"#
    );

    let Target::Call { path, .. } = &action.target else { panic!() };
    assert_eq!(path.path(&scope("a/b?c&d")).unwrap(), "/orders/a%2Fb%3Fc&d?note=a%2Fb%3Fc%26d");
    assert!(path.path(&scope("..")).is_err());
    assert!(
        path.path(&Json::or_text(b"{\"input\": {}}"))
            .unwrap_err()
            .to_string()
            .contains("no member id")
    );
}

#[test]
fn each_mistake_has_its_line_and_code() {
    const CALL: &str = "call: {app: a, path: /a}";
    for (steps, code, words) in [
        ("{name: b, CALL, when: 'input.a >'}", "OUTR-0153", "not a CEL expression"),
        (
            "{name: b, CALL, when: 'inpt.a'}",
            "OUTR-0153",
            "the variables here are input, steps, saga",
        ),
        ("{name: b, CALL, input: '${steps.frist.a}'}", "OUTR-0153", "did you mean first?"),
        ("{name: b, CALL, input: '${steps.b}'}", "OUTR-0153", "no step b has ended"),
        ("{name: b, CALL, input: input.id}", "OUTR-0153", "write ${input.id}"),
        ("{name: b, CALL, input: '${input.order-id}'}", "OUTR-0153", "with a hyphen"),
        ("{name: b, CALL, input: '${input'}", "OUTR-0153", "not closed"),
        ("{parallel: [{name: b, CALL}, {name: c, CALL, when: steps.b}]}", "OUTR-0153", "no step b"),
        ("{name: b, CALL, when: ! input.a}", "OUTR-0153", "in quotes"),
        ("{name: b, CALL, compensat: {CALL}}", "OUTR-0154", "compensat is not known"),
        ("{name: b, cal: {}}", "OUTR-0154", "but there is spec.steps[1].cal"),
        ("{name: b, CALL, pivot: true, compensate: {CALL}}", "OUTR-0154", "has no compensation"),
        ("{name: b, saga: nowhere}", "OUTR-0154", "no valid saga nowhere"),
        ("{name: b, saga: s}", "OUTR-0155", "s runs s"),
        ("{name: b, wait: {for: 10}}", crate::codes::BAD_VALUE.id, "a duration such as"),
        ("{name: first, CALL}", crate::codes::DUPLICATE_NAME.id, "a step first already"),
    ] {
        let spec =
            format!("  steps:\n    - {{name: first, CALL}}\n    - {steps}").replace("CALL", CALL);
        let (sagas, issues) = read(&document("s", &spec));
        let [issue] = &issues[..] else { panic!("{steps}: {issues:?}") };
        assert_eq!((sagas.len(), issue.code, issue.origin.line), (0, code, 7), "{issue:?}");
        assert!(issue.message.contains(words) && !issue.remedy.is_empty(), "{issue:?}");
    }
}

#[test]
fn sagas_are_linked_and_checked_as_a_whole() {
    let inner = document("inner", "  steps: [{name: a, pivot: true, wait: {signal: go}}]");
    let with = |steps: &str| {
        read(&format!("{}---\n{inner}", document("outer", &format!("  steps: {steps}"))))
    };
    assert_eq!(with("[{name: x, saga: inner}]").0[0].steps[0].inner()[0].name, "a");
    for (steps, words) in [
        ("[{name: x, saga: inner}, {name: y, saga: inner}]", "the signal go twice"),
        ("[{parallel: [{name: x, saga: inner}]}]", "the pivot a beside"),
    ] {
        assert!(with(steps).1[0].message.contains(words), "{steps}");
    }

    let undo = "compensate: {call: {app: a, path: '/${steps.x.id}'}}";
    let (sagas, issues) = with(&format!("[{{name: x, call: {{app: a, path: /}}, {undo}}}]"));
    assert_eq!((sagas.len(), issues[0].severity), (2, Severity::Warning));
}

#[test]
fn the_schema_has_the_fields_that_are_read() {
    fn names(schema: &Value, found: &mut BTreeSet<String>) {
        found
            .extend(schema["properties"].as_object().into_iter().flat_map(|it| it.keys().cloned()));
        schema.as_object().into_iter().flat_map(|it| it.values()).for_each(|it| names(it, found));
    }

    let spec = "
  deadline: 1h
  flow: {rate: {limit: 1}}
  announce: {pubsub: p, topic: t}
  triggers: [{schedule: '@daily'}, {pubsub: p, topic: t}]
  steps:
    - {name: a, call: {app: a, path: /}, retry: {}, locks: {store: s, keys: k}}
    - {name: b, publish: {pubsub: p, topic: t}}
    - {name: c, wait: {signal: s}}
    - parallel: [{name: d, wait: {for: 1s}}, {name: e, wait: {until: '2030-01-01T00:00:00Z'}}]
    - {name: f, saga: other}
scopes: [shop]";
    assert_eq!(parse(Path::new("saga.yaml"), document("s", spec).as_bytes()).1, []);

    let in_code = document("w", "  onError: pause").replace("Saga", "Workflow");
    assert_eq!(parse(Path::new("workflow.yaml"), in_code.as_bytes()).1, []);
    let asked = ASKED.take().into_iter().filter(|(path, _)| path.starts_with("spec"));
    let schema: Value =
        serde_json::from_str(include_str!("../../../../docs/reference/saga.schema.json")).unwrap();
    let mut listed = BTreeSet::new();
    [&schema["properties"]["spec"], &schema["$defs"]].iter().for_each(|it| names(it, &mut listed));
    assert_eq!(listed, asked.map(|(_, name)| name.to_owned()).collect());
}

#[test]
fn options_are_read_and_misspelt_ones_refused() {
    let parsed = |spec: &str| {
        let text = document("w", &format!("  {spec}\nscopes: [shop]")).replace("Saga", "Workflow");
        parse(Path::new("workflow.yaml"), text.as_bytes())
    };
    let (resources, issues) = parsed(
        "onError: pause
  reuseIds: false
  tags: {customer: '${input.customer}'}
  flow: {key: '${input.tenant}', priority: -1, concurrency: 2, rate: {limit: 5, period: 1m}}
  triggers: [{schedule: '@daily', name: night, overlap: skip, catchUp: 1h}]",
    );
    assert_eq!(issues, []);

    let Body::Workflow(workflow) = &resources[0].body else { panic!("{resources:?}") };
    let options = workflow.options();
    assert!(options.pauses_on_error && options.refuses_reuse);

    let scope = Json::from(serde_json::json!({"input": {"customer": "c7"}}));
    assert_eq!(options.tags["customer"].text(&scope).unwrap(), "c7");
    let flow = options.flow.unwrap();
    assert_eq!((flow.concurrency, flow.rate.unwrap().period.as_secs()), (Some(2), 60));
    assert_eq!(options.schedules["night"].overlap, super::Overlap::Skip);

    for wrong in [
        "onError: puase",
        "flow: {concurrency: 0}",
        "flow: {concurrency: 10001}",
        "flow: {priority: high}",
        "flow: {key: '{{input.tenant}}'}",
        "flow: {rate: {period: 1m}}",
        "tags: {customer: '${event.customer}'}",
        "triggers: [{schedule: '@daily', overlap: skp}]",
    ] {
        assert!(parsed(wrong).1.iter().any(|it| it.severity == Severity::Error), "{wrong}");
    }
}

#[test]
fn triggers_of_one_source_need_names() {
    let codes = |second: &str| {
        let triggers = format!("triggers: [{{schedule: '@daily'}}, {{{second}}}]");
        let spec =
            format!("  steps: [{{name: a, wait: {{for: 1s}}}}]\n  {triggers}\nscopes: [shop]");
        read(&document("s", &spec)).1.iter().map(|it| it.code).collect::<Vec<_>>()
    };
    assert_eq!(codes("schedule: '@hourly'"), [crate::codes::DUPLICATE_NAME.id]);
    assert_eq!(
        [codes("schedule: '@daily', name: b"), codes("pubsub: p, topic: t")].concat().len(),
        0
    );
}

#[test]
fn triggers_of_two_sagas_cannot_have_one_name() {
    let saga = |name, more: &str| {
        let steps = "steps: [{name: a, wait: {for: 1s}}]";
        document(
            name,
            &format!("  {steps}\n  triggers: [{{pubsub: p, topic: t{more}}}]\nscopes: [shop]"),
        )
    };
    let (sagas, issues) = read(&format!("{}---\n{}", saga("a--b", ""), saga("a", ", name: b")));
    assert_eq!((sagas.len(), issues[0].code), (1, crate::codes::DUPLICATE_NAME.id));
}

#[test]
fn long_integers_are_not_ordered_as_texts() {
    let scope = br#"{"input": {"a": 100000000000000000000, "b": 90000000000000000000, "c": 9223372036854775807, "t": "b"}}"#;
    for (text, expected) in [
        ("input.a > input.b", None),
        ("[input.a].exists(it, it>=input['b'])", None),
        ("double(input.a) > double(input.b)", Some(true)),
        ("input.c > 1 && input.t > 'a' && input.a != input.b", Some(true)),
    ] {
        let condition = super::Template::Value(text.to_owned().try_into().unwrap());
        assert_eq!(condition.holds(&Json::or_text(scope)).ok(), expected, "{text}");
    }
}

#[test]
fn money_and_dates_are_calculated_in_a_text() {
    use super::template::{Expression, Template};
    let text = "${input.whole + input.shipping} by ${timestamp(input.at) - duration('24h')}";
    let template = Template::of_text(text, &mut |it| Expression::new(it, &["input"])).unwrap();
    for whole in ["20", "20.0", "20.00", "2e1"] {
        let input = format!(r#"{{"whole":{whole},"shipping":4.50,"at":"2027-03-01T09:30:00Z"}}"#);
        let scope = serde_json::from_str(&format!(r#"{{"input":{input}}}"#)).unwrap();
        assert_eq!(template.text(&scope).unwrap(), "24.5 by 2027-02-28T09:30:00Z");
    }
}

#[test]
fn a_shared_step_needs_a_shared_compensation() {
    for (headers, warnings) in [("{}", 1), ("{idempotency-key: b}", 0)] {
        let step = format!(
            "{{name: a, call: {{app: b, path: /c, headers: {{Idempotency-Key: a}}}}, compensate: {{call: {{app: b, path: /d, headers: {headers}}}}}}}"
        );
        let text = format!(
            "{{apiVersion: outrigger.dev/v1, kind: Saga, metadata: {{name: s}}, spec: {{steps: [{step}]}}}}"
        );
        assert_eq!(crate::parse("a.yaml".as_ref(), text.as_bytes()).1.len(), warnings);
    }
}

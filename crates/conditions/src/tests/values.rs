//! Money, dates and strings where the conformance cases do not reach: JSON numbers, JSON results and the limits.

use crate::{Condition, DEPTH_MAX, Subject};
use serde_json::{Value, json};

/// The JSON text of the result; `None` for an error.
fn result(rule: &str, document: &Value) -> Option<String> {
    let condition = Condition::compile(rule, "e").unwrap();
    let subject = Subject::new(document);
    assert!(condition.decide(&subject).is_ok(), "{rule}");
    condition.value(&subject).ok().map(|value| value.to_string())
}

#[test]
fn a_number_calculates_however_it_was_written() {
    for spelling in ["20", "20.0", "2e1"] {
        let document = serde_json::from_str(spelling).unwrap();
        for rule in [
            "e + 4.5 == 24.5 && 4.5 - e == -15.5 && e * 2 == 40 && e / 8.0 == 2.5",
            "e % 3 == 2 && 45 % e == 5 && e in [20] && e < 20.5",
            "lists.range(e + 1)[e] == 20 && {20: true}[e]",
            "math.round(e) / 8 == 2.5 && math.greatest(e, 4.5) == 20 && math.bitAnd(e, 4) == 4",
            "'%.2f %d'.format([e, e]) == '20.00 20' && string(e) == '20'",
            "'abc'.substring(e - 19) == 'bc' && int(timestamp(e)) == 20",
            "[e, 4.5, 7].sort() == [4.5, 7, 20] && [4.5, e, 7].sortBy(x, -x) == [20, 7, 4.5]",
            "cel.bind(net, e * 0.5, net + net == 20)",
        ] {
            let condition = Condition::compile(rule, "e").unwrap();
            assert!(condition.holds(&Subject::new(&document)), "{rule} for {spelling}");
        }
    }
}

#[test]
fn results_as_json() {
    for (rule, expected) in [
        ("[7 / 2, 12.0 * 2.0, 20 * 1.2, 9007199254740992 + 1]", "[3,24.0,24.0,9007199254740993]"),
        ("18446744073709551615u - 1", "18446744073709551614"),
        ("[int(math.round(19.99 * 100)), math.round(19.99 * 1.19 * 100) / 100]", "[1999,23.79]"),
        ("['%.2f'.format([0.125]), math.round(1.005 * 100)]", r#"["0.12",100.0]"#),
        ("[[1]].map(lists, lists.size())", "[1]"),
        ("{'d': 1, 'b': 1, 'a': 1, 'e': 1, 'c': 1}.map(key, key).join()", r#""abcde""#),
        ("{'at': timestamp(e) - duration('24h')}", r#"{"at":"2027-02-28T08:30:00Z"}"#),
        ("[timestamp(e).getHours(), timestamp(e).getHours('Asia/Tokyo')]", "[8,17]"),
        ("timestamp('2027-07-01T08:00:00Z').getHours('Europe/Berlin')", "10"),
        ("int(timestamp('1969-12-31T23:59:59.5Z'))", "-1"),
        (
            "['1h', '-1m1.001s', '.5ms', '0'].map(x, duration(x))",
            r#"["3600s","-61.001s","0.0005s","0s"]"#,
        ),
        ("duration('1.234s').getMilliseconds()", "234"),
    ] {
        let document = json!("2027-03-01T09:30:00+01:00");
        assert_eq!(result(rule, &document).as_deref(), Some(expected), "{rule}");
    }
}

#[test]
fn bad_operands_are_errors_and_not_panics() {
    let bad = json!([
        "",
        "-",
        "\u{e9}",
        "h",
        ".s",
        "1.2.3s",
        "1d",
        "1h30",
        "99999999999999999999999999999999999h",
        "2027-03-01",
        "2027-02-30T00:00:00Z",
        "2027-03-01T09:30:00",
        "2027-03-01T09:30:00+25:00",
        "Mars/Olympus",
        i64::MAX,
        i64::MIN,
        u64::MAX,
        1.5,
        1e300,
        null,
    ]);
    for document in bad.as_array().unwrap() {
        for rule in [
            "timestamp(e)",
            "duration(e)",
            "timestamp(0).getHours(e)",
            "timestamp(0) + e",
            "timestamp(0) < e",
            "e % 0.0",
            "'\u{e9}'.charAt(e)",
            "'\u{e9}'.substring(e)",
            "[1].slice(0, e)",
            "[1, e, 0.0 / 0.0].sort()",
        ] {
            assert_eq!(result(rule, document), None, "{rule} for {document}");
        }
    }
}

#[test]
fn extensions_stop_at_the_cost_limit() {
    let document = json!({ "text": "x".repeat(1 << 20), "list": (0..10_000).collect::<Vec<_>>() });
    let subject = Subject::new(&document);
    for rule in [
        "e.text.replace('', e.text)",
        "e.text.replace('x', e.text, 1e6)",
        "e.text.split('')",
        "e.text.indexOf(e.text.substring(500000) + 'y')",
        "e.list.map(x, '').join(e.text)",
        "'%s'.format([[e.text, e.text]])",
        "e.list.distinct()",
        "e.list.all(x, e.list.sort()[0] == 0)",
        "lists.range(size(e.text))",
        "e.list.all(x, cel.bind(copy, e.list, true))",
        "e.list.all(x, cel.bind(y, 1, e.list)[0] == 0)",
        "cel.bind(b, bytes(e.text), lists.range(100).map(x, b).size())",
        "cel.bind(m, {e.text: 1}, lists.range(100).map(x, m).size())",
        &format!("lists.range(size(e.list) * 5).map(x, '{}').size()", "x".repeat(1900)),
    ] {
        assert!(
            !Condition::compile(rule, "e").unwrap().evaluate(&subject).is_within_budget,
            "{rule}"
        );
    }
}

/// A test's thread has the stack of a worker.
#[test]
fn the_deepest_calls_do_not_exhaust_the_stack() {
    for (before, after) in
        [("", ".trim()"), ("", " + e"), ("optional.of(", ")"), ("cel.bind(x, e, ", ")")]
    {
        let rule = before.repeat(DEPTH_MAX - 1) + "e" + &after.repeat(DEPTH_MAX - 1);
        let condition = Condition::compile(&rule, "e").unwrap();
        assert!(
            matches!(condition.evaluate(&Subject::new(&json!("x"))).result, Ok(Ok(_))),
            "{rule}"
        );
    }
}

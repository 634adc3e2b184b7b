//! What a query matches, how it sorts, and what it refuses.

use super::{Comparable, Query};
use outrigger_resources::json::Json;
use proptest::prelude::*;

fn matches(filter: &str, value: &str) -> bool {
    let query = Query::parse(format!(r#"{{"filter": {filter}}}"#).as_bytes()).unwrap();
    query.rank(value.as_bytes()).is_some()
}

fn comparable(text: &str) -> Comparable {
    Comparable::of(&Json::or_text(text.as_bytes()))
}

#[test]
fn conditions_compare_exact_values_of_one_type() {
    let value =
        r#"{"id": 9007199254740993, "a": {"b": [1.50, "x"]}, "day": "2026-03-01", "none": null}"#;
    for (filter, expected) in [
        (r#"{"EQ": {"id": 9007199254740993}}"#, true),
        (r#"{"EQ": {"id": 9007199254740992}}"#, false),
        (r#"{"EQ": {"id": "9007199254740993"}}"#, false),
        (r#"{"EQ": {"a.b.0": 15e-1}}"#, true),
        (r#"{"EQ": {"a": {"b": [1.5, "x"]}}}"#, true),
        (r#"{"EQ": {"missing": null}}"#, true),
        (r#"{"NEQ": {"missing": 1}}"#, true),
        (r#"{"LT": {"missing": 1}}"#, false),
        (r#"{"GT": {"day": 1}}"#, false),
        (r#"{"GTE": {"day": "2026-03-01"}}"#, true),
        (r#"{"IN": {"a.b.1": ["y", "x"]}}"#, true),
        (r#"{"IN": {"a.b.1": []}}"#, false),
        (r#"{"AND": [{"GT": {"id": 0}}, {"LTE": {"id": 9007199254740992}}]}"#, false),
        (r#"{"OR": [{"GT": {"id": 0}}, {"LTE": {"id": 0}}]}"#, true),
        ("{}", true),
    ] {
        assert_eq!(matches(filter, value), expected, "{filter}");
    }
    assert!(!matches(r#"{"EQ": {"a": 1}}"#, "not JSON"));
}

#[test]
fn values_have_one_order() {
    let sorted = [
        "null",
        "false",
        "true",
        "-1e99999999999999999999",
        "-10",
        "-9.5",
        "-0.01",
        "0",
        "1e-400",
        "0.1",
        "0.11",
        "1",
        "100",
        "1234567890123456789012",
        "1e400",
        r#""""#,
        r#""B""#,
        r#""a""#,
        "[]",
        "{}",
    ];
    assert!(sorted.map(comparable).is_sorted_by(|one, next| one < next));
    assert_eq!(["-0.0", "1E+2", "0.50"].map(comparable), ["0", "100", "5e-1"].map(comparable));
}

#[test]
fn mistakes_are_named() {
    let many = format!(r#"{{"filter": {{"OR": [{}]}}}}"#, [r#"{"EQ": {"a": 1}}"#; 200].join(","));
    for (query, expected) in [
        (r#"{"filtre": {}}"#, "did you mean \"filter\""),
        (r#"{"filter": {"eq": {"a": 1}}}"#, "the operators are"),
        (r#"{"filter": {"EQ": {"a": 1, "b": 2}}}"#, "join several with AND"),
        (r#"{"filter": {"GT": {"a": true}}}"#, "a number or a text"),
        (r#"{"filter": {"EQ": {"a..b": 1}}}"#, "is no path"),
        (r#"{"sort": [{"key": "a", "order": "down"}]}"#, "ASC or DESC"),
        (r#"{"page": {"limit": -1}}"#, "a whole number"),
        (&many, "at most 200"),
    ] {
        let refusal = Query::parse(query.as_bytes()).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{query}: {refusal}");
    }
}

proptest! {
    #[test]
    fn numbers_are_ordered_by_their_value(one in -1e9..1e9_f64, other in -1e9..1e9_f64, scale in -30..30) {
        let other = other * 10_f64.powi(scale);
        let order = comparable(&format!("{one:e}")).cmp(&comparable(&other.to_string()));
        prop_assert_eq!(Some(order), one.partial_cmp(&other));
    }
}

#[test]
fn half_a_character_and_deep_nesting_hide_no_other_field() {
    let deep = format!(r#"{}"]\"" {}"#, "[".repeat(200), "]".repeat(200));
    for odd in [r#""\ud83d""#, r#"{"\ude00\\ud83d": 1}"#, &deep] {
        let value = format!(r#"{{"odd": {odd}, "face": "\ud83d\ude00"}}"#);
        assert!(matches("{\"EQ\": {\"face\": \"\u{1f600}\"}}", &value), "{odd}");
    }
}

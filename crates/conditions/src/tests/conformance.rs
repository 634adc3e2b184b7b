//! Runs the conformance cases of cel-spec in `conformance/`, whose README describes the files.

use crate::{Condition, Subject};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

const CASES: &str = include_str!("../../conformance/cases.jsonl");
const LEFT_OUT: &str = include_str!("../../conformance/left-out.txt");

/// `value` as the cases write it.
fn written(value: &cel::Value) -> Value {
    match value {
        cel::Value::UInt(number) => json!({ "uint": number }),
        cel::Value::Float(number) if !number.is_finite() => json!({ "double": number.to_string() }),
        // `serde_json` may misread the last bit of the expected number, so the result is read in the same way.
        cel::Value::Float(number) => json!(number).to_string().parse().unwrap(),
        cel::Value::Bytes(bytes) => json!({ "bytes": **bytes }),
        cel::Value::List(items) => items.iter().map(written).collect(),
        cel::Value::Map(map) => {
            let entries =
                map.map.iter().map(|(key, it)| (written(&key.into()).to_string(), written(it)));
            json!({ "map": entries.collect::<Map<_, _>>() })
        }
        other => crate::to_json(other).unwrap_or_else(|| json!({ "other": format!("{other:?}") })),
    }
}

/// What happened instead, if `case` fails.
fn failure(case: &Value) -> Option<String> {
    let variables = &case["variables"];
    let names = variables.as_object().into_iter().flat_map(Map::keys);
    let names: Vec<&'static str> = names.map(|name| &*name.clone().leak()).collect();

    // The `cel` crate returns a type as its name.
    let expected = case.get("value").map(|value| value.get("type").unwrap_or(value));
    let condition = match Condition::compile_over(case["expr"].as_str().unwrap(), &names) {
        Ok(condition) => condition,
        Err(error) => return expected.is_some().then(|| error.to_string()),
    };
    let subject = Subject::new(variables);
    let result =
        condition.evaluate(&subject).result.expect("no panic").map(|value| written(&value));
    assert_eq!(condition.holds(&subject), result == Ok(true.into()), "the fast path: {case}");
    (result.as_ref().ok() != expected).then(|| format!("{result:?}"))
}

#[test]
fn every_case_passes_or_is_listed_with_a_reason() {
    let listed = LEFT_OUT.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (files, mut names): (BTreeSet<_>, BTreeSet<_>) = listed.partition(|it| it.ends_with('/'));
    let mut passed = 0;
    let mut surprises = Vec::new();
    for line in CASES.lines() {
        let case: Value = serde_json::from_str(line).unwrap();
        let name = case["name"].as_str().unwrap();
        // The cases of a missing extension that expect an error would pass for the wrong reason.
        if files.iter().any(|file| name.starts_with(file)) {
            continue;
        }
        match (failure(&case), names.remove(name)) {
            (None, false) => passed += 1,
            (None, true) => surprises.push(format!("{name} passes: remove it from left-out.txt")),
            (Some(result), false) => surprises.push(format!("{line} fails: {result}")),
            (Some(_), true) => {}
        }
    }
    assert!(surprises.is_empty(), "\n{}", surprises.join("\n"));
    assert!(names.is_empty(), "there are no such cases: {names:?}");
    eprintln!("{passed} of {} cases pass", CASES.lines().count());
}

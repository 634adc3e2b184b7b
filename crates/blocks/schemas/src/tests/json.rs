//! JSON Schemas whose references move to other versions.

use super::{
    Checker, Compatibility, Kind, NewSchema, Reference, Registry, check, registry, schema,
};
use serde_json::{Value, json};

/// `text` with references, each to a version of the subject of its name.
fn referring(text: &Value, references: &[(&str, u32)]) -> NewSchema {
    let reference = |&(name, version): &(&str, u32)| Reference {
        name: name.to_owned(),
        subject: name.to_owned(),
        version,
    };
    let references = references.iter().map(reference).collect();
    NewSchema { references, ..schema(Kind::Json, &text.to_string()) }
}

/// Whether `new` reads the data of `old`, and `old` that of `new`.
async fn verdicts(registry: &Registry, subject: &str, [old, new]: [NewSchema; 2]) -> [bool; 2] {
    registry.register(subject, &old).await.unwrap();
    let reads = async |level| {
        registry.set_level(subject, Some(level)).await.unwrap();
        registry.test(subject, None, &new).await.unwrap().is_empty()
    };
    [reads(Compatibility::Backward).await, reads(Compatibility::Forward).await]
}

#[tokio::test(start_paused = true)]
async fn a_moved_reference_has_the_verdict_of_the_same_change_inline() {
    let closed = |members| json!({"properties": members, "additionalProperties": false});
    let changes = [
        (json!({"enum": ["EUR"]}), json!({"enum": ["EUR", "USD"]}), [true, false]),
        (json!({"enum": ["EUR"]}), json!({"enum": ["USD"]}), [false, false]),
        (json!({"type": "number"}), json!({"type": "integer"}), [false, true]),
        (json!({"type": "string"}), json!({"type": "string", "title": "t"}), [true, true]),
        (closed(json!({"a": {}})), closed(json!({"a": {}, "b": {}})), [true, false]),
    ];

    let member = |schema: &Value| json!({"type": "object", "properties": {"m": schema}});
    let to = |target: &str| member(&json!({"$ref": target}));
    let headers = [
        ("", None, None),
        ("https://example.com/", None, None),
        ("", Some("https://example.com/"), None),
        ("", Some("https://example.com/"), Some("http://json-schema.org/draft-07/schema#")),
    ];

    // The first change is tried with every header, the others with one each.
    for (index, (old, new, expected)) in changes.into_iter().enumerate() {
        let inline = [&old, &new].map(|leaf| referring(&member(&member(leaf)), &[]));
        assert_eq!(verdicts(&registry(), "inline", inline).await, expected, "{old} {new}");
        for &(prefix, base, draft) in
            if index == 0 { &headers[..] } else { &headers[index - 1..index] }
        {
            let document = |name: &str, mut text: Value| {
                if let Some(base) = base {
                    text["$id"] = format!("{base}{name}").into();
                }
                if let Some(draft) = draft {
                    text["$schema"] = draft.into();
                }
                text
            };

            let [leaf, middle, parts] =
                ["leaf", "middle", "parts"].map(|name| format!("{prefix}{name}.json"));
            let registry = registry();
            registry.set_level("", Some(Compatibility::None)).await.unwrap();
            for (version, text) in [(1, &old), (2, &new)] {
                let definitions = json!({"outer": to("#/definitions/inner"), "inner": text});
                for (name, text, references) in [
                    (&leaf, text.clone(), &[][..]),
                    (&middle, to(&leaf), &[(&*leaf, version)]),
                    (&parts, json!({"definitions": definitions}), &[]),
                ] {
                    let new = referring(&document(name, text), references);
                    registry.register(name, &new).await.unwrap();
                }
            }

            for (name, fragment) in [(&leaf, ""), (&middle, ""), (&parts, "#/definitions/outer")] {
                let text = document("order.json", to(&format!("{name}{fragment}")));
                let moved = [1, 2].map(|version| referring(&text, &[(name, version)]));
                let found = verdicts(&registry, &format!("to {name}"), moved).await;
                assert_eq!(found, expected, "{text}: {old} {new}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reference_is_not_taken_for_one_whose_name_ends_in_it() {
    let registry = registry();
    for (name, kind) in [("id.json", "integer"), ("shop/id.json", "string")] {
        registry.register(name, &referring(&json!({"type": kind}), &[])).await.unwrap();
    }
    let text = json!({"properties": {"a": {"$ref": "id.json"}, "b": {"$ref": "shop/id.json"}}});
    let both = referring(&text, &[("id.json", 1), ("shop/id.json", 1)]);
    registry.register("t-value", &both).await.unwrap();
    assert_eq!(check(&Checker::new(registry), "t", br#"{"a": 1, "b": "x"}"#).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_reference_moves_beside_a_recursive_one_that_stays() {
    let registry = registry();
    let tree = json!({"type": "object", "properties": {"next": {"$ref": "#"}}});
    registry.register("tree.json", &referring(&tree, &[])).await.unwrap();
    for kind in ["integer", "number"] {
        registry.register("sum.json", &referring(&json!({"type": kind}), &[])).await.unwrap();
    }
    let text = json!({"properties": {"a": {"$ref": "tree.json"}, "b": {"$ref": "sum.json"}}});
    let moved = [1, 2].map(|version| referring(&text, &[("tree.json", 1), ("sum.json", version)]));
    assert_eq!(verdicts(&registry, "s", moved).await, [true, false]);
}

#[test]
fn a_tuple_of_draft_7_needs_no_name_of_the_draft() {
    let text = json!({ "type": "array", "items": [{ "type": "string" }] }).to_string();
    let tuple = crate::formats::Parsed::parse(Kind::Json, &text, &[]).unwrap();
    assert_eq!(
        [json!(["a", 1]), json!([1])].map(|value| tuple.check(&value).is_ok()),
        [true, false]
    );
}

#[test]
fn references_may_be_named_by_relative_paths_that_differ_in_more_than_dots() {
    let parse = |other: &str| {
        let text = json!({"prefixItems": [{"$ref": "./a.json"}, {"$ref": other}]}).to_string();
        let of = |name: &str, kind| (name.to_owned(), json!({ "type": kind }).to_string());
        let references = [of("./a.json", "integer"), of(other, "string")];
        crate::formats::Parsed::parse(Kind::Json, &text, &references)
    };
    let pair = parse("../common/a.json").unwrap();
    assert_eq!([json!([1, "a"]), json!([1, 1])].map(|it| pair.check(&it).is_ok()), [true, false]);
    assert!(parse("../a.json").is_err());
}

//! Avro: verdicts that are easy to get wrong, names, and payloads. `tests/it/schemas/apache.rs` compares with Apache's checker.

use super::{Checker, Kind, check, registry, schema};
use crate::formats::Parsed;
use serde_json::{Value, json};

fn parse(schema: &Value) -> Result<Parsed, String> {
    Parsed::parse(Kind::Avro, &schema.to_string(), &[]).map_err(|error| error.to_string())
}

fn record(name: &str, kinds: &[Value]) -> Value {
    let field = |(index, kind)| json!({ "name": format!("f{index}"), "type": kind });
    json!({ "type": "record", "name": name, "fields": kinds.iter().enumerate().map(field).collect::<Value>() })
}

fn with(mut schema: Value, member: &str, value: Value) -> Value {
    schema[member] = value;
    schema
}

fn state(symbols: &[&str]) -> Value {
    json!({ "type": "enum", "name": "State", "symbols": symbols })
}

fn decimal(precision: u32, scale: u32) -> Value {
    json!({ "type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale })
}

#[test]
fn a_reader_must_read_all_that_was_written() {
    let line = || record("Line", &[json!("int")]);
    let pair = |first, second| record("Pair", &[first, second]);
    let moved = json!({ "type": "record", "name": "Pair", "fields": [
        { "name": "f1", "type": line() }, { "name": "f0", "type": "Line" },
    ] });
    let list = |kind| record("List", &[json!(kind), json!(["null", "List"])]);
    for (old, new, reads) in [
        (json!("int"), json!("long"), true),
        (json!("long"), json!("int"), false),
        (state(&["A"]), state(&["A", "B"]), true),
        (state(&["A", "B"]), state(&["A"]), false),
        (state(&["A", "B"]), with(state(&["A"]), "default", json!("A")), true),
        (json!("string"), json!(["null", "string"]), true),
        (json!(["null", "string"]), json!("string"), false),
        (json!(["null", "string"]), json!(["null", "int"]), false),
        (json!(["int", "long"]), json!("double"), true),
        (pair(line(), json!("Line")), moved, true),
        (line(), with(line(), "namespace", json!("other")), true),
        (line(), record("Item", &[json!("int")]), false),
        (line(), with(record("Item", &[json!("int")]), "aliases", json!(["Line"])), true),
        (list("int"), list("long"), true),
        (list("long"), list("int"), false),
        (decimal(9, 2), decimal(12, 2), true),
        (decimal(9, 2), decimal(8, 2), false),
        (decimal(9, 2), decimal(12, 3), false),
    ] {
        let [old, new] = [old, new].map(|kind| record("shop.Order", &[kind]));
        let verdict = parse(&new).unwrap().reads(&parse(&old).unwrap());
        assert_eq!(verdict.is_ok(), reads, "{old} to {new}: {verdict:?}");
        assert!(verdict.err().is_none_or(|why| why.to_string().starts_with("Order.f0: ")));
    }
}

/// `Inner` seems compatible while `a.Outer` does, which then fails within a union that has another branch for it.
#[test]
fn what_relied_on_a_failed_comparison_is_compared_again() {
    let outer = |last: &str| {
        record("a.Outer", &[record("Inner", &[json!(["null", "a.Outer"])]), json!(last)])
    };
    let old = record("Top", &[outer("long"), json!("a.Inner")]);
    let new = record("Top", &[json!([outer("int"), record("b.Outer", &[])]), json!("a.Inner")]);
    assert!(parse(&new).unwrap().reads(&parse(&old).unwrap()).is_err());
}

#[test]
fn names_are_found_in_references_however_they_are_spelled() {
    let currency = || json!({ "type": "enum", "name": "Currency", "symbols": ["EUR"] });
    let referenced = [
        ("money.avsc", record("shop.Money", &[currency()])),
        ("shop.Tax", record("shop.Tax", &[with(currency(), "namespace", json!("shop"))])),
        ("Plain", record("Plain", &[json!("shop.Money")])),
    ];
    let referenced = referenced.map(|(name, schema)| (name.to_owned(), schema.to_string()));
    let kinds = ["Money", "shop.Money", "Currency", "Plain"].map(Value::from);
    let order = Parsed::parse(Kind::Avro, &record("shop.Order", &kinds).to_string(), &referenced);
    let order = order.unwrap();
    let payload = |currency| json!({ "f0": { "f0": "EUR" }, "f1": { "f0": "EUR" }, "f2": "EUR", "f3": { "f0": { "f0": currency } } });
    assert_eq!(order.check(&payload("EUR")), Ok(()));
    let why = order.check(&payload("XXX")).unwrap_err().to_string();
    assert_eq!(why, "the value is not of type shop.Currency at /f3/f0/f0");
}

#[test]
fn payloads_match_their_types() {
    let uuid = json!({ "type": "string", "logicalType": "uuid" });
    let either = json!(["null", record("A", &[json!("int")]), record("B", &[json!("string")])]);
    for (kind, good, bad) in [
        (json!("int"), json!(i32::MAX), json!(1_i64 << 31)),
        (json!("long"), json!(1_234_567_890_123_456_789_i64), json!(1.5)),
        (json!("double"), json!("NaN"), json!("1")),
        (json!("bytes"), json!([0, 255]), json!([256])),
        (uuid, json!("67e55044-10b1-426f-9247-bb680e5fe0c8"), json!("67")),
        (json!({ "type": "fixed", "name": "F", "size": 2 }), json!("\u{ff}a"), json!("a")),
        (json!({ "type": "map", "values": "boolean" }), json!({ "a": true }), json!({ "a": 1 })),
        (either, json!({ "f0": "x", "other": 1 }), json!({ "f0": true })),
        (record("A", &[json!(["null", "int"])]), json!({ "f0": null }), json!({})),
    ] {
        let parsed = parse(&kind).unwrap();
        assert_eq!((parsed.check(&good), parsed.check(&bad).is_err()), (Ok(()), true), "{kind}");
    }
}

#[test]
fn a_wrapped_union_names_its_branch() {
    let union = json!(["null", "string", record("shop.B", &[json!(["null", "int"])])]);
    let parsed = parse(&record("A", &[union])).unwrap();
    for (value, is_allowed) in [
        (json!(null), true),
        (json!({ "string": "x" }), true),
        (json!({ "shop.B": { "f0": { "int": 1 } } }), true),
        (json!("x"), false),
        (json!({ "string": 1 }), false),
        (json!({ "string": "x", "int": 1 }), false),
        (json!({ "shop.B": { "f0": 1 } }), false),
    ] {
        assert_eq!(parsed.allows_wrapped(&json!({ "f0": value })), is_allowed, "{value}");
    }
}

#[test]
fn the_cause_of_an_invalid_schema_is_named() {
    let defaulted = json!([{ "name": "n", "type": "int", "default": "0" }]);
    for (schema, cause) in [
        (record("A", &[json!("integer")]), "A: the field f0: the type \"integer\""),
        (record("A", &[json!([null, "int"])]), "in quotes"),
        (record("A", &[json!(["int", "int"])]), "\"int\" twice"),
        (record("A", &[state(&["A"]), state(&["B"])]), "two different definitions"),
        (record("my-shop.A-1", &[]), "\"A-1\" is not a name"),
        (record("my shop.A", &[]), "\"my shop\" is not a name"),
        (with(record("A", &[]), "fields", defaulted), "the default of the field n"),
        (json!({ "type": "object", "properties": {} }), "looks like the schemaType JSON"),
    ] {
        let why = parse(&schema).unwrap_err();
        assert!(why.contains(cause), "{why}");
    }
}

#[tokio::test(start_paused = true)]
async fn deep_schemas_and_payloads_take_bounded_time_and_stack() {
    let link =
        |n: usize| record(&format!("T{n}"), &[json!(["null", format!("T{}", (n + 1) % 2_000)])]);
    let chain = parse(&(0..2_000).map(link).collect()).unwrap();
    assert!(chain.reads(&chain).unwrap_err().to_string().contains("too complex"));

    let branch = |name, last| record(name, &[json!(["null", "A", "B"]), json!(last)]);
    let registry = registry();
    let text = json!([branch("A", "int"), branch("B", "string")]).to_string();
    registry.register("t-value", &schema(Kind::Avro, &text)).await.unwrap();
    let nested = (0..100).fold(Value::Null, |inner, _| json!({ "f0": inner, "f1": "x" }));
    assert_eq!(check(&Checker::new(registry), "t", nested.to_string().as_bytes()).await, Ok(()));
}

//! Registering, comparing and checking, on an engine in memory.

mod avro;
mod delete;
mod json;
mod protobuf;
mod references;

use crate::{Checker, Compatibility, Kind, Mismatch, NewSchema, Reference, Registry, SchemaError};
use outrigger_kernel::World;
use outrigger_keyspace::{
    Space,
    conformance::{Interruptible, Interruption},
    memory::Memory,
};
use outrigger_sim::SimWorld;
use std::{sync::Arc, time::Duration};

fn registry() -> Registry {
    let world = SimWorld::new(1);
    let engine = Memory::new(Arc::clone(&world) as _);
    Registry::new(Space::new(engine, world))
}

fn schema(kind: Kind, text: &str) -> NewSchema {
    NewSchema { kind, text: text.to_owned(), references: Vec::new(), upcast: None }
}

/// A record with an `id`, and `more` fields.
fn avro(more: &str) -> NewSchema {
    let fields = format!(r#"{{"name": "id", "type": "long"}}{more}"#);
    schema(Kind::Avro, &format!(r#"{{"type": "record", "name": "Order", "fields": [{fields}]}}"#))
}

/// An object with an `id`, and `more` members, that has no others.
fn json(more: &str) -> NewSchema {
    let properties = format!(r#"{{"id": {{"type": "integer"}}{more}}}"#);
    let rest = r#""required": ["id"], "additionalProperties": false"#;
    schema(Kind::Json, &format!(r#"{{"type": "object", "properties": {properties}, {rest}}}"#))
}

fn protobuf(more: &str) -> NewSchema {
    schema(
        Kind::Protobuf,
        &format!("syntax = \"proto3\"; message Order {{ int64 id = 1; {more} }}"),
    )
}

#[tokio::test(start_paused = true)]
async fn a_schema_has_one_id_and_a_version_in_each_subject() {
    let registry = registry();
    let first = registry.register("a", &avro("")).await.unwrap();
    let spaced = NewSchema { text: avro("").text.replace(": ", " :  "), ..avro("") };
    assert_eq!(registry.register("a", &spaced).await, Ok(first));
    assert_eq!(registry.register("b", &avro("")).await, Ok(first));
    assert_eq!(registry.versions("a").await, Ok(vec![1]));

    let more = avro(r#", {"name": "note", "type": "string", "default": ""}"#);
    let second = registry.register("a", &more).await.unwrap();
    assert_ne!(first, second);
    let latest = registry.version("a", "latest").await.unwrap();
    assert_eq!((latest.version, latest.id, latest.schema.text), (2, second, more.text.clone()));
    assert_eq!(registry.find("a", &spaced).await.unwrap().version, 1);
    assert_eq!(registry.find("b", &more).await, Err(SchemaError::NoSchema));
    let all = [("a", 1, first), ("a", 2, second), ("b", 1, first)];
    assert_eq!(registry.list().await.unwrap(), all.map(|(name, n, id)| (name.to_owned(), n, id)));
}

#[tokio::test(start_paused = true)]
async fn versions_differ_as_the_subject_allows() {
    let with_default = avro(r#", {"name": "n", "type": "int", "default": 0}"#);
    let without_default = avro(r#", {"name": "n", "type": "int"}"#);
    let wider = json(r#", "note": {"type": "string"}"#);
    let cases = [
        // The old schema, the new schema, and whether new readers read old data and old readers new data.
        (avro(""), with_default, (true, true)),
        (avro(""), without_default.clone(), (false, true)),
        (without_default, avro(""), (true, false)),
        (json(""), wider.clone(), (true, false)),
        (wider, json(""), (false, true)),
        (protobuf(""), protobuf("string note = 2;"), (true, true)),
        (protobuf("string note = 2;"), protobuf("int32 note = 2;"), (false, false)),
        (protobuf("int32 count = 2;"), protobuf("uint64 total = 2;"), (true, true)),
        (protobuf("message Line {}"), protobuf(""), (false, true)),
        (avro(""), json(""), (false, false)),
    ];

    let levels = [Compatibility::Backward, Compatibility::Forward, Compatibility::Full];
    for (old, new, (backward, forward)) in cases {
        for (level, allowed) in levels.into_iter().zip([backward, forward, backward && forward]) {
            let registry = registry();
            registry.set_level("", Some(level)).await.unwrap();
            registry.register("s", &old).await.unwrap();
            let test = registry.test("s", None, &new).await.unwrap();
            assert_eq!(test.is_empty(), allowed, "{level} {old:?} {new:?}: {test:?}");
            let registered = registry.register("s", &new).await;
            assert_eq!(registered.is_ok(), allowed, "{registered:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn transitive_levels_look_at_all_versions() {
    let steps = [
        "",
        r#", {"name": "n", "type": "int", "default": 0}"#,
        r#", {"name": "n", "type": "int"}"#,
    ];
    for (level, allowed) in [("backward", true), ("BACKWARD_TRANSITIVE", false)] {
        let registry = registry();
        registry.set_level("s", Some(level.parse().unwrap())).await.unwrap();
        for step in &steps[..2] {
            registry.register("s", &avro(step)).await.unwrap();
        }
        assert_eq!(registry.register("s", &avro(steps[2])).await.is_ok(), allowed, "{level}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_version_is_ignored() {
    let registry = registry();
    let id = registry.register("s", &json("")).await.unwrap();
    assert_eq!(registry.delete("s", Some("latest")).await, Ok(vec![1]));
    assert_eq!(registry.version("s", "1").await, Err(SchemaError::NoSubject("s".to_owned())));
    assert_eq!(registry.schema(id).await.unwrap().text, json("").text);
    registry.register("s", &avro("")).await.unwrap();
    assert_eq!(registry.versions("s").await, Ok(vec![2]));
    assert!(registry.delete("s", None).await.is_ok());
    assert!(registry.delete("s", None).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn schemas_refer_to_others() {
    let cases = [
        (
            avro(""),
            "Order",
            r#"{"type": "array", "items": ["null", "Order"]}"#,
            "[null, {\"id\": 1}]",
        ),
        (json(""), "order.json", r#"{"items": {"$ref": "order.json"}}"#, "[{\"id\": 1}]"),
        (
            protobuf(""),
            "order.proto",
            "syntax = \"proto3\"; import \"order.proto\"; message Orders { repeated Order all = 1; }",
            "{\"all\": [{\"id\": 1}]}",
        ),
    ];
    for (other, name, text, good) in cases {
        let registry = registry();
        let mut new = schema(other.kind, text);
        assert!(matches!(registry.register("t-value", &new).await, Err(SchemaError::Invalid(_))));
        registry.register("order", &other).await.unwrap();
        let name = name.to_owned();
        let subject = "order".to_owned();
        new.references = vec![Reference { name, subject, version: 1 }];
        registry.register("t-value", &new).await.unwrap();
        let checker = Checker::new(registry);
        assert_eq!(check(&checker, "t", good.as_bytes()).await, Ok(()), "{text}");
        let bad = good.replace("{\"id\": 1}", "7");
        assert!(check(&checker, "t", bad.as_bytes()).await.is_err(), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn payloads_are_checked_against_the_newest_version() {
    for kind in [avro(""), json(""), protobuf("")] {
        let registry = registry();
        let checker = Checker::new(registry.clone());
        assert_eq!(check(&checker, "orders", b"anything").await, Ok(()));
        let id = registry.register("orders-value", &kind).await.unwrap();
        assert_eq!(check(&checker, "orders", br#"{"id": 7}"#).await, Ok(()), "{kind:?}");
        assert_eq!(check(&checker, "others", br#"{"id": "x"}"#).await, Ok(()));
        let bad = check(&checker, "orders", br#"{"id": "x"}"#).await;
        assert!(matches!(bad, Err(Mismatch::Payload { version: 1, .. })), "{kind:?} {bad:?}");

        // As the serializers of Confluent's clients write it.
        let framed = |id: u32| [&[0], &id.to_be_bytes()[..], b"data"].concat();
        assert_eq!(check(&checker, "orders", &framed(id)).await, Ok(()));
        let other = check(&checker, "orders", &framed(id + 1)).await;
        assert!(matches!(other, Err(Mismatch::Id { .. })), "{other:?}");
        registry.delete("orders-value", None).await.unwrap();
        assert_eq!(check(&checker, "orders", b"anything").await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_schemas_are_refused() {
    let nested = "message A { ".repeat(100_000);
    let deep = "[".repeat(100_000);
    for (kind, text) in [
        (Kind::Avro, "{"),
        (Kind::Avro, r#"{"type": "recrod", "name": "A"}"#),
        (Kind::Avro, deep.as_str()),
        (Kind::Json, "{"),
        (Kind::Json, r#"{"type": "strnig"}"#),
        (Kind::Json, r#"{"$ref": "http://127.0.0.1:1/other.json"}"#),
        (Kind::Json, deep.as_str()),
        (Kind::Protobuf, "message {"),
        (Kind::Protobuf, " "),
        (Kind::Protobuf, nested.as_str()),
    ] {
        let refused = registry().register("s", &schema(kind, text)).await;
        assert!(matches!(refused, Err(SchemaError::Invalid(_))), "{refused:?}");
    }
    assert_eq!(registry().register("", &json("")).await, Err(SchemaError::Subject(0)));
}

async fn check(checker: &Checker, topic: &str, payload: &[u8]) -> Result<(), Mismatch> {
    checker.subject(topic).await?.map_or(Ok(()), |subject| subject.check(payload, None).map(drop))
}

#[tokio::test(start_paused = true)]
async fn a_topic_may_upcast_unless_it_is_known_not_to() {
    let registry = registry();
    let checker = std::sync::Arc::new(Checker::new(registry.clone()));
    let settled = async || {
        let first = checker.may_upcast("t");
        registry.space.world().sleep(std::time::Duration::from_secs(5)).await;
        (first, checker.may_upcast("t"))
    };
    registry.set_level("", Some(Compatibility::None)).await.unwrap();
    registry.register("t-value", &json("")).await.unwrap();
    assert_eq!(settled().await, (true, false));

    let step = NewSchema { upcast: Some("{'n': 1}".to_owned()), ..json(r#", "n": {}"#) };
    registry.register("t-value", &step).await.unwrap();
    assert_eq!(settled().await, (true, true));
}

#[tokio::test(start_paused = true)]
async fn payloads_are_upcast_along_the_versions() {
    let registry = registry();
    let checker = Checker::new(registry.clone());
    registry.set_level("", Some(Compatibility::None)).await.unwrap();

    let register = async |member: &str, upcast: Option<&str>| {
        let new = schema(Kind::Json, &format!(r#"{{"required": ["{member}"]}}"#));
        registry.register("t-value", &NewSchema { upcast: upcast.map(str::to_owned), ..new }).await
    };
    let upcast = async |payload: &str, from| {
        let result = checker.subject("t").await?.unwrap().upcast(payload.as_bytes(), from)?;
        Ok::<_, Mismatch>(
            result.map(|json| serde_json::from_slice::<serde_json::Value>(&json).unwrap()),
        )
    };
    register("a", None).await.unwrap();
    assert!(matches!(register("b", Some("{'b': ")).await, Err(SchemaError::Invalid(_))));
    register("b", Some("{'b': data.a * 100, 'a': null}")).await.unwrap();

    // Version 3 is withdrawn before 4 is registered, and version 2 after it.
    register("wrong", Some("{'b': 0}")).await.unwrap();
    registry.delete("t-value", Some("3")).await.unwrap();
    register("c", Some("{'typo': 1}")).await.unwrap();
    registry.delete("t-value", Some("2")).await.unwrap();
    let old = r#"{"a": 2, "n": {"kept": null}}"#;
    assert!(upcast(old, 1).await.unwrap_err().to_string().contains("after the upcast"));

    register("c", Some("{'c': [data.b], 'b': null, 'n': {'new': true}}")).await.unwrap();
    // As a serializer registers it: the step stays.
    register("c", None).await.unwrap();
    let new = serde_json::json!({ "c": [200], "n": { "kept": null, "new": true } });
    assert_eq!(upcast(old, 1).await, Ok(Some(new)));
    assert!(upcast("{}", 1).await.unwrap_err().to_string().contains("to version 2 failed"));
    for from in [3, 4, 5] {
        assert_eq!(upcast(old, from).await, Ok(None));
    }

    let subject = checker.subject("t").await.unwrap().unwrap();
    assert_eq!(subject.check(old.as_bytes(), Some("1")), Ok(Some(1)));
    for declared in [None, Some("2"), Some("3"), Some("x")] {
        assert!(subject.check(old.as_bytes(), declared).is_err(), "{declared:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_known_schemas_apply_while_the_store_is_unavailable() {
    const SECOND: Duration = Duration::from_secs(1);
    for outage in [Interruption::Hangs, Interruption::Refuses] {
        let world: Arc<dyn World> = SimWorld::new(1);
        let (link, space) = Interruptible::open(Arc::clone(&world));
        let elsewhere = Registry::new(link.uninterrupted());
        elsewhere.register("old-value", &json("")).await.unwrap();
        let checker = Checker::new(Registry::new(space.clone()));
        world.sleep(SECOND).await;
        elsewhere.register("orders-value", &avro("")).await.unwrap();
        elsewhere.delete("old-value", None).await.unwrap();
        world.sleep(SECOND).await;

        link.interrupt(Some(outage));
        let began = world.mono();
        let orders = checker.subject("orders").await.unwrap().unwrap();
        assert!(orders.check(br#"{"id": 1}"#, None).is_ok() && orders.check(b"{}", None).is_err());
        for topic in ["old", "other"] {
            assert!(checker.subject(topic).await.unwrap().is_none());
        }
        assert!(world.mono().since(began) <= SECOND, "only the first lookup waits");
        // A process that has never read the store does not take that for "no schema".
        let started = Checker::new(Registry::new(space));
        assert!(matches!(started.subject_promptly("orders").await, Err(Mismatch::Store(_))));

        link.interrupt(None);
        elsewhere.register("other-value", &json("")).await.unwrap();
        world.sleep(SECOND).await;
        assert!(checker.subject("other").await.unwrap().is_some());
    }
}

//! Versions that others refer to, and stored schemas that cannot be read.

use super::{Checker, Kind, NewSchema, Reference, SchemaError, avro, check, registry, schema};
use crate::{
    Registry,
    tables::{SCHEMAS, Schema, VERSIONS, Version},
};
use outrigger_keyspace::{TransactError, Tx};

fn orders() -> NewSchema {
    let reference = Reference { name: "Order".to_owned(), subject: "order".to_owned(), version: 1 };
    NewSchema {
        references: vec![reference],
        ..schema(Kind::Avro, r#"{"type": "array", "items": "Order"}"#)
    }
}

/// Writes rows as they are, without the registry's checks.
async fn store(registry: &Registry, write: impl Fn(&Tx)) {
    let body = async |tx: Tx| {
        write(&tx);
        Ok::<_, TransactError<SchemaError>>(())
    };
    registry.space.transact(registry.commit_deadline(), body).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_version_stays_while_another_refers_to_it() {
    let registry = registry();
    registry.register("order", &avro("")).await.unwrap();
    registry
        .register("order", &avro(r#", {"name": "n", "type": "int", "default": 0}"#))
        .await
        .unwrap();
    registry.register("t-value", &orders()).await.unwrap();
    for version in [None, Some("1")] {
        let refusal = SchemaError::Referenced { subject: "t-value".to_owned(), version: 1 };
        assert_eq!(registry.delete("order", version).await, Err(refusal));
    }
    assert_eq!(registry.delete("order", Some("2")).await, Ok(vec![2]));

    registry.delete("t-value", None).await.unwrap();
    assert_eq!(registry.delete("order", None).await, Ok(vec![1]));
    assert!(matches!(registry.register("t-value", &orders()).await, Err(SchemaError::Invalid(_))));
    assert_eq!(
        registry.version_even_deleted("order", "1").await.unwrap().schema.text,
        avro("").text
    );
    let refusal = SchemaError::Referenced { subject: "t-value".to_owned(), version: 1 };
    assert_eq!(registry.erase("order", None).await, Err(refusal));
    registry.erase("t-value", None).await.unwrap();
    assert_eq!(registry.erase("order", None).await, Ok(vec![1, 2]));
}

#[tokio::test(start_paused = true)]
async fn a_reference_to_the_latest_version_is_stored_with_its_number() {
    let registry = registry();
    let mut latest = orders();
    latest.references[0].version = Reference::LATEST;
    registry.register("t-value", &latest).await.unwrap_err();
    registry.register("order", &avro("")).await.unwrap();
    registry.register("t-value", &latest).await.unwrap();
    let stored = registry.version("t-value", "1").await.unwrap();
    assert_eq!(stored.schema.references, orders().references);
}

#[tokio::test(start_paused = true)]
async fn a_topic_is_checked_though_its_reference_is_stored_as_deleted() {
    let registry = registry();
    let id = registry.register("order", &avro("")).await.unwrap();
    registry.register("t-value", &orders()).await.unwrap();
    let deleted = Version { id, is_deleted: true, ..Version::default() };
    store(&registry, |tx| tx.put(&VERSIONS, &("order".to_owned(), 1), &deleted, None)).await;
    let checker = Checker::new(registry);
    assert_eq!(check(&checker, "t", br#"[{"id": 1}]"#).await, Ok(()));
    assert!(check(&checker, "t", b"7").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_schema_that_cannot_be_read_refuses_events() {
    let registry = registry();
    let id = registry.register("t-value", &avro("")).await.unwrap();
    let unreadable = Schema { text: "\"future\"".to_owned(), ..Schema::default() };
    store(&registry, |tx| tx.put(&SCHEMAS, &(id,), &unreadable, None)).await;
    let refusal = check(&Checker::new(registry.clone()), "t", br#"{"id": 1}"#).await;
    assert!(refusal.unwrap_err().to_string().contains("cannot be checked"));
    let next = registry.register("t-value", &schema(Kind::Avro, "\"int\"")).await;
    assert!(matches!(next, Err(SchemaError::Incompatible { .. })), "{next:?}");
}

#[tokio::test(start_paused = true)]
async fn versions_beyond_one_page_count() {
    let registry = registry();
    let id = registry.register("s", &avro("")).await.unwrap();
    let deleted =
        Version { id, is_deleted: true, upcast: " ".repeat(1 << 20), ..Version::default() };
    store(&registry, |tx| {
        (1..=6).for_each(|n| tx.put(&VERSIONS, &("s".to_owned(), n), &deleted, None))
    })
    .await;
    registry.register("s", &avro("")).await.unwrap();
    assert_eq!(registry.versions("s").await, Ok(vec![7]));
}

#[tokio::test(start_paused = true)]
async fn two_schemas_of_one_name_must_be_compatible() {
    for (second, is_accepted) in [("long", true), ("string", false)] {
        let registry = registry();
        let register = async |subject: &str, name: &str, kind: &str, to: &[(&str, &str)]| {
            let text = format!(
                r#"{{"type":"record","name":"{name}","fields":[{{"name":"v","type":{kind}}}]}}"#
            );
            let reference = |it: &(&str, &str)| Reference {
                name: it.0.to_owned(),
                subject: it.1.to_owned(),
                version: 1,
            };
            let references = to.iter().map(reference).collect();
            registry.register(subject, &NewSchema { references, ..schema(Kind::Avro, &text) }).await
        };
        register("m1", "M", r#""int""#, &[]).await.unwrap();
        register("m2", "M", &format!("{second:?}"), &[]).await.unwrap();
        register("a", "A", r#""M""#, &[("M", "m1")]).await.unwrap();
        register("b", "B", r#""M""#, &[("M", "m2")]).await.unwrap();
        let both = register("t", "T", r#"["A","B"]"#, &[("A", "a"), ("B", "b")]).await;
        assert_eq!(both.is_ok(), is_accepted, "{both:?}");
    }
}

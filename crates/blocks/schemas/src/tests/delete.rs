//! Soft and permanent deletion, and versions that are not there.

use super::{Compatibility, SchemaError, avro, registry};
use crate::tables::SCHEMAS;
use outrigger_keyspace::Level;

#[tokio::test(start_paused = true)]
async fn a_version_is_deleted_softly_and_then_permanently() {
    let registry = registry();
    let shared = registry.register("s", &avro("")).await.unwrap();
    registry.register("other", &avro("")).await.unwrap();
    let second = avro(r#", {"name": "n", "type": "int", "default": 0}"#);
    let own = registry.register("s", &second).await.unwrap();
    registry.set_level("s", Some(Compatibility::Full)).await.unwrap();

    let version = Some(2);
    assert_eq!(registry.erase("s", Some("2")).await, Err(SchemaError::NotDeleted { version }));
    assert_eq!(registry.delete("s", Some("latest")).await, Ok(vec![2]));
    assert_eq!(registry.delete("s", Some("2")).await, Err(SchemaError::Deleted { version }));
    assert_eq!(registry.erase("s", None).await, Err(SchemaError::NotDeleted { version: None }));
    assert_eq!(registry.schema(own).await.unwrap().text, second.text);
    assert_eq!(registry.erase("s", Some("2")).await, Ok(vec![2]));
    assert_eq!(registry.erase("s", Some("2")).await, Err(SchemaError::NoVersion));
    assert_eq!(registry.version_even_deleted("s", "2").await, Err(SchemaError::NoVersion));
    assert_eq!(registry.schema(own).await, Err(SchemaError::NoSchema));

    let snapshot = registry.space.snapshot(Level::Linearizable).await.unwrap();
    let row = snapshot.get(&SCHEMAS.key(&(own,))).await.unwrap().unwrap();
    assert_eq!(SCHEMAS.decode(row.bytes).unwrap().text, "");
    assert_eq!(registry.own_level("s").await, Ok(Some(Compatibility::Full)));

    assert_eq!(registry.delete("s", None).await, Ok(vec![1]));
    assert_eq!(registry.delete("s", None).await, Err(SchemaError::Deleted { version: None }));
    assert_eq!(registry.erase("s", None).await, Ok(vec![1]));
    assert_eq!(registry.erase("s", None).await, Err(SchemaError::NoSubject("s".to_owned())));
    assert_eq!(registry.list_with(true).await, Ok(vec![("other".to_owned(), 1, shared)]));
    assert_eq!(registry.schema(shared).await.unwrap().text, avro("").text);
    assert_eq!(registry.own_level("s").await, Ok(None));

    // Neither the id nor the number is reused.
    assert_eq!(registry.register("s", &second).await, Ok(own + 1));
    assert_eq!(registry.version("s", "latest").await.unwrap().version, 3);
}

#[tokio::test(start_paused = true)]
async fn any_schema_is_compatible_with_a_subject_without_versions() {
    let registry = registry();
    for version in [None, Some("latest"), Some("-1")] {
        assert_eq!(registry.test("new", version, &avro("")).await, Ok(Vec::new()));
    }
    assert_eq!(registry.test("new", Some("1"), &avro("")).await, Err(SchemaError::NoVersion));
    assert!(matches!(registry.test("new", None, &avro(",")).await, Err(SchemaError::Invalid(_))));
}

#[tokio::test(start_paused = true)]
async fn a_version_is_a_positive_number_or_the_latest() {
    let registry = registry();
    registry.register("s", &avro("")).await.unwrap();
    for text in ["a", "0", "-2", "1.0", "2147483648"] {
        let errors = [
            registry.version("s", text).await.err(),
            registry.version_even_deleted("s", text).await.err(),
            registry.delete("s", Some(text)).await.err(),
            registry.test("s", Some(text), &avro("")).await.err(),
        ];
        assert_eq!(errors, [const { Some(SchemaError::InvalidVersion) }; 4], "{text}");
    }
}

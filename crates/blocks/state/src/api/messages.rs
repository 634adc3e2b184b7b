//! The requests of the state API over HTTP.

use outrigger_server::{
    any_case,
    http::{json::Metadata, query::Parameter},
    parameters,
};
use serde_json::value::RawValue;

any_case! {
    /// An item to write.
    StateItem<'a> besides ["contentType"] {
        /// The key. It is required.
        key: String = "key",
        /// The value, which is stored as it is written.
        value: &'a RawValue = "value",
        /// The item is written only while the key has this etag.
        etag: String = "etag",
        /// Metadata, such as `ttlInSeconds`. That of the request overrides it.
        metadata: Metadata = "metadata",
        /// How it is written.
        options: StateOptions<'a> = "options",
    }
}

any_case! {
    /// How an item is written.
    StateOptions<'a> besides ["retryPolicy"] {
        /// `first-write`; `last-write` to compare no etag; or `if-absent` to create a key that later writes may change without one.
        concurrency: String = "concurrency",
        /// `strong` or `eventual`.
        consistency: String = "consistency",
    }
}

any_case! {
    /// Keys to read.
    BulkGet<'a> besides [] {
        /// The keys.
        keys: Vec<String> = "keys",
        /// It has no effect: the keys are always read from one snapshot.
        parallelism: i64 = "parallelism",
        /// Metadata for the store.
        metadata: Metadata = "metadata",
    }
}

any_case! {
    /// A transaction.
    TransactionBody<'a> besides [] {
        /// Its steps, in order.
        operations: Vec<TransactionStep<'a>> = "operations",
        /// Metadata for all steps.
        metadata: Metadata = "metadata",
    }
}

any_case! {
    /// One step of a transaction.
    TransactionStep<'a> besides [] {
        /// `upsert`, `delete` or `publish`.
        operation: String = "operation",
        /// The item to write or delete.
        request: StateItem<'a> = "request",
    }
}

parameters! {
    /// How keys are read.
    ReadQuery {
        /// `strong` or `eventual`.
        consistency: Parameter = "consistency",
    }
}

parameters! {
    /// Which keys are listed.
    ListQuery {
        /// What they begin with.
        prefix: Parameter = "prefix",
        /// The `next` of the page before.
        after: Parameter = "after",
        /// The most keys of the page: up to 1,000, and 100 by default.
        limit: Parameter<u32> = "limit",
        /// Whether the values are returned too.
        values: Parameter<bool> = "values",
        /// `strong` or `eventual`.
        consistency: Parameter = "consistency",
    }
}

parameters! {
    /// How a key is deleted.
    DeleteQuery {
        /// `strong` or `eventual`.
        consistency: Parameter = "consistency",
        /// `first-write`; `last-write` to compare no etag; or `if-absent` to create a key that later writes may change without one.
        concurrency: Parameter = "concurrency",
    }
}

#[cfg(test)]
mod tests {
    use super::{BulkGet, StateItem};

    #[test]
    fn field_names_ignore_case_and_types_are_strict() {
        let read: StateItem<'_> = serde_json::from_str(
            r#"{"KEY":"a","value":{"n": 1.0},"ETag":null,"Options":{"Concurrency":"first-write"},"contentType":[{}],"metadata":{"ttlInSeconds":1,"x":null}}"#,
        )
        .unwrap();
        assert_eq!(read.key.as_deref(), Some("a"));
        assert_eq!(read.value.map(|value| value.get()), Some(r#"{"n": 1.0}"#));
        assert_eq!(read.etag, None);
        assert_eq!(read.metadata.unwrap().0, [("ttlInSeconds".to_owned(), "1".to_owned())].into());
        assert_eq!(read.options.unwrap().concurrency.as_deref(), Some("first-write"));

        for wrong in
            ["[]", "null", "5", r#"{"keys":"a"}"#, r#"{"keys":[1]}"#, r#"{"parallelism":"all"}"#]
        {
            assert!(serde_json::from_str::<BulkGet<'_>>(wrong).is_err(), "{wrong}");
        }
        for wrong in [r#"{"key":5}"#, r#"{"etag":7}"#, r#"{"metadata":{"a":[1]}}"#, r#"["a"]"#] {
            assert!(serde_json::from_str::<StateItem<'_>>(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn unknown_field_error_suggests_a_name() {
        let refused = |json| serde_json::from_str::<StateItem<'_>>(json).unwrap_err().to_string();
        for (json, expected) in [
            (r#"{"key":"a","vlue":1}"#, "unknown field \"vlue\": did you mean \"value\"?"),
            (r#"{"key":"a","option":{}}"#, "did you mean \"options\"?"),
            (r#"{"key":"a","ttlInSeconds":1}"#, "\"ttlInSeconds\" goes into \"metadata\""),
            (r#"{"options":{"concurency":""}}"#, "did you mean \"concurrency\"?"),
            (r#"{"zebra":1}"#, "there are key, value, etag, metadata, options"),
        ] {
            let refused = refused(json);
            assert!(refused.contains(expected), "{json}: {refused}");
        }
    }

    #[test]
    fn field_names_may_have_escapes() {
        let read: StateItem<'_> = serde_json::from_str(r#"{"\u006bey":"a"}"#).unwrap();
        assert_eq!(read.key.as_deref(), Some("a"));
    }
}

//! The check of a component's entries, and that the tables agree with what the connectors read.

use super::{ServedBy, TABLES, keys, page};
use outrigger_resources::{Body, Component, Settings, Severity, Support, resolve};
use std::path::Path;

fn component(kind: &str, entries: &[(&str, &str)]) -> Component {
    let (kind, version) = kind.split_once('/').unwrap_or((kind, "v1"));
    let entries: Vec<String> =
        entries.iter().map(|(name, value)| format!("{{name: {name}, value: '{value}'}}")).collect();
    let source = format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: c}}\n\
         spec: {{type: {kind}, version: {version}, metadata: [{}]}}\n",
        entries.join(", ")
    );
    let (mut resources, _) = outrigger_resources::parse(Path::new("c.yaml"), source.as_bytes());
    let Body::Component(component) = resources.remove(0).body else { panic!("{source}") };
    *component
}

/// The issues about a component, one line each.
fn check(kind: &str, served: ServedBy, entries: &[(&str, &str)]) -> Vec<String> {
    let component = component(kind, entries);
    let (values, _) = resolve(&component, &|_, _, _| Err(String::new()), &|_| None);
    let keys = keys(&component.type_name, &component.version, served);
    let issues = keys.check(&Settings::new(&component, &values));
    let lines = issues.iter().map(|issue| {
        let severity = if issue.severity == Severity::Error { "error" } else { "warning" };
        format!("{severity}: {}. {}", issue.message, issue.remedy)
    });
    lines.collect()
}

#[test]
fn each_entry_is_used_or_named() {
    let redis = |entries| check("state.redis", ServedBy::Connector, entries);
    let silent =
        [("REDISHOST", "a"), ("actorStateStore", "true"), ("useOIDC", "false"), ("poolSize", "")];
    assert_eq!(redis(&silent), [""; 0]);

    for (entry, start, end) in [
        (&[("queryIndexes", "[]")], "warning: queryIndexes of the component c has no effect", ""),
        (&[("durability", "flush")], "warning: durability of the component c has no effect", ""),
        (&[("madeUp", "1")], "warning: madeUp of the component c is not known", ""),
        (&[("redisPasword", "x")], "warning: redisPasword", "Did you mean redisPassword?"),
        (&[("useOIDC", "true")], "error: useOIDC of the component c cannot be used", ""),
        (&[("primaryEncryptKey", "x")], "error: ", "Did you mean primaryEncryptionKey?"),
    ] {
        let lines = redis(entry);
        assert!(
            lines.len() == 1 && lines[0].starts_with(start) && lines[0].ends_with(end),
            "{lines:?}"
        );
    }

    let nats =
        |value| check("pubsub.jetstream", ServedBy::Connector, &[("ackPolicy", value)]).len();
    assert_eq!((nats("Explicit"), nats("none")), (0, 1));
    let table = |kind| check(kind, ServedBy::Connector, &[("tableName", "t")]).len();
    assert_eq!((table("state.postgresql"), table("state.postgresql/v2")), (0, 1));
}

#[test]
fn keys_of_a_system_that_is_not_used_are_not_judged() {
    let entries = [("useEntraID", "true"), ("poolSize", "3"), ("durability", "flush")];
    assert_eq!(check("state.redis", ServedBy::Embedded, &entries), [""; 0]);
    for (kind, served, expected) in [
        ("state.redis", ServedBy::Embedded, 2),
        ("state.outrigger", ServedBy::Embedded, 2),
        ("state.memcached", ServedBy::Embedded, 1),
        ("state.redis", ServedBy::Pluggable, 1),
    ] {
        let lines = check(kind, served, &[("madeUp", "1"), ("keyprefx", "a")]);
        assert_eq!(lines.len(), expected, "{kind} {served:?}: {lines:?}");
    }
}

#[test]
fn every_type_with_a_connector_has_a_table() {
    for kind in crate::built_types() {
        assert!(
            keys(kind, "v1", ServedBy::Connector).is_complete && page(Some(kind)).is_some(),
            "{kind}"
        );
    }
    assert_eq!(page(Some("OUTR-0004")), None);

    let first = page(Some("state.postgresql/v1")).unwrap();
    assert!(first.contains("version 1") && !first.contains("version 2"), "{first}");
    for key in TABLES.iter().copied().flatten().flat_map(|table| table.keys) {
        assert!(key.names.split(' ').all(|name| !name.is_empty()), "{key:?}");
        assert!(key.support == Support::Used || !key.about.contains('|'), "{key:?}");
    }
}

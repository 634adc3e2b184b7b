//! Encrypted state: keys from a secret store, their rotation by a reload, and copies.

use crate::harness::{Sandbox, eventually, get, http, set, stderr, stdout};
use serde_json::json;
use std::path::Path;

const FLAGS: [&str; 4] = ["--resources-path", "resources", "--data-dir", "data"];
const KEYS_MISSING: &str = "is encrypted, and its component has no primaryEncryptionKey";
const SECRETS: &str = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: keys}\n\
    spec: {type: secretstores.local.file, version: v1, metadata: [{name: secretsFile, value: keys.json}]}\n";

/// Declares the store `name`, whose primary and secondary key are the secrets `keys`.
fn declare(sandbox: &Sandbox, name: &str, keys: &[&str]) {
    let entry =
        |(role, key)| format!("{{name: {role}EncryptionKey, secretKeyRef: {{name: {key}}}}}");
    let entries: Vec<String> = ["primary", "secondary"].iter().zip(keys).map(entry).collect();
    let text = format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {name}}}\nauth: {{secretStore: keys}}\n\
         spec: {{type: state.outrigger, version: v1, metadata: [{}]}}\n",
        entries.join(", ")
    );
    let file = sandbox.path().join(format!("resources/{name}.yaml"));
    std::fs::rename(sandbox.file("next.yaml", &text), file).unwrap();
}

fn holds(path: &Path, text: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| holds(&entry.unwrap().path(), text)),
        Err(_) => std::fs::read(path).is_ok_and(|all| String::from_utf8_lossy(&all).contains(text)),
    }
}

#[test]
fn keys_rotate_while_the_runtime_runs_and_a_copy_is_encrypted_anew() {
    let sandbox = Sandbox::new();
    let old = "a1".repeat(16);
    let new = "b2".repeat(32);
    sandbox.file("keys.json", &format!(r#"{{"old": "{old}", "new": "{new}\n", "bad": "hush"}}"#));
    sandbox.file("resources/keys.yaml", SECRETS);
    declare(&sandbox, "statestore", &["old"]);
    declare(&sandbox, "copy", &["new"]);
    let (mut running, port) = sandbox.sidecar(&FLAGS);
    assert!(http(port, "GET", "/v1.0/metadata", "").body.contains("ENCRYPTED"));
    assert_eq!(set(port, "first", r#""card-1""#), 204);

    // A key that cannot be had never switches encryption off.
    for (key, why) in [("absent", "needs the secret absent"), ("bad", "hexadecimal digits")] {
        declare(&sandbox, "statestore", &[key]);
        running.until(why);
    }
    assert_eq!(get(port, "first"), r#""card-1""#);
    declare(&sandbox, "statestore", &["new", "old"]);
    running.until("component statestore changed");
    assert_eq!(set(port, "second", r#""card-2""#), 204);
    assert_eq!(get(port, "first"), r#""card-1""#);

    let copy = |from, to| sandbox.output(&[&["state", "copy", from, to], &FLAGS[..]].concat());
    for (to, expected) in [("embedded:copy", "2 of 2"), ("copy", "0 of 2")] {
        let copied = copy("statestore", to);
        assert!(stdout(&copied).contains(expected), "{}{}", stdout(&copied), stderr(&copied));
    }
    assert_eq!(http(port, "GET", "/v1.0/state/copy/first", "").body, r#""card-1""#);

    declare(&sandbox, "statestore", &["new"]);
    running.until("component statestore changed");
    assert_eq!(get(port, "second"), r#""card-2""#);
    assert!(get(port, "first").contains("ERR_STATE_DECRYPT"));
    assert!(stderr(&copy("statestore", "copy")).contains(r#"the key "old""#));

    declare(&sandbox, "statestore", &["new", "old"]);
    let reencrypt = |app| {
        let done = sandbox
            .output(&[&["state", "reencrypt", "statestore", "--app-id", app], &FLAGS[..]].concat());
        format!("{}{}", stdout(&done), stderr(&done))
    };
    for (app, expected) in [("other", "has no keys"), ("app", "1 of 2"), ("app", "0 of 2")] {
        let said = reencrypt(app);
        assert!(said.contains(expected), "{said}");
    }
    declare(&sandbox, "statestore", &["new"]);
    assert!(stdout(&copy("statestore", "copy")).contains("2 were there already"));

    let (_, log) = running.stop();
    assert!(![&*old, &*new, "hush"].iter().any(|key| log.contains(key)), "{log}");
    let data = sandbox.path().join("data");
    assert!(holds(&data, "||old") && !holds(&data, "card-"));
}

#[test]
fn many_values_are_encrypted_anew_while_the_app_changes_them() {
    const KEYS: usize = 500;
    let sandbox = Sandbox::new();
    let old = "a1".repeat(16);
    let new = "b2".repeat(32);
    sandbox.file("keys.json", &format!(r#"{{"old": "{old}", "new": "{new}"}}"#));
    sandbox.file("resources/keys.yaml", SECRETS);
    declare(&sandbox, "statestore", &["old"]);
    let (mut running, port) = sandbox.sidecar(&FLAGS);
    let items: Vec<_> = (0..KEYS).map(|n| json!({ "key": format!("k{n}"), "value": 0 })).collect();
    assert_eq!(http(port, "POST", "/v1.0/state/statestore", &json!(items).to_string()).status, 204);
    declare(&sandbox, "statestore", &["new", "old"]);
    running.until("component statestore changed");

    let mut expected = vec![0; KEYS];
    std::thread::scope(|scope| {
        let arguments = [&["state", "reencrypt", "statestore", "--app-id", "app"], &FLAGS[..]];
        let sandbox = &sandbox;
        let command = scope.spawn(move || sandbox.output(&arguments.concat()));
        for n in (0..KEYS).step_by(7).cycle().take_while(|_| !command.is_finished()) {
            expected[n] += 1;
            assert_eq!(set(port, &format!("k{n}"), &expected[n].to_string()), 204);
        }
        let done = command.join().unwrap();
        assert!(stdout(&done).contains(&format!(" of {KEYS} ")), "{}", stderr(&done));
    });

    declare(&sandbox, "statestore", &["new"]);
    running.until("component statestore changed");
    for (n, value) in expected.iter().enumerate() {
        assert_eq!(get(port, &format!("k{n}")), value.to_string());
    }

    // The default components have a store of the same name.
    // The keys go first: a reload in between would otherwise remove the store.
    for file in ["resources/keys.yaml", "resources/statestore.yaml"] {
        std::fs::remove_file(sandbox.path().join(file)).unwrap();
    }
    running.until("would be replaced by the default one");
    assert_eq!(get(port, "k1"), expected[1].to_string());
    sandbox.file("resources/keys.yaml", SECRETS);
    declare(&sandbox, "statestore", &[]);
    running.until(KEYS_MISSING);
    assert_eq!(get(port, "k1"), expected[1].to_string());
}

#[test]
fn an_encrypted_store_starts_without_keys_only_on_purpose() {
    let key = "a1".repeat(16);
    for (kind, settings) in [
        ("outrigger", ""),
        ("sharded", "{name: shards, value: 'embedded:a, embedded:b'},"),
        ("replicated", "{name: site, value: eu}, {name: secret, value: sixteen characters},"),
    ] {
        let sandbox = Sandbox::new();
        let declare = |entry: &str| {
            let text = format!(
                "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: statestore}}\n\
                 spec: {{type: state.{kind}, version: v1, metadata: [{settings} {entry}]}}\n"
            );
            sandbox.file("resources/store.yaml", &text);
        };

        let saves = || {
            let (running, port) = sandbox.sidecar(&FLAGS);
            assert_eq!(set(port, "card", "1"), 204, "{kind}");
            let listed = http(port, "GET", "/v1.0-alpha1/state/statestore", "").body;
            assert!(listed.contains("card") && !listed.contains("encrypted"), "{listed}");
            running.stop();
        };
        declare(&format!("{{name: primaryEncryptionKey, value: {key}}}"));
        saves();
        declare("{name: allowUnencrypted, value: 'true'}");
        saves();

        declare("");
        let start = [
            "sidecar",
            "--app-id=app",
            "--metrics-port=0",
            "--dapr-http-port=0",
            "--dapr-grpc-port=0",
        ];
        let (code, log) = sandbox.start(&[&start[..], &FLAGS].concat()).end();
        assert!(code != 0 && log.contains(KEYS_MISSING), "{kind}: {log}");

        let secondary = format!("{{name: secondaryEncryptionKey, value: {key}}}");
        declare(&secondary);
        saves();
        assert!(stdout(&sandbox.output(&["check"])).contains("writes unencrypted ones"), "{kind}");
        declare(&format!("{secondary}, {{name: allowUnencrypted, value: 'true'}}"));
        assert!(sandbox.output(&["check"]).status.success(), "{kind}");
        saves();
        let reencrypt = ["state", "reencrypt", "statestore", "--app-id=app"];
        let done = sandbox.output(&[reencrypt, FLAGS].concat());
        assert!(done.status.success(), "{kind}: {done:?}");
        declare("");
        saves();
    }
}

#[test]
fn a_pending_write_with_the_old_key_or_none_stops_the_rotation() {
    rotate_with_a_pending_write(&["old"]);
    rotate_with_a_pending_write(&[]);
}

fn rotate_with_a_pending_write(keys: &[&str]) {
    let sandbox = Sandbox::new();
    let old = "a1".repeat(16);
    let new = "b2".repeat(32);
    sandbox.file("keys.json", &format!(r#"{{"old": "{old}", "new": "{new}"}}"#));
    sandbox.file("resources/keys.yaml", SECRETS);
    let cache = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: statestore}\nspec: {type: state.cached, version: v1, \
        metadata: [{name: store, value: db}, {name: writes, value: back}, {name: flushInterval, value: 1m}]}\n";
    sandbox.file("resources/cache.yaml", cache);
    declare(&sandbox, "db", keys);
    let (running, port) = sandbox.sidecar(&FLAGS);
    // The pause after a flush holds the next write back.
    assert_eq!(set(port, "a", "1"), 204);

    (0..5_000).find(|_| http(port, "GET", "/v1.0/state/db/a", "").status == 200);
    assert_eq!(set(port, "b", "2"), 204);
    drop(running);
    declare(&sandbox, "db", &["new", "old"]);
    let done =
        sandbox.output(&[&["state", "reencrypt", "db", "--app-id", "app"], &FLAGS[..]].concat());
    assert!(stderr(&done).contains("wait in a cache"), "{}{}", stdout(&done), stderr(&done));
}

/// Writes the file of the component `name`.
fn component(sandbox: &Sandbox, name: &str, kind: &str, entries: &[(&str, &str)]) {
    let entries =
        Vec::from_iter(entries.iter().map(|(name, value)| json!({"name": name, "value": value})));
    let document = json!({
        "apiVersion": "dapr.io/v1alpha1", "kind": "Component", "metadata": {"name": name},
        "spec": {"type": kind, "version": "v1", "metadata": entries},
    });
    sandbox.file(&format!("resources/{name}.yaml"), &document.to_string());
}

#[test]
fn an_event_in_the_embedded_outbox_with_the_old_key_stops_the_rotation() {
    // A broker that never responds.
    let broker = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = broker.local_addr().unwrap().to_string();
    let old = "a1".repeat(16);
    let new = "b2".repeat(16);
    for metadata in [json!({}), json!({"deliverAfter": "1h"})] {
        let sandbox = Sandbox::new();
        component(&sandbox, "bus", "pubsub.redis", &[("redisHost", &address)]);
        let declare = |name: &str, primary: &str, secondary: &str, more: &[(&str, &str)]| {
            let entries = [
                ("outboxPublishPubsub", "bus"),
                ("outboxPublishTopic", "saved"),
                ("encryptOutbox", "true"),
                ("primaryEncryptionKey", primary),
                ("secondaryEncryptionKey", secondary),
            ];
            component(&sandbox, name, "state.outrigger", &[&entries, more].concat());
        };

        let reencrypt =
            |name| sandbox.output(&[["state", "reencrypt", name, "--app-id=app"], FLAGS].concat());
        declare("db", &old, &new, &[]);

        let (running, port) = sandbox.sidecar(&[&FLAGS[..], &["--components=real"]].concat());
        let upsert = json!({"operation": "upsert", "request": {"key": "k", "value": 1, "metadata": metadata}});
        let body = json!({"operations": [upsert]}).to_string();
        assert_eq!(http(port, "POST", "/v1.0/state/db/transaction", &body).status, 204);

        let done = reencrypt("db");
        assert!(done.status.success(), "an event with the primary key may wait: {done:?}");
        drop(running);

        declare("db", &new, &old, &[]);
        declare("heir", &new, &old, &[("adopts", "embedded:db")]);
        for name in ["db", "heir"] {
            let done = reencrypt(name);
            assert!(
                stderr(&done).contains("still need the secondary key"),
                "{name}, {metadata}: {done:?}"
            );
        }
    }
}

#[test]
fn a_copy_does_not_miss_the_pending_writes_of_a_cache() {
    let sandbox = Sandbox::new();
    let declare_cache = |interval| {
        let entries = [("store", "db"), ("writes", "back"), ("flushInterval", interval)];
        component(&sandbox, "statestore", "state.cached", &entries);
    };
    let copy = |more: &[&str]| sandbox.output(&[&["state", "copy"], more, &FLAGS].concat());
    for name in ["db", "copy", "unrelated"] {
        component(&sandbox, name, "state.outrigger", &[]);
    }

    // The pause after a flush holds the next write back.
    let start_and_flush = |key: &str| {
        let (running, port) = sandbox.sidecar(&FLAGS);
        assert_eq!(set(port, key, "1"), 204);
        eventually("a flush", || {
            http(port, "GET", &format!("/v1.0/state/db/{key}"), "").status == 200
        });
        (running, port)
    };

    declare_cache("3s");
    let (running, port) = start_and_flush("a");
    assert_eq!(set(port, "a", "2"), 204);
    let done = copy(&["db", "copy"]);
    assert_eq!(http(port, "GET", "/v1.0/state/copy/a", "").body, "2", "{done:?}");
    running.stop();

    declare_cache("1m");
    let (running, port) = start_and_flush("b");
    assert_eq!(http(port, "DELETE", "/v1.0/state/statestore/a", "").status, 204);
    drop(running);
    let done = copy(&["db", "copy", "--prune"]);
    assert!(!done.status.success() && stderr(&done).contains("has not flushed"), "{done:?}");
    assert!(copy(&["db", "copy", "--partial"]).status.success());
    assert!(copy(&["copy", "unrelated"]).status.success());
}

#[test]
fn a_running_runtime_without_keys_stops_writing_once_another_encrypts() {
    let sandbox = Sandbox::new();
    sandbox.file("keys.json", &format!(r#"{{"key": "{}"}}"#, "a1".repeat(16)));
    sandbox.file("resources/keys.yaml", SECRETS);
    declare(&sandbox, "statestore", &[]);
    let (_plain, plain_port) = sandbox.sidecar(&[&FLAGS[..], &["--hot-reload=false"]].concat());
    assert_eq!(set(plain_port, "a", "1"), 204);

    declare(&sandbox, "statestore", &["key"]);
    let (_encrypting, port) = sandbox.sidecar(&FLAGS);
    assert_eq!(set(port, "b", "2"), 204);
    eventually("a refused write", || set(plain_port, "a", "1") != 204);
    eventually("the problem", || {
        stdout(&sandbox.output(&["doctor"])).contains("writes to statestore are refused")
    });
}

#[test]
fn a_counter_is_copied_there_and_back() {
    let sandbox = Sandbox::new();
    sandbox.file("keys.json", &format!(r#"{{"key": "{}"}}"#, "a1".repeat(16)));
    sandbox.file("resources/keys.yaml", SECRETS);
    declare(&sandbox, "statestore", &[]);
    declare(&sandbox, "copy", &["key"]);

    let (_running, port) = sandbox.sidecar(&FLAGS);
    let counter = |method, store: &str| {
        http(port, method, &format!("/v1.0-alpha1/counters/{store}/c"), r#"{"add": 5}"#).body
    };
    for (from, to, expected) in [("statestore", "copy", 5), ("copy", "statestore", 10)] {
        counter("POST", from);
        for _ in 0..2 {
            let done = sandbox.output(&[&["state", "copy", from, to], &FLAGS[..]].concat());
            assert_eq!(
                counter("GET", to),
                json!({"value": expected}).to_string(),
                "{}",
                stderr(&done)
            );
        }
    }
}

#[test]
fn each_of_many_counters_is_copied_or_kept_as_a_whole() {
    let sandbox = Sandbox::new();
    sandbox.file("keys.json", "{}");
    sandbox.file("resources/keys.yaml", SECRETS);
    declare(&sandbox, "statestore", &[]);
    declare(&sandbox, "copy", &[]);

    let (_running, port) = sandbox.sidecar(&FLAGS);
    let counter = |method, path: &str| {
        http(port, method, &format!("/v1.0-alpha1/counters/{path}"), r#"{"add": 5}"#).body
    };
    (0..260).for_each(|number| drop(counter("POST", &format!("statestore/c{number:03}"))));
    (0..3).for_each(|_| drop(counter("POST", "copy/c000")));
    for (flag, report, value) in
        [(&["--keep-existing"][..], "259 of 260", 15), (&[], "1 of 260", 5)]
    {
        let done =
            sandbox.output(&[&["state", "copy", "statestore", "copy"], flag, &FLAGS].concat());
        let said = stdout(&done) + &stderr(&done);
        assert!(said.contains(report), "{said}");
        assert_eq!(counter("GET", "copy/c000"), json!({"value": value}).to_string());
        assert_eq!(counter("GET", "copy/c259"), r#"{"value":5}"#);
    }
}

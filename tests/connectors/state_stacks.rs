//! Every use of a state store, on every stack of layers and every backend. A cell works, or is refused with a reason.
//!
//! The table in `docs/reference/state-features.md` is generated from the capabilities, and this test holds it to the real stores.

use crate::pluggable::program::Program;
use anyhow::{Context, Result, bail, ensure};
use outrigger_tests::{
    App, Folder, Node, Reply, Start,
    app::subscriptions,
    components::component,
    http::Response,
    ports,
    servers::{Cassandra, Postgres, Redis},
    wait,
};
use serde_json::{Value, json};
use std::thread;

const TABLE: &str = include_str!("../../docs/reference/state-features.md");
const KEY: &str = "000102030405060708090a0b0c0d0e0f";
const STORE: &str = "/v1.0/state/statestore";
pub(crate) const SAGA: &str = "{apiVersion: outrigger.dev/v1, kind: Saga, metadata: {name: hold}, spec: {steps: [{name: hold, locks: {store: statestore, keys: [held]}, wait: {signal: go}}]}}";

const REFUSALS: [&str; 4] = [
    "ERR_STATE_NOT_SUPPORTED",
    "actors cannot use",
    "doesn't support transactions",
    "does not support querying",
];

type Use = fn(&Stack) -> Result<()>;

/// The columns of the table.
const USES: [Use; 12] = [
    values,
    etags,
    transactions,
    lifetimes,
    queries,
    counters,
    counter_lifetimes,
    actors,
    inbox,
    outbox,
    fences,
    semantic_locks,
];

/// The runtime has said that it does not do this.
#[derive(Debug)]
struct Refused(String);

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "refused: {}", self.0)
    }
}

/// The type of a component, and its address.
type Backend = (&'static str, Vec<(&'static str, String)>);

struct Stack {
    node: Node,
    app: App,
    has_outbox: bool,
    _pluggable: (Option<Program>, Folder),
}

impl Stack {
    /// A runtime whose `statestore` has these `layers`, as the table names them.
    fn start(
        layers: &str,
        is_encrypted: bool,
        backend: &dyn Fn() -> Result<Backend>,
    ) -> Result<Self> {
        let stored = |name, (kind, entries): Backend, more: &[(&str, &str)]| {
            let entries = Vec::from_iter(
                entries.iter().map(|(name, value)| (*name, &**value)).chain(more.iter().copied()),
            );
            component(name, kind, "v1", &entries)
        };
        let mut files = vec![
            SAGA.to_owned(),
            component("bus", "pubsub.outrigger", "v1", &[]),
            component("locks", "lock.outrigger", "v1", &[]),
        ];
        let mut name = "statestore";
        if layers.contains("cache") {
            let writes = if layers.contains("write-back") { "back" } else { "through" };
            // A pluggable store need not tell a cache when a value expires.
            let ttl = if backend()?.0 == "state.mine" { "1s" } else { "600s" };
            files.push(component(
                name,
                "state.cached",
                "v1",
                &[("store", "db"), ("writes", writes), ("flushInterval", "20ms"), ("ttl", ttl)],
            ));
            name = "db";
        }
        let store = if layers.contains("shards") {
            files.extend([stored("a", backend()?, &[]), stored("b", backend()?, &[])]);
            (
                "state.sharded",
                vec![("shards", "a, b".to_owned()), ("actorStateStore", "true".to_owned())],
            )
        } else if layers.contains("sites") {
            (
                "state.replicated",
                vec![
                    ("site", "eu".to_owned()),
                    ("secret", KEY.to_owned()),
                    ("listen", format!("127.0.0.1:{}", ports::free())),
                ],
            )
        } else {
            backend()?
        };
        let app = App::start(|it| match it.path.as_str() {
            "/dapr/config" => Reply::json(&json!({"entities": ["Cart"]})),
            "/dapr/subscribe" => Reply::json(&subscriptions("bus", &["saved"])),
            _ => Reply::status(200),
        })?;
        let sockets = Folder::new("stacks")?;
        let program = (store.0 == "state.mine")
            .then(|| Program::start(&sockets.join("mine.sock")))
            .transpose()?;
        let start = |outbox: &[(&str, &str)]| {
            let key = Vec::from_iter(is_encrypted.then_some(("primaryEncryptionKey", KEY)));
            let store = stored(name, store.clone(), &[outbox, &key].concat());
            Start::sidecar("shop")
                .app_port(app.port)
                .environment("DAPR_COMPONENTS_SOCKETS_FOLDER", sockets.path())
                .resource("store.yaml", &store)
                .resource("others.yaml", &files.join("\n---\n"))
                .ready()
        };
        let (node, has_outbox) =
            match start(&[("outboxPublishPubsub", "bus"), ("outboxPublishTopic", "saved")]) {
                Err(refusal) if format!("{refusal:#}").contains("outboxPublish") => {
                    (start(&[])?, false)
                }
                node => (node?, true),
            };
        until("the store", || Ok(node.get(&format!("{STORE}/none"))?.status == 204))?;
        Ok(Self { node, app, has_outbox, _pluggable: (program, sockets) })
    }

    /// The response to a request that has succeeded.
    fn post(&self, path: &str, body: Value) -> Result<Response> {
        let response = self.node.post(path, &body)?;
        let text = response.text();
        if REFUSALS.iter().any(|it| text.contains(it))
            || response.status == 400 && path.contains("ifFence")
        {
            bail!(Refused(text));
        }
        ensure!(response.status < 300, "{path}: {} {text}", response.status);
        Ok(response)
    }

    fn transact(&self, values: &[(&str, u32)], metadata: Value) -> Result<Response> {
        let operations = Value::from_iter(values.iter().map(
            |(key, value)| json!({"operation": "upsert", "request": {"key": key, "value": value}}),
        ));
        self.post(
            &format!("{STORE}/transaction"),
            json!({"operations": operations, "metadata": metadata}),
        )
    }

    fn get(&self, key: &str) -> Result<Value> {
        let response = self.node.get(&format!("{STORE}/{key}"))?;
        ensure!(response.status < 300, "{}", response.text());
        Ok(response.json())
    }
}

fn until(what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    wait::poll(wait::SOON * 3, || holds().ok()?.then_some(()))
        .with_context(|| format!("waited in vain for {what}"))
}

fn values(stack: &Stack) -> Result<()> {
    stack.post(STORE, json!([{"key": "v1", "value": {"n": 1}}, {"key": "v2", "value": "text"}]))?;
    ensure!(stack.get("v2")? == "text");
    stack.node.send("DELETE", &format!("{STORE}/v2"), &[], b"")?;
    let all = stack.post(&format!("{STORE}/bulk"), json!({"keys": ["v2", "v1"]}))?.json();
    ensure!(all[0]["data"].is_null() && all[1]["data"] == json!({"n": 1}), "{all}");
    Ok(())
}

fn etags(stack: &Stack) -> Result<()> {
    stack.post(
        STORE,
        json!([{"key": "e", "value": 1, "options": {"concurrency": "first-write"}}]),
    )?;
    let change = json!([{"key": "e", "value": 2, "etag": stack.node.get(&format!("{STORE}/e"))?.header("etag")}]);
    stack.post(STORE, change.clone())?;
    ensure!(stack.node.post(STORE, &change)?.status == 409);
    Ok(())
}

fn transactions(stack: &Stack) -> Result<()> {
    stack.transact(&[("{t}a", 1), ("{t}b", 2)], json!({}))?;
    let operations = json!([{"operation": "delete", "request": {"key": "{t}a"}}, {"operation": "upsert", "request": {"key": "{t}b", "value": 3, "etag": "999999"}}]);
    ensure!(
        stack
            .node
            .post(&format!("{STORE}/transaction"), &json!({"operations": operations}))?
            .status
            >= 400
    );
    ensure!([stack.get("%7Bt%7Da")?, stack.get("%7Bt%7Db")?] == [1, 2]);
    Ok(())
}

fn lifetimes(stack: &Stack) -> Result<()> {
    stack.post(STORE, json!([{"key": "short", "value": 1, "metadata": {"ttlInSeconds": "1"}}, {"key": "long", "value": 1, "metadata": {"ttlInSeconds": "600"}}]))?;
    until("the expiry", || Ok(stack.get("short")?.is_null()))?;
    ensure!(stack.get("long")? == 1);
    Ok(())
}

fn queries(stack: &Stack) -> Result<()> {
    stack.post(
        STORE,
        (0..10).map(|n| json!({"key": format!("q{n}"), "value": {"q": n}})).collect(),
    )?;
    stack.post("/v1.0-alpha1/state/statestore/query", json!({}))?;
    until("four results", || {
        let found = stack
            .post("/v1.0-alpha1/state/statestore/query", json!({"filter": {"GTE": {"q": 6}}}))?
            .json();
        Ok(found["results"].as_array().map(Vec::len) == Some(4))
    })
}

/// Adds 1 to the counter at `path` twelve times, from several threads, and four more times with one inbox id.
fn add_concurrently(stack: &Stack, path: &str) -> Result<()> {
    // An addition with an inbox id is a transaction.
    let has_inbox = stack.node.get("/v1.0/metadata")?.text().contains("TRANSACTIONAL");
    let add = || {
        [None, None, has_inbox.then_some("once"), None]
            .into_iter()
            .try_for_each(|id| stack.post(path, json!({"add": 1, "inboxId": id})).map(drop))
    };
    thread::scope(|scope| {
        [(); 4].map(|()| scope.spawn(add)).into_iter().try_for_each(|it| it.join().unwrap())
    })?;
    let counted = stack.node.get(path)?.json();
    ensure!(counted["value"] == if has_inbox { 13 } else { 16 }, "{counted}");
    Ok(())
}

fn counters(stack: &Stack) -> Result<()> {
    add_concurrently(stack, "/v1.0-alpha1/counters/statestore/c")
}

fn counter_lifetimes(stack: &Stack) -> Result<()> {
    add_concurrently(stack, "/v1.0-alpha1/counters/statestore/day?metadata.ttlInSeconds=86400")?;
    let path = "/v1.0-alpha1/counters/statestore/quota";
    stack.post(path, json!({"add": 1_000_000}))?;
    // Further additions do not put its end off, and what it had before ends too.
    until("a new window", || {
        stack.post(&format!("{path}?metadata.ttlInSeconds=1"), json!({"add": 1}))?;
        Ok(stack.node.get(path)?.json()["value"] == 1)
    })
}

fn actors(stack: &Stack) -> Result<()> {
    let save = |id: &str, key: &str, value: u32| {
        stack.post(&format!("/v1.0/actors/Cart/{id}/method/wake"), json!(null))?;
        stack.post(
            &format!("/v1.0/actors/Cart/{id}/state"),
            json!([{"operation": "upsert", "request": {"key": key, "value": value}}]),
        )
    };
    for value in [1, 2] {
        save("a", "b||c", value)?;
        ensure!(save("a%7C%7Cb", "c", 9).is_err(), "that key is another actor's");
        ensure!(stack.node.get("/v1.0/actors/Cart/a%7C%7Cb/state/c")?.status == 400);
        ensure!(stack.node.get("/v1.0/actors/Cart/a/state/b%7C%7Cc")?.json() == value);
    }
    save("a%7C%7Cb", "own", 1).map(drop)
}

fn inbox(stack: &Stack) -> Result<()> {
    for value in [1, 2] {
        stack.transact(&[("i", value)], json!({"inboxId": "event-1"}))?;
    }
    ensure!(stack.get("i")? == 1);
    Ok(())
}

fn outbox(stack: &Stack) -> Result<()> {
    ensure!(stack.has_outbox, Refused("at load".to_owned()));
    stack.transact(&[("o", 4_711)], json!({}))?;
    until("the event", || {
        Ok(stack.app.bodies("/on/saved").iter().any(|event| event["data"] == 4_711))
    })
}

fn fences(stack: &Stack) -> Result<()> {
    let lock = json!({"resourceId": "r", "lockOwner": "me", "expiryInSeconds": 600});
    let token = stack.post("/v1.0-alpha1/lock/locks", lock.clone())?.json()["fencingToken"].clone();
    let path = format!("{STORE}?metadata.ifFence=locks/r%3Btoken%3D{token}");
    stack.post(&path, json!([{"key": "f", "value": 1}]))?;
    stack.post("/v1.0-alpha1/unlock/locks", lock)?;
    ensure!(stack.node.post(&path, &json!([{"key": "f", "value": 2}]))?.status == 412);
    Ok(())
}

fn semantic_locks(stack: &Stack) -> Result<()> {
    stack.post("/v1.0-alpha1/sagas/hold/start", json!({}))?;
    let change = json!([{"key": "held", "value": 1, "metadata": {"onPending": "fail"}}]);
    until("the mark", || Ok(stack.node.post(STORE, &change)?.code() == "ERR_STATE_PENDING"))
}

/// Runs the rows of the table that name this backend.
fn check(name: &str, backend: &dyn Fn() -> Result<Backend>) -> Result<()> {
    let rows =
        TABLE.lines().map(|line| Vec::from_iter(line.trim_matches('|').split('|').map(str::trim)));
    let rows = Vec::from_iter(
        rows.filter(|row| row.len() == 2 + USES.len() && row[1].split(", ").any(|it| it == name)),
    );
    ensure!(!rows.is_empty());
    let mut faults = Vec::new();
    for (row, is_encrypted) in rows.iter().flat_map(|row| [(row, false), (row, true)]) {
        let stack = &Stack::start(row[0], is_encrypted, backend)?;
        let results = thread::scope(|scope| {
            USES.map(|it| scope.spawn(move || it(stack))).map(|it| it.join().unwrap())
        });
        for (column, (result, promised)) in results.into_iter().zip(&row[2..]).enumerate() {
            match (*promised, result) {
                ("yes", Ok(())) => {}
                ("no", Err(error)) if error.is::<Refused>() => {}
                (_, result) => faults.push(format!(
                    "{}, encrypted: {is_encrypted}, column {column} says {promised}: {result:?}",
                    row[0]
                )),
            }
        }
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}

#[test]
fn over_the_embedded_store() -> Result<()> {
    check("embedded", &|| Ok(("state.outrigger", Vec::new())))
}

#[test]
fn over_redis() -> Result<()> {
    let redis = Redis::start(&["--databases", "64"])?;
    let next = std::cell::Cell::new(0);
    check("Redis", &|| {
        Ok((
            "state.redis",
            vec![
                ("redisHost", redis.address()),
                ("redisDB", next.replace(next.get() + 1).to_string()),
            ],
        ))
    })
}

#[test]
fn over_postgres() -> Result<()> {
    check("PostgreSQL", &|| {
        Ok(("state.postgresql", vec![("connectionString", Postgres::shared()?.database()?.1)]))
    })
}

#[test]
fn over_a_pluggable_store() -> Result<()> {
    check("pluggable", &|| Ok(("state.mine", Vec::new())))
}

#[test]
#[ignore = "three servers: `cargo xtask test --long`"]
fn over_a_redis_cluster() -> Result<()> {
    let servers = Redis::cluster()?;
    check("Redis Cluster", &|| {
        servers.iter().try_for_each(|server| server.cli(&["FLUSHALL"]).map(drop))?;
        Ok((
            "state.redis",
            vec![("redisHost", servers[0].address()), ("redisType", "cluster".to_owned())],
        ))
    })
}

#[test]
#[ignore = "a slow server: `cargo xtask test --long`"]
fn over_cassandra() -> Result<()> {
    let server = Cassandra::start(1)?;
    let next = std::cell::Cell::new(0);
    check("Cassandra", &|| {
        let table = format!("items{}", next.replace(next.get() + 1));
        Ok((
            "state.cassandra",
            vec![
                ("hosts", Cassandra::address(0)),
                ("port", server.port.to_string()),
                ("table", table),
            ],
        ))
    })
}

#[test]
fn sites_can_refuse_what_they_cannot_encrypt() -> Result<()> {
    let settings =
        [("site", "eu"), ("secret", KEY), ("primaryEncryptionKey", KEY), ("encryptedOnly", "true")];
    let node = Start::sidecar("shop")
        .resource("s.yaml", &component("statestore", "state.replicated", "v1", &settings))
        .ready()?;
    until("a write", || Ok(node.post(STORE, &json!([{"key": "k", "value": 1}]))?.status == 204))?;
    let addition = node.post("/v1.0-alpha1/counters/statestore/c", &json!({"add": 1}))?;
    let member = node.send("PUT", "/v1.0-alpha1/sets/statestore/s/ada", &[], b"")?;
    assert_eq!([addition.code(), member.code()], ["ERR_STATE_NOT_SUPPORTED"; 2]);
    Ok(())
}

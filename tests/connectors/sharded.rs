//! `state.sharded` on real servers and processes. What faults do to a move is tested in the simulation.

use anyhow::Result;
use outrigger_tests::{
    App, Node, Start,
    components::component,
    eventually,
    http::Response,
    servers::{Postgres, Redis},
    wait,
};
use serde_json::{Value, json};
use std::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
};

const SHARDS: &str = "/v1.0-alpha1/shards/orders";

fn shop(stores: &[String], settings: &[(&str, &str)]) -> Start {
    let all = [stores, &[component("orders", "state.sharded", "v1", settings)]].concat();
    Start::sidecar("shop").resource("stores.yaml", &all.join("\n---\n"))
}

fn fill(node: &Node, store: &str, count: usize) -> Result<()> {
    let items: Vec<_> =
        (0..count).map(|at| json!({"key": format!("order-{at:05}"), "value": {"n": at}})).collect();
    items.chunks(1_000).try_for_each(|some| {
        node.post(&format!("/v1.0/state/{store}"), &json!(some))
            .map(|it| assert_eq!(it.status, 204, "{}", it.text()))
    })
}

fn count(node: &Node) -> Result<usize> {
    let query = json!({"filter": {"GTE": {"n": 0}}});
    Ok(node.post("/v1.0-alpha1/state/orders/query", &query)?.json()["results"]
        .as_array()
        .map_or(0, Vec::len))
}

fn settled(node: &Node) -> Value {
    wait::within(wait::SOON * 12, "the end of the move", || {
        Some(node.get(SHARDS).ok()?.json())
            .filter(|it| it["epoch"].is_u64() && it["moving"].is_null())
    })
}

fn change(node: &Node, change: Value) -> Result<Value> {
    let plan = node.post(SHARDS, &change)?;
    assert_eq!(plan.status, 200, "{}", plan.text());
    Ok(settled(node))
}

fn transact(node: &Node, keys: &[&str], inbox_id: &str) -> Result<Response> {
    let steps: Vec<_> = keys
        .iter()
        .map(|key| json!({"operation": "upsert", "request": {"key": key, "value": 1}}))
        .collect();
    node.post(
        "/v1.0/state/orders/transaction",
        &json!({"operations": steps, "metadata": {"inboxId": inbox_id}}),
    )
}

#[test]
fn two_postgres_shards_become_three_under_load_while_the_mover_is_killed() -> Result<()> {
    let server = Postgres::shared()?;
    let databases = [server.database()?, server.database()?, server.database()?];
    let store = |at: usize| {
        component(
            &format!("pg-{at}"),
            "state.postgresql",
            ["v2", "v1", "v2"][at],
            &[("connectionString", &databases[at].1)],
        )
    };
    fill(&shop(&[0, 1].map(store), &[("shards", "pg-0, pg-1")]).ready()?, "orders", 6_000)?;
    let start = || shop(&[0, 1, 2].map(store), &[("shards", "pg-0, pg-1, pg-2")]).ready();
    let mut mover = start()?;
    let is_done = AtomicBool::new(false);
    let plan = mover
        .post(&format!("{SHARDS}?dryRun=true"), &json!({"action": "add", "shard": "pg-2"}))?
        .json();
    assert_eq!(plan["shards"][2]["percentAfter"].as_f64().map(f64::round), Some(33.0), "{plan}");
    let other = start()?;
    // While the other runtime is paused, the first one takes the move.
    other.signal(nix::sys::signal::Signal::SIGSTOP)?;
    assert_eq!(mover.post(SHARDS, &json!({"action": "add", "shard": "pg-2"}))?.status, 200);
    // An optimised build is done before it first reports its progress.
    wait::promptly("the first moved key", || {
        let query = "select key from state where key like 'shop||order-%' limit 1";
        server.sql(&databases[2].0, query).ok().filter(|row| row.contains("order-"))
    });
    other.signal(nix::sys::signal::Signal::SIGCONT)?;
    let client = |number: usize| {
        for round in (0..).take_while(|_| !is_done.load(SeqCst)) {
            let key = format!("own-{number}-{}", round % 20);
            let at = (round * 37 + number) % 6_000;
            assert_eq!(
                other.get(&format!("/v1.0/state/orders/{key}"))?.json().as_u64(),
                (round as u64).checked_sub(20)
            );
            let saved = other.post("/v1.0/state/orders", &json!([{"key": key, "value": round}]))?;
            assert_eq!(saved.status, 204, "{}", saved.text());
            assert_eq!(other.get(&format!("/v1.0/state/orders/order-{at:05}"))?.json()["n"], at);
        }
        Ok::<_, anyhow::Error>(())
    };
    thread::scope(|scope| {
        let clients = [0, 1, 2].map(|number| scope.spawn(move || client(number)));
        mover.kill()?;
        let is_moving = !other.get(SHARDS)?.json()["moving"].is_null();
        let ended = scope.spawn(|| settled(&other)).join();
        is_done.store(true, SeqCst);
        assert!(is_moving && ended.is_ok());
        clients.into_iter().try_for_each(|it| it.join().unwrap())
    })?;
    assert_eq!(count(&other)?, 6_000);
    for (database, _) in &databases {
        let rows = server.sql(
            database,
            "select count(*) from state where key like 'shop||order-%' or key like '||moved%'",
        )?;
        assert!((1_800..2_200).contains(&rows.trim().parse::<u32>()?), "{rows}");
    }
    Ok(())
}

#[test]
fn a_store_becomes_the_first_shard_and_is_split_pinned_and_removed() -> Result<()> {
    let redis = [Redis::start(&[])?, Redis::start(&[])?];
    let app = App::subscriber("pubsub", &["placed"])?;
    let store = |name, at: usize| {
        component(name, "state.redis", "v1", &[("redisHost", &redis[at].address())])
    };
    let plain = Start::sidecar("shop").resource("a.yaml", &store("orders", 0)).ready()?;
    fill(&plain, "orders", 400)?;
    transact(&plain, &["{eu/7}a"], "old")?;
    let etag = plain.get("/v1.0/state/orders/order-00399")?.header("etag").map(str::to_owned);
    redis[0].cli(&["hset", "other||order-00399", "data", "1", "version", "1"])?;
    let stores = [
        store("a", 0),
        store("b", 1),
        component("c", "state.outrigger", "v1", &[]),
        component("pubsub", "pubsub.outrigger", "v1", &[]),
    ];
    let settings = [
        ("shards", "a, b, c:0"),
        ("strategy", "range"),
        ("outboxPublishPubsub", "pubsub"),
        ("outboxPublishTopic", "placed"),
    ];
    let node = shop(&stores, &settings).app_port(app.port).ready()?;
    assert_eq!(node.get("/v1.0/state/a/order-00001")?.code(), "ERR_STATE_STORE_NOT_FOUND");
    assert_eq!(node.get("/v1.0/state/orders/order-00399")?.header("etag"), etag.as_deref());
    assert_eq!(transact(&node, &["order-a", "order-b"], "")?.code(), "ERR_STATE_NOT_SUPPORTED");
    assert_eq!(transact(&node, &["{eu/7}a", "{eu/7}b"], "new")?.status, 204);
    node.post("/v1.0-alpha1/counters/orders/visits", &json!({"add": 5, "inboxId": "1"}))?;

    redis[1].cli(&["config", "set", "maxmemory", "1gb", "maxmemory-policy", "volatile-lru"])?;
    assert!(
        node.post(SHARDS, &json!({"action": "add", "shard": "b"}))?.text().contains("noeviction")
    );
    redis[1].cli(&["config", "set", "maxmemory", "0"])?;
    let ranges = &change(&node, json!({"action": "split", "from": "a", "to": "b"}))?["ranges"];
    assert!(
        ("order-00120".."order-00280").contains(&ranges[1]["keys"].as_str().unwrap()),
        "{ranges}"
    );
    assert_eq!(
        node.post(
            "/v1.0/state/orders",
            &json!([{"key": "order-00399", "value": 0, "etag": etag}])
        )?
        .status,
        409
    );
    change(&node, json!({"action": "pin", "pattern": "eu/*", "shard": "c"}))?;
    assert_eq!(
        node.get(&format!("{SHARDS}?key=%7Beu/7%7Db"))?.json()["place"],
        json!({"keys": "eu/7", "shard": "c"})
    );
    assert_eq!(
        node.post(SHARDS, &json!({"action": "remove", "shard": "c"}))?.code(),
        "ERR_SHARD_CHANGE"
    );
    assert_eq!(
        change(&node, json!({"action": "remove", "shard": "a"}))?["shards"][2]["state"],
        "not added"
    );
    assert_eq!(
        (count(&node)?, redis[0].cli(&["keys", "*order*"])?.trim()),
        (400, "other||order-00399")
    );
    for id in ["old", "new"] {
        assert_eq!(
            transact(&node, &["{eu/7}a"], id)?.header("outrigger-already-done"),
            Some("true"),
            "{id}"
        );
    }
    node.post("/v1.0-alpha1/counters/orders/visits?metadata.inboxId=1", &json!({"add": 5}))?;
    assert_eq!(node.get("/v1.0-alpha1/counters/orders/visits")?.json()["value"], 5);
    assert_eq!(app.wait_for("/on/placed", 2).len(), 2);

    redis[1].cli(&["flushall"])?;
    assert_eq!(node.get("/v1.0/state/orders/order-00001")?.code(), "ERR_SHARD_UNUSABLE");
    assert_eq!(node.get("/v1.0/state/orders/%7Beu%2F7%7Db")?.status, 200);
    change(&node, json!({"action": "accept", "shard": "b"}))?;
    assert_eq!(node.get("/v1.0/state/orders/order-00001")?.status, 204);
    Ok(())
}

#[test]
fn a_key_that_its_new_shard_refuses_is_named_read_and_deleted() -> Result<()> {
    let redis = Redis::start(&[])?;
    let postgres = Postgres::start()?;
    let url = format!("{}?sslmode=disable", postgres.database()?.1);
    let stores = [
        component("a", "state.redis", "v1", &[("redisHost", &redis.address())]),
        component("b", "state.postgresql", "v2", &[("connectionString", &url)]),
    ];
    let plain = Start::sidecar("shop").resource("a.yaml", &stores[0]).ready()?;
    let odd = json!([{"key": "odd\u{0}", "value": {"n": 7}}]);
    plain.post("/v1.0/state/a", &odd)?;
    fill(&plain, "a", 20)?;
    let node = shop(&stores, &[("shards", "a, b")]).ready()?;
    assert_eq!(node.post("/v1.0/state/orders", &odd)?.code(), "ERR_STATE_NOT_SUPPORTED");
    node.post(SHARDS, &json!({"action": "pin", "pattern": "o*", "shard": "b"}))?;
    eventually("the cause", || {
        node.get(SHARDS).ok()?.json()["moving"]["failure"].as_str()?.contains("odd").then_some(())
    });
    assert_eq!(
        (node.get("/v1.0/state/orders/odd%00")?.json()["n"].take(), count(&node)?),
        (json!(7), 21)
    );
    assert_eq!(node.send("DELETE", "/v1.0/state/orders/odd%00", &[], b"")?.status, 204);
    settled(&node);
    assert_eq!(count(&node)?, 20);

    let stale =
        json!([{"key": "here", "value": 1}, {"key": "order-00001", "value": 1, "etag": "1"}]);
    assert_eq!(node.post("/v1.0/state/orders", &stale)?.status, 409);
    assert_eq!(node.get("/v1.0/state/orders/here")?.status, 204);
    let taken = json!([{"key": "here", "value": 1}, {"key": "order-00001", "value": 1, "options": {"concurrency": "first-write"}}]);
    assert!(node.post("/v1.0/state/orders", &taken)?.text().contains("may have been applied"));
    Ok(())
}

#[test]
fn a_full_shard_can_be_removed() -> Result<()> {
    let redis = Redis::start(&[])?;
    let store = component("a", "state.redis", "v1", &[("redisHost", &redis.address())]);
    let node = shop(&[store], &[("shards", "a, embedded:b")]).ready()?;
    fill(&node, "orders", 50)?;
    redis.cli(&["config", "set", "maxmemory", "1"])?;
    change(&node, json!({"action": "remove", "shard": "a"}))?;
    assert_eq!((count(&node)?, redis.cli(&["keys", "*order*"])?.trim()), (50, ""));
    Ok(())
}

#[test]
fn plain_strings_move_and_a_second_map_is_refused() -> Result<()> {
    let redis = [Redis::start(&[])?, Redis::start(&[])?];
    let stores = [("a", 0), ("b", 1)].map(|(name, at)| {
        component(name, "state.redis", "v1", &[("redisHost", &redis[at].address())])
    });
    let status = |shards| shop(&stores, &[("shards", shards)]).ready()?.get(SHARDS);
    redis[0].cli(&["set", "shop||plain", "1"])?;
    status("b")?;
    assert!(status("a, b")?.text().contains("a map without it"));
    status("a")?;
    assert!(status("b, a")?.text().contains("different maps"));
    redis[1].cli(&["flushall"])?;
    let node = shop(&stores, &[("shards", "a, b")]).ready()?;
    change(&node, json!({"action": "pin", "pattern": "plain", "shard": "b"}))?;
    assert_eq!(
        (
            node.get("/v1.0/state/orders/plain")?.json(),
            redis[0].cli(&["exists", "shop||plain"])?.trim()
        ),
        (json!(1), "0")
    );
    Ok(())
}

#[test]
fn keys_and_shards_have_limits_and_a_read_only_shard_stops_a_change() -> Result<()> {
    let many: Vec<_> = (0..65).map(|at| format!("embedded:s{at}")).collect();
    assert!(shop(&[], &[("shards", &many.join(","))]).ready().is_err());

    let redis = Redis::start(&[])?;
    let store = component("a", "state.redis", "v1", &[("redisHost", &redis.address())]);
    let node = shop(&[store], &[("shards", "embedded:b, a")]).ready()?;
    let long = json!([{"key": "k".repeat(2_600), "value": 1}]);
    assert_eq!(node.post("/v1.0/state/orders", &long)?.code(), "ERR_STATE_NOT_SUPPORTED");
    fill(&node, "orders", 20)?;
    redis.cli(&["config", "set", "min-replicas-to-write", "1"])?;
    let refusal = node.post(SHARDS, &json!({"action": "remove", "shard": "a"}))?;
    assert!(refusal.text().contains("a must take writes"), "{}", refusal.text());
    assert_eq!((count(&node)?, node.get(SHARDS)?.json()["moving"].take()), (20, Value::Null));
    Ok(())
}

#[test]
fn a_shard_is_apart_from_other_stores_and_one_that_evicts_is_reported() -> Result<()> {
    let redis = Redis::start(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"])?;
    let [a, sessions] = ["a", "sessions"]
        .map(|name| component(name, "state.redis", "v1", &[("redisHost", &redis.address())]));
    let twin = component("carts", "state.sharded", "v1", &[("shards", "embedded:b")]);
    for other in [sessions, twin, component("b", "state.outrigger", "v1", &[])] {
        let refusal = shop(&[a.clone(), other], &[("shards", "a, embedded:b")]).ready().err();
        assert!(format!("{refusal:?}").contains("where a move would delete them"), "{refusal:?}");
    }
    fill(&Start::sidecar("shop").resource("a.yaml", &a).ready()?, "a", 1)?;
    let node = shop(&[a], &[("shards", "a, embedded:b")]).ready()?;
    eventually("the warning", || {
        node.get(SHARDS).ok()?.json()["shards"][0]["warning"].as_str().map(drop)
    });
    let pin = json!({"action": "pin", "pattern": "cart:{ada}", "shard": "embedded:b"});
    assert_eq!(node.post(SHARDS, &pin)?.code(), "ERR_SHARD_CHANGE");
    Ok(())
}

#[test]
fn a_runtime_that_still_uses_the_store_directly_knows_the_inbox_ids_of_one_with_shards()
-> Result<()> {
    let redis = Redis::start(&[])?;
    let store = |name| component(name, "state.redis", "v1", &[("redisHost", &redis.address())]);
    let old = Start::sidecar("shop").resource("store.yaml", &store("orders")).ready()?;
    let new = shop(&[store("a")], &[("shards", "a")]).ready()?;
    for (id, order) in [("1", [&old, &new]), ("2", [&new, &old])] {
        let is_repeat = |node| {
            transact(node, &["order"], id).unwrap().header("outrigger-already-done").is_some()
        };
        assert_eq!(order.map(is_repeat), [false, true], "{id}");
    }
    Ok(())
}

#[test]
fn inbox_ids_are_known_after_a_copy_into_shards_and_back() -> Result<()> {
    let redis = [Redis::start(&[])?, Redis::start(&[])?, Redis::start(&[])?];
    let store = |name, at: usize| {
        component(name, "state.redis", "v1", &[("redisHost", &redis[at].address())])
    };
    let plain = Start::sidecar("shop").resource("store.yaml", &store("orders", 0)).ready()?;
    let sharded =
        shop(&[store("plain", 0), store("a", 1), store("b", 2)], &[("shards", "a, b")]).ready()?;
    let is_repeat = |node, id| {
        transact(node, &["order"], id).unwrap().header("outrigger-already-done").is_some()
    };
    for (id, [first, second], names) in [
        ("1", [&plain, &sharded], ["plain", "orders"]),
        ("2", [&sharded, &plain], ["orders", "plain"]),
    ] {
        assert!(!is_repeat(first, id));
        let mut copy = std::process::Command::new(outrigger_tests::tools::binary()?);
        copy.args(["state", "copy", "--app-id", "shop"])
            .args(names)
            .arg("--data-dir")
            .arg(&sharded.data);
        let copied = copy.arg("--resources-path").arg(sharded.home.join("resources")).output()?;
        assert!(copied.status.success(), "{copied:?}");
        assert!(is_repeat(second, id), "{id}");
    }
    Ok(())
}

#[test]
fn no_keys_move_to_a_stand_in_or_to_memory() -> Result<()> {
    let redis = Redis::start(&[])?;
    let store =
        |name, address: &str| component(name, "state.redis", "v1", &[("redisHost", address)]);
    let node = shop(&[store("a", &redis.address())], &[("shards", "a")]).ready()?;
    fill(&node, "orders", 20)?;
    let unavailable = store("b", &format!("127.0.0.1:{}", outrigger_tests::ports::free()));
    let node = shop(&[store("a", &redis.address()), unavailable], &[("shards", "a, b")]).ready()?;
    assert_ne!(node.post(SHARDS, &json!({"action": "add", "shard": "b"}))?.status, 200);
    let stores = [store("a", &redis.address()), component("b", "state.in-memory", "v1", &[])];
    let refused = shop(&stores, &[("shards", "a, b")]).ready().err().map(|it| format!("{it:#}"));
    assert!(refused.is_some_and(|it| it.contains("b is only in memory")));
    Ok(())
}

#[test]
fn the_store_that_an_accepted_one_replaces_is_refused() -> Result<()> {
    for replaced in [0, 1] {
        let redis = [Redis::start(&[])?, Redis::start(&[])?, Redis::start(&[])?];
        let start = |places: [usize; 2]| {
            let stores = [0, 1].map(|at| {
                component(
                    ["a", "b"][at],
                    "state.redis",
                    "v1",
                    &[("redisHost", &redis[places[at]].address())],
                )
            });
            shop(&stores, &[("shards", "a, b")]).ready()
        };
        let old = start([0, 1])?;
        fill(&old, "orders", 20)?;
        let new = start([[2, 1], [0, 2]][replaced])?;
        change(&new, json!({"action": "accept", "shard": (["a", "b"][replaced])}))?;
        eventually("the refusal", || {
            old.get(SHARDS).ok()?.json()["shards"][replaced]["state"]
                .as_str()
                .filter(|it| it.contains("has gone back"))
                .map(drop)
        });
    }
    Ok(())
}

#[test]
fn the_last_copies_of_keys_that_have_moved_are_not_accepted_away() -> Result<()> {
    let redis = [Redis::start(&[])?, Redis::start(&[])?];
    let stores = [0, 1].map(|at| {
        component(["a", "b"][at], "state.redis", "v1", &[("redisHost", &redis[at].address())])
    });
    let node = shop(&stores, &[("shards", "a, b:0")]).ready()?;
    fill(&node, "orders", 20)?;
    redis[0].cli(&["EVAL", "for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('COPY', key, key, 'DB', 1) end", "0"])?;
    change(&node, json!({"action": "add", "shard": "b", "weight": 1}))?;
    redis[1].cli(&["flushall"])?;
    redis[0].cli(&["swapdb", "0", "1"])?;
    for shard in ["b", "a"] {
        assert!(
            node.post(SHARDS, &json!({"action": "accept", "shard": shard}))?
                .text()
                .contains("would be deleted")
        );
    }
    Ok(())
}

#[test]
fn a_lost_shard_fails_only_its_own_keys_and_opens_only_its_own_breaker() -> Result<()> {
    let mut redis = Redis::start(&[])?;
    let policy = "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {policies: {circuitBreakers: {quick: {timeout: 1h, trip: consecutiveFailures > 1}}}, targets: {components: {orders: {outbound: {circuitBreaker: quick}}}}}}";
    let stores = [
        component("b", "state.redis", "v1", &[("redisHost", &redis.address())]),
        policy.to_owned(),
    ];
    let node = shop(&stores, &[("shards", "embedded:a, b"), ("pins", "here=embedded:a, lost=b")])
        .ready()?;
    assert_eq!(transact(&node, &["here"], "1")?.status, 204);
    redis.kill();
    eventually("the open breaker", || {
        node.get("/v1.0/state/orders/lost").ok()?.text().contains("breaker").then_some(())
    });
    assert_eq!(transact(&node, &["here"], "2")?.status, 204);
    let both = node.post("/v1.0/state/orders/bulk", &json!({"keys": ["lost", "here"]}))?.json();
    assert!(both[0]["error"].is_string() && both[1]["data"] == 1, "{both}");
    Ok(())
}

#[test]
fn a_hash_of_another_program_stops_a_move() -> Result<()> {
    let redis = Redis::start(&[])?;
    redis.cli(&["HSET", "report", "data", "1", "version", "1", "author", "ada"])?;
    let store = component("a", "state.redis", "v1", &[("redisHost", &redis.address())]);
    let node = shop(&[store], &[("shards", "a, embedded:b"), ("keyPrefix", "none")]).ready()?;
    let refusal = node.post(SHARDS, &json!({"action": "add", "shard": "embedded:b"}))?.text();
    assert!(refusal.contains("has other fields"), "{refusal}");
    Ok(())
}

#[test]
fn the_state_of_actors_is_gathered_and_then_moves_with_the_other_keys() -> Result<()> {
    let redis = Redis::start(&[])?;
    let stores = ["0", "1", "2"].map(|number| {
        component(
            &format!("r{number}"),
            "state.redis",
            "v1",
            &[("redisHost", &redis.address()), ("redisDB", number)],
        )
    });
    let ids = Vec::from_iter((0..20).map(|id| id.to_string()).chain(["counter".to_owned()]));
    for id in &ids {
        redis.cli(&["HSET", &format!("shop||Cart||{id}||total"), "data", "7", "version", "1"])?;
    }
    let count_in = |number| {
        redis.cli(&["-n", number, "KEYS", "*||total"]).map(|keys| keys.matches("Cart").count())
    };
    let mut without_actors = shop(&stores, &[("shards", "r0, r1")]).ready()?;
    change(&without_actors, json!({"action": "split", "from": "r0", "to": "r1"}))?;
    assert_eq!(count_in("0")?, ids.len(), "actors may be using that shard directly");
    let refused = without_actors.post(SHARDS, &json!({"action": "remove", "shard": "r0"}))?.text();
    assert!(refused.contains("r0 has the state of actors"), "{refused}");
    without_actors.stop()?;

    let node = shop(&stores, &[("shards", "r0, r1, r2"), ("actorStateStore", "true")]).ready()?;
    let read = |id: &String| node.get(&format!("/v1.0/actors/Cart/{id}/state/total")).unwrap();
    eventually("the first actor", || (read(&ids[0]).status < 500).then_some(()));
    assert!(ids.iter().all(|id| read(id).json() == 7));
    change(&node, json!({"action": "add", "shard": "r2"}))?;
    change(&node, json!({"action": "remove", "shard": "r1"}))?;
    assert!(ids.iter().all(|id| read(id).json() == 7));
    assert_eq!([count_in("0")? + count_in("2")?, count_in("1")?], [ids.len(), 0]);
    assert_eq!(node.get(&format!("{SHARDS}?key=Cart%7C%7C1"))?.json()["place"]["keys"], "Cart||1");
    let direct = component(
        "direct",
        "state.redis",
        "v1",
        &[("redisHost", &redis.address()), ("keyPrefix", "unused"), ("actorStateStore", "true")],
    );
    let refusal =
        shop(&stores, &[("shards", "r0, r2")]).resource("direct.yaml", &direct).ready().err();
    assert!(format!("{refusal:?}").contains("their state is in others too"), "{refusal:?}");
    Ok(())
}

#[test]
fn the_outbox_goes_on_without_either_shard_even_after_a_restart() -> Result<()> {
    let without = |lost: usize| {
        let mut servers = [Redis::start(&[])?, Redis::start(&[])?];
        let broker = Redis::start(&[])?;
        let files = [
            component("a", "state.redis", "v1", &[("redisHost", &servers[0].address())]),
            component("b", "state.redis", "v1", &[("redisHost", &servers[1].address())]),
            component("bus", "pubsub.redis", "v1", &[("redisHost", &broker.address())]),
        ];
        let settings = [
            ("shards", "a, b"),
            ("pins", "0=a, 1=b"),
            ("outboxPublishPubsub", "bus"),
            ("outboxPublishTopic", "saved"),
        ];
        let publishes = |node: &Node, count: &str| {
            assert_eq!(transact(node, &[&(1 - lost).to_string()], count).unwrap().status, 204);
            eventually("the event", || {
                (broker.cli(&["XLEN", "saved"]).ok()? == count).then_some(())
            });
        };
        let mut node = shop(&files, &settings).ready()?;
        publishes(&node, "1");
        servers[lost].kill();
        // Longer than the lease of a publisher.
        thread::sleep(std::time::Duration::from_secs(6));
        publishes(&node, "2");
        node.stop()?;
        publishes(&shop(&files, &settings).ready()?, "3");
        Ok(())
    };
    thread::scope(|scope| {
        [0, 1]
            .map(|lost| scope.spawn(move || without(lost)))
            .into_iter()
            .try_for_each(|it| it.join().unwrap())
    })
}

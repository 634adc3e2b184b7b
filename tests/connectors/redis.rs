//! Tests specific to Redis. The conformance tests are in the file of each block.

use crate::{
    component::{component, due, unknown_host, world},
    state::{dapr, existing, open, set},
};
use futures_util::future::{join, join_all};
use outrigger_bindings::{BindingError, Request};
use outrigger_events::NewMessage;
use outrigger_kernel::World;
use outrigger_state::{AnyStore, Change, Delete, Set, Ttl};
use outrigger_tests::{
    App, Folder, Start, ports,
    servers::{Redis, make_certificate, redis::Sentinel},
    wait::{self, Stopwatch},
};
use std::time::Duration;

fn shared() -> (&'static Redis, AnyStore) {
    let server = Redis::shared().unwrap();
    (server, open("state.redis", &[("redisHost", &server.address())]))
}

#[tokio::test]
async fn values_are_stored_as_by_dapr() {
    let (server, store) = shared();
    set(&store, Set::new("app||ours", "{\"n\": 1}").expiring(Ttl::from_seconds(90))).await.unwrap();
    set(&store, Set::new("app||ours", "{\"n\": 2}").expiring(Ttl::from_seconds(90))).await.unwrap();
    assert_eq!(server.cli(&["HGETALL", "app||ours"]).unwrap(), "data\n{\"n\": 2}\nversion\n2");
    assert_eq!(server.cli(&["TTL", "app||ours"]).unwrap(), "90");
    set(&store, Set::new("app||first", "1").first_write()).await.unwrap();
    assert_eq!(server.cli(&["HGET", "app||first", "first-write"]).unwrap(), "0");

    server.cli(&["HSET", "app||theirs", "data", "\"x\"", "version", "7"]).unwrap();
    server.cli(&["EXPIRE", "app||theirs", "60"]).unwrap();
    let theirs = existing(&store, "app||theirs").await.unwrap();
    assert_eq!((&*theirs.data, &*theirs.etag), (&b"\"x\""[..], "7"));
    assert!(theirs.expires_at.is_some());
    set(&store, Set::new("app||theirs", "y").if_match("7")).await.unwrap();
    assert_eq!(server.cli(&["HGET", "app||theirs", "version"]).unwrap(), "8");
    // Values written by old releases, or set by hand.
    server.cli(&["SET", "app||plain", "text"]).unwrap();
    assert_eq!(existing(&store, "app||plain").await.unwrap().data, "text");
    server.cli(&["EXPIRE", "app||plain", "60"]).unwrap();
    assert!(existing(&store, "app||plain").await.unwrap().expires_at.is_some());
    set(&store, Set::new("app||plain", "hash")).await.unwrap();
    assert_eq!(existing(&store, "app||plain").await.unwrap().data, "hash");
}

#[tokio::test]
async fn in_flight_events_of_a_leaving_consumer_go_to_others() {
    let server = Redis::shared().unwrap();
    let broker =
        component("pubsub.redis", &[("redisHost", &server.address())], |settings, means| {
            outrigger_connectors::pubsub::open("pubsub.redis", settings, means)
        });
    let broker = broker.unwrap().unwrap();
    let leaves = broker.read("left", "shop", "leaves").await.unwrap();
    let event = NewMessage { data: "x".into(), ..NewMessage::default() };
    broker.publish("left", vec![event.clone(), event], due()).await.unwrap();
    // The server has sent the events, and the consumer stopped before they arrived.
    server.cli(&["XREADGROUP", "GROUP", "shop", "leaves", "STREAMS", "left", ">"]).unwrap();
    leaves.give_back(Vec::new()).await;
    let stays = broker.read("left", "shop", "stays").await.unwrap();
    assert_eq!(stays.next(10).await.unwrap().len(), 2);
    assert!(!server.cli(&["XINFO", "CONSUMERS", "left", "shop"]).unwrap().contains("leaves"));
}

#[tokio::test]
async fn the_events_of_a_crashed_consumer_are_claimed_without_the_commands_of_redis_6_2() {
    let server = Redis::start(&["--rename-command", "XAUTOCLAIM", "UNKNOWN"]).unwrap();
    let entries = [("redisHost", &*server.address()), ("processingTimeout", "1h")];
    let broker = component("pubsub.redis", &entries, |settings, means| {
        outrigger_connectors::pubsub::open("pubsub.redis", settings, means)
    });
    let broker = broker.unwrap().unwrap();
    let stays = broker.read("old", "shop", "stays").await.unwrap();
    broker.publish("old", vec![NewMessage::default(); 1_000], due()).await.unwrap();
    let event = NewMessage { data: "x".into(), ..NewMessage::default() };
    broker.publish("old", vec![event], due()).await.unwrap();
    // A running consumer holds a whole page of entries, and the last one has been idle for two hours.
    server.cli(&["XREADGROUP", "GROUP", "shop", "busy", "STREAMS", "old", ">"]).unwrap();
    let last = server.cli(&["XREVRANGE", "old", "+", "-", "COUNT", "1"]).unwrap();
    let last = last.lines().next().unwrap();
    server.cli(&["XCLAIM", "old", "shop", "crashed", "0", last, "IDLE", "7200000"]).unwrap();
    let claimed = stays.next(10).await.unwrap();
    assert_eq!(Vec::from_iter(claimed.iter().map(|it| &*it.id)), [last]);
}

#[tokio::test]
async fn pending_events_behind_trimmed_ones_are_read_again() {
    let server = Redis::shared().unwrap();
    let broker =
        component("pubsub.redis", &[("redisHost", &server.address())], |settings, means| {
            outrigger_connectors::pubsub::open("pubsub.redis", settings, means)
        });
    let broker = broker.unwrap().unwrap();
    broker.publish("trimmed", vec![NewMessage::default(); 5], due()).await.unwrap();
    let read = async |max| broker.read("trimmed", "g", "m").await.unwrap().next(max).await.unwrap();
    assert_eq!(read(5).await.len(), 5);
    server.cli(&["XTRIM", "trimmed", "MAXLEN", "1"]).unwrap();
    assert_eq!(read(2).await.len(), 1);
    assert!(server.cli(&["XPENDING", "trimmed", "g"]).unwrap().starts_with("1\n"));
}

#[test]
fn trimmed_events_and_entries_without_data_are_logged() -> anyhow::Result<()> {
    let server = Redis::shared()?;
    for (topic, kept) in [("gap", "1"), ("no-gap", "2"), ("emptied", "0")] {
        for _ in 0..3 {
            server.cli(&["XADD", topic, "*", "order", "7"])?;
        }
        server.cli(&["XGROUP", "CREATE", topic, "shop", "0"])?;
        server.cli(&[
            "XREADGROUP",
            "GROUP",
            "shop",
            "m",
            "COUNT",
            "1",
            "NOACK",
            "STREAMS",
            topic,
            ">",
        ])?;
        server.cli(&["XTRIM", topic, "MAXLEN", kept])?;
    }
    let bus =
        crate::postgres_node::component("bus", "pubsub.redis", &[("redisHost", &server.address())]);
    let app = App::subscriber("bus", &["gap", "no-gap", "emptied"])?;
    let node = Start::sidecar("shop").app_port(app.port).resource("bus.yaml", &bus).ready()?;
    let log = wait::eventually("three entries are dropped", || {
        let is_warned = |log: &String| log.matches("before the group read").count() >= 2;
        let log = Some(node.log()).filter(is_warned);
        log.filter(|log| log.matches("the entry has no field `data`").count() == 3)
    });
    let gaps: Vec<_> = log.lines().filter(|line| line.contains("before the group read")).collect();
    assert!(gaps.len() == 2 && !gaps.concat().contains("no-gap"), "{log}");
    Ok(())
}

#[tokio::test]
async fn data_is_shared_with_dapr() {
    let (server, store) = shared();
    let theirs = |words: &[&str]| dapr(&server.address(), words);
    // Written here, read and changed by Dapr.
    set(&store, Set::new("app||a", r#"{"n":1}"#).expiring(Ttl::from_seconds(60))).await.unwrap();
    assert_eq!(theirs(&["get", "app||a"]).unwrap(), "1\n{\"n\":1}\n");
    theirs(&["set", "app||a", r#"{"n":2}"#, "1"]).unwrap();
    assert!(theirs(&["set", "app||a", "3", "1"]).unwrap_err().contains("etag"));
    let changed = existing(&store, "app||a").await.unwrap();
    assert_eq!((&*changed.data, &*changed.etag), (&br#"{"n":2}"#[..], "2"));
    assert!(changed.expires_at.is_some());
    // Written by Dapr, changed here.
    theirs(&["set", "app||b", "[7]", "", "60"]).unwrap();
    let written = existing(&store, "app||b").await.unwrap();
    assert_eq!((&*written.data, written.expires_at.is_some()), (&b"[7]"[..], true));
    set(&store, Set::new("app||b", "[8]").if_match(&written.etag)).await.unwrap();
    assert!(set(&store, Set::new("app||b", "[9]").if_match(&written.etag)).await.is_err());
    assert_eq!(theirs(&["get", "app||b"]).unwrap(), "2\n[8]\n");
    theirs(&["delete", "app||b", "2"]).unwrap();
    assert_eq!(store.get("app||b").await.unwrap(), None);
    // The first write is protected on both sides.
    set(&store, Set::new("app||c", "1").first_write()).await.unwrap();
    assert!(theirs(&["set", "app||c", "2"]).is_err());
}

/// The error of a read, or else of a write.
async fn failure(store: &AnyStore) -> String {
    let started = Stopwatch::start();
    let error = match store.get("a").await {
        Ok(_) => set(store, Set::new("a", "1")).await.unwrap_err().to_string(),
        Err(error) => error.to_string(),
    };
    assert!(started.elapsed() < wait::SOON, "{error}");
    assert!(error.contains("tried.yaml:1"), "{error}");
    error
}

#[tokio::test]
async fn errors_name_cause_and_remedy() {
    let server = Redis::start(&["--requirepass", "open-sesame"]).unwrap();
    let address = server.address();
    let with = |more: &[(&str, &str)]| {
        open("state.redis", &[&[("redisHost", &*address)][..], more].concat())
    };
    let cli = |words: &[&str]| {
        server.cli(&[&["--no-auth-warning", "-a", "open-sesame"][..], words].concat()).unwrap()
    };
    let wrong = failure(&with(&[("redisPassword", "abracadabra")])).await;
    assert!(wrong.contains("refuses the login") && !wrong.contains("abracadabra"), "{wrong}");
    let none = failure(&with(&[])).await;
    assert!(none.contains("set redisPassword"), "{none}");
    cli(&[
        "ACL",
        "SETUSER",
        "reader",
        "on",
        ">word",
        "~*",
        "+@read",
        "+@connection",
        "+@scripting",
    ]);
    let reader = [("redisUsername", "reader"), ("redisPassword", "word")];
    let right = failure(&with(&reader)).await;
    assert!(right.contains("ACL SETUSER"), "{right}");

    let store = with(&[("redisPassword", "open-sesame")]);
    set(&store, Set::new("b", "1")).await.unwrap();
    cli(&["CONFIG", "SET", "maxmemory", "1"]);
    let full = failure(&store).await;
    assert!(full.contains("no memory left"), "{full}");
    // As the heartbeat of an outbox does.
    let replace = Set { etag: Some("1".to_owned()), ..Set::new("b", "2") };
    let replace = vec![Change::Delete(Delete::new("b")), Change::Set(replace)];
    store.apply(replace.clone(), Vec::new(), due()).await.unwrap();
    store.apply(replace, Vec::new(), due()).await.unwrap_err();
    store.apply(vec![Change::Delete(Delete::new("b"))], Vec::new(), due()).await.unwrap();
    cli(&["CONFIG", "SET", "maxmemory", "0"]);
    let closed = ports::free().to_string();
    cli(&["REPLICAOF", "127.0.0.1", &closed]);
    let replica = failure(&store).await;
    assert!(replica.contains("read-only replica"), "{replica}");
    let tls = failure(&with(&[("enableTLS", "true"), ("dialTimeout", "2s")])).await;
    assert!(tls.contains("TLS port"), "{tls}");

    let closed = format!("127.0.0.1:{closed}");
    let unavailable = failure(&open("state.redis", &[("redisHost", &closed)])).await;
    assert!(
        unavailable.contains(&closed) && unavailable.contains("nothing listens"),
        "{unavailable}"
    );
    let unknown = failure(&open("state.redis", &[("redisHost", &unknown_host())])).await;
    assert!(unknown.contains("no host of that name"), "{unknown}");
}

/// Valkey words this differently when a script runs the command.
#[tokio::test]
async fn a_missing_permission_in_valkey_names_the_remedy() {
    let server = Redis::valkey().unwrap();
    server.cli(&["ACL", "SETUSER", "default", "-@write"]).unwrap();
    let error = failure(&open("state.redis", &[("redisHost", &server.address())])).await;
    assert!(error.contains("ACL SETUSER"), "{error}");
}

#[tokio::test]
async fn certificates_are_checked() {
    let folder = Folder::new("redis-tls").unwrap();
    make_certificate(folder.path()).unwrap();
    let path = |name: &str| folder.join(name).display().to_string();
    let key = path("server.key");
    let certificate = path("server.crt");
    let port = ports::free().to_string();
    let options = ["--tls-port", &port, "--tls-cert-file", &certificate, "--tls-key-file", &key];
    let _server = Redis::start(&[&options[..], &["--tls-auth-clients", "no"]].concat()).unwrap();
    let address = format!("127.0.0.1:{port}");
    let entries = [("redisHost", &*address), ("enableTLS", "true")];
    let strict = failure(&open("state.redis", &entries)).await;
    assert!(strict.contains("does not trust") && strict.contains("SSL_CERT_FILE"), "{strict}");
    let lax = open("state.redis", &[&entries[..], &[("insecureSkipTLSVerify", "true")]].concat());
    set(&lax, Set::new("a", "1")).await.unwrap();
    let plain = failure(&open("state.redis", &entries[..1])).await;
    assert!(plain.contains("enableTLS"), "{plain}");
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_a_crash() {
    let mut server = Redis::start(&["--appendonly", "yes", "--appendfsync", "always"]).unwrap();
    let store = open("state.redis", &[("redisHost", &server.address())]);
    let writer = async |name: usize| {
        let mut acknowledged = 0;
        let next = |number: i32| Set::new(name.to_string(), (number + 1).to_string());
        while set(&store, next(acknowledged)).await.is_ok() {
            acknowledged += 1;
        }
        acknowledged
    };
    let killing = async {
        // A writer's second value shows that its first was acknowledged.
        let waited = Stopwatch::start();
        for name in (0..8).map(|name| name.to_string()) {
            while !existing(&store, &name).await.is_ok_and(|found| found.data != "1") {
                assert!(waited.elapsed() < Duration::from_secs(30), "{name} is not written");
                world().sleep(Duration::from_millis(20)).await;
            }
        }
        server.kill();
    };
    let (last, ()) = join(join_all((0..8).map(writer)), killing).await;
    server.restart().unwrap();
    let back = Stopwatch::start();
    while store.get("0").await.is_err() {
        world().sleep(Duration::from_millis(20)).await;
    }
    assert!(back.elapsed() < wait::SOON, "{:?}", back.elapsed());
    for (name, acknowledged) in last.into_iter().enumerate() {
        assert!(acknowledged > 0);
        let found = existing(&store, &name.to_string()).await.unwrap();
        let found: i32 = std::str::from_utf8(&found.data).unwrap().parse().unwrap();
        // The next write may have been in flight.
        assert!((acknowledged..=acknowledged + 1).contains(&found), "{found} {acknowledged}");
    }
    // The connection ended while idle: the next write still succeeds.
    server.kill();
    server.restart().unwrap();
    set(&store, Set::new("next", "1")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_is_followed() {
    let (mut primary, replica, sentinel) = Sentinel::with_servers().unwrap();
    let entries = sentinel.entries();
    let store = open("state.redis", &entries.each_ref().map(|(name, value)| (*name, &**value)));
    set(&store, Set::new("a", "1")).await.unwrap();
    assert_eq!(primary.cli(&["HGET", "a", "data"]).unwrap(), "1");
    wait::eventually("the replica has it", || {
        (replica.cli(&["HGET", "a", "data"]).ok()? == "1").then_some(())
    });
    primary.kill();
    replica.wait_for_promotion();
    let back = Stopwatch::start();
    while set(&store, Set::new("a", "2")).await.is_err() {
        world().sleep(Duration::from_millis(20)).await;
    }
    assert!(back.elapsed() < wait::SOON, "{:?}", back.elapsed());
    assert_eq!(replica.cli(&["HGET", "a", "data"]).unwrap(), "2");
}

#[tokio::test]
async fn the_binding_reads_and_writes_plain_values() {
    let server = Redis::shared().unwrap();
    let opened =
        component("bindings.redis", &[("redisHost", &server.address())], |settings, means| {
            outrigger_connectors::bindings::open("bindings.redis", settings, means)
        });
    let binding = opened.unwrap().unwrap().output.unwrap();
    let invoke = |operation: &str, data: &str, metadata: &[(&str, &str)]| {
        let metadata =
            metadata.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let operation = operation.to_owned();
        let data = data.to_owned().into();
        binding.invoke(Request { operation, data, metadata: metadata.collect() }, due())
    };
    let key = ("key", "bound");
    invoke("create", "7", &[key, ("ttlInSeconds", "60")]).await.unwrap();
    assert_eq!(server.cli(&["TTL", "bound"]).unwrap(), "60");
    invoke("increment", "", &[key]).await.unwrap();
    let taken = invoke("get", "", &[key, ("delete", "true")]).await.unwrap();
    assert_eq!(taken.data.unwrap(), "8");
    assert_eq!(invoke("get", "", &[key]).await.unwrap().data, None);
    invoke("delete", "", &[key]).await.unwrap();
    assert!(matches!(invoke("get", "", &[]).await, Err(BindingError::Invalid(_))));
    assert!(matches!(invoke("list", "", &[key]).await, Err(BindingError::Invalid(_))));
}

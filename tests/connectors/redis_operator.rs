//! Redis with what an operator sets or does: times of zero, a slot that migrates, and a flush.

use crate::{
    component::{component, due, world},
    pubsub::{self, message},
    state::{self, existing, set},
};
use outrigger_bindings::{BindingError, Output, Request};
use outrigger_configuration::AnyStore;
use outrigger_kernel::{Deadline, World, within};
use outrigger_state::Set;
use outrigger_tests::servers::Redis;
use std::{sync::Arc, time::Duration};

#[tokio::test(flavor = "multi_thread")]
async fn times_of_zero_leave_no_event_pending() {
    let server = Redis::start(&[]).unwrap();
    let address = server.address();
    let entries =
        [("redisHost", &*address), ("processingTimeout", "0"), ("redeliverInterval", "0")];
    let opened = component("pubsub.redis", &entries, |settings, means| {
        outrigger_connectors::pubsub::open("pubsub.redis", settings, means)
    });
    let broker = opened.unwrap().unwrap();
    broker.publish("t", vec![message("a")], due()).await.unwrap();
    let stopped = broker.read("t", "g", "stopped").await.unwrap();
    assert_eq!(stopped.lease(), Some(Duration::from_secs(3)), "others may claim sooner than 60 s");
    let first = stopped.next(1).await.unwrap().remove(0);
    stopped.give_back(vec![first.receipt]).await;
    let crashed = broker.read("t", "g", "crashed").await.unwrap();
    assert_eq!(crashed.next(1).await.unwrap().len(), 1);
    server.cli(&["XCLAIM", "t", "g", "crashed", "0", &first.id, "IDLE", "60000"]).unwrap();
    let last = broker.read("t", "g", "last").await.unwrap();
    assert_eq!(last.next(1).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_claim_does_not_bring_back_an_event_that_was_acknowledged_meanwhile() {
    let server = Redis::start(&[]).unwrap();
    let address = server.address();
    let entries =
        [("redisHost", &*address), ("processingTimeout", "1ms"), ("redeliverInterval", "1ms")];
    let opened = component("pubsub.redis", &entries, |settings, means| {
        outrigger_connectors::pubsub::open("pubsub.redis", settings, means)
    });
    let broker = opened.unwrap().unwrap();
    broker.publish("t", vec![message("a"), message("b")], due()).await.unwrap();
    let reader = broker.read("t", "g", "only").await.unwrap();
    let first = reader.next(1).await.unwrap().remove(0);
    let pause = Duration::from_millis(50);
    world().sleep(pause).await;

    // This read claims the idle entry, and sees the reply only after the acknowledgement.
    let mut reading = reader.next(1);
    assert!(futures_util::FutureExt::now_or_never(&mut reading).is_none());
    // The last line is the entry's count of deliveries.
    let is_claimed = || server.cli(&["XPENDING", "t", "g", "-", "+", "1"]).unwrap().ends_with('2');
    let deadline = due();
    while !is_claimed() {
        assert!(!deadline.expired(world().mono()), "the entry was not claimed");
        world().sleep(pause).await;
    }
    reader.settle(vec![first.receipt]).await.unwrap();
    assert_ne!(reading.await.unwrap()[0].id, first.id);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slot_is_served_while_it_migrates() {
    let servers = Redis::cluster().unwrap();
    let entries = [("redisHost", &*servers[0].address()), ("redisType", "cluster")];
    let store = state::open("state.redis", &entries);
    let broker = pubsub::open("pubsub.redis", &entries);
    for key in ["{b}moved", "{b}stays"] {
        set(&store, Set::new(key, "1")).await.unwrap();
    }
    // The first server has the slot of `b`.
    let source = &servers[0];
    let target = &servers[1];
    let id = |server: &Redis| server.cli(&["CLUSTER", "MYID"]).unwrap();
    target.cli(&["CLUSTER", "SETSLOT", "3300", "IMPORTING", &id(source)]).unwrap();
    source.cli(&["CLUSTER", "SETSLOT", "3300", "MIGRATING", &id(target)]).unwrap();
    let port = target.port.to_string();
    assert_eq!(
        source.cli(&["MIGRATE", "127.0.0.1", &port, "{b}moved", "0", "5000"]).unwrap(),
        "OK"
    );
    for key in ["{b}moved", "{b}stays"] {
        assert_eq!(existing(&store, key).await.unwrap().data, "1");
    }
    assert_eq!(store.get("{b}absent").await.unwrap(), None);
    let overlapping = (0..50).map(|_| existing(&store, "{b}moved"));
    futures_util::future::try_join_all(overlapping).await.unwrap();
    broker.publish("{b}topic", vec![message("x"), message("y")], due()).await.unwrap();
    assert_eq!(source.cli(&["-c", "XLEN", "{b}topic"]).unwrap(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn configuration_is_followed_without_notifications() {
    let server = Redis::start(&[]).unwrap();
    server.cli(&["SET", "flushed", "1"]).unwrap();
    let entries = [("redisHost", &*server.address())];
    let opened = component("configuration.redis", &entries, |settings, means| {
        outrigger_connectors::configuration::open("configuration.redis", settings, means)
    });
    let store = AnyStore::External { store: opened.unwrap().unwrap(), world: world() };
    let mut follower = store.follow(&["flushed".to_owned(), "set".to_owned()]).await.unwrap();
    server.cli(&["CONFIG", "SET", "notify-keyspace-events", "Ex"]).unwrap();
    server.cli(&["FLUSHDB"]).unwrap();
    server.cli(&["SET", "set", "2"]).unwrap();
    let world = world();
    let timeout = Duration::from_secs(30);
    let changed =
        within(&*world, Deadline::after(&*world, timeout), follower.changed()).await.unwrap();
    assert_eq!(
        (changed["flushed"].value.as_deref(), changed["set"].value.as_deref()),
        (None, Some("2"))
    );
    assert!(server.cli(&["CONFIG", "GET", "notify-keyspace-events"]).unwrap().contains('K'));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_read_where_none_can_be_created() {
    for limit in [["CONFIG", "SET", "maxmemory", "1"], ["ACL", "SETUSER", "default", "-xgroup"]] {
        let server = Redis::start(&[]).unwrap();
        let address = server.address();
        let opened = component("pubsub.redis", &[("redisHost", &*address)], |settings, means| {
            outrigger_connectors::pubsub::open("pubsub.redis", settings, means)
        });
        let broker = opened.unwrap().unwrap();
        broker.publish("t", vec![message("a")], due()).await.unwrap();
        server.cli(&["XGROUP", "CREATE", "t", "g", "0"]).unwrap();
        server.cli(&limit).unwrap();
        assert_eq!(broker.read("t", "g", "m").await.unwrap().next(1).await.unwrap().len(), 1);
        assert!(broker.read("t", "new", "m").await.is_err());
    }
}

fn binding(entries: &[(&str, &str)]) -> Arc<dyn Output> {
    let opened = component("bindings.redis", entries, |settings, means| {
        outrigger_connectors::bindings::open("bindings.redis", settings, means)
    });
    opened.unwrap().unwrap().output.unwrap()
}

fn request(operation: &str, metadata: [(&str, &str); 2]) -> Request {
    let metadata = metadata.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Request { operation: operation.to_owned(), metadata: metadata.into(), ..Request::default() }
}

#[tokio::test]
async fn a_write_whose_reply_a_cluster_loses_is_not_sent_again() {
    let servers = Redis::cluster().unwrap();
    // This server has the slot of `b`. It runs the command, and closes the connection because the reply is too large.
    let server = &servers[0];
    server.cli(&["SETRANGE", "b", "1000000", "x"]).unwrap();
    server.cli(&["CONFIG", "SET", "client-output-buffer-limit", "normal 100kb 0 0"]).unwrap();
    let binding = binding(&[("redisHost", &server.address()), ("redisType", "cluster")]);
    let take = request("get", [("key", "b"), ("delete", "true")]);
    assert!(!binding.is_repeatable(&take));
    let outcome = binding.invoke(take, due()).await;
    assert!(matches!(outcome, Err(BindingError::Unknown(_))), "{outcome:?}");
}

#[tokio::test]
async fn an_increment_whose_expiry_fails_may_not_be_retried() {
    let server = Redis::start(&[]).unwrap();
    server.cli(&["ACL", "SETUSER", "default", "-expire"]).unwrap();
    let binding = binding(&[("redisHost", &server.address()), ("readTimeout", "1m")]);
    let increment = request("increment", [("key", "n"), ("ttlInSeconds", "60")]);
    let outcome = binding.invoke(increment, due()).await;
    assert!(matches!(outcome, Err(BindingError::Unknown(_))), "{outcome:?}");
    assert_eq!(server.cli(&["GET", "n"]).unwrap(), "1");
}

#[tokio::test]
async fn a_negative_write_timeout_is_no_limit() {
    let server = Redis::start(&[]).unwrap();
    let entries = [("redisHost", &*server.address()), ("writeTimeout", "-1")];
    let store = state::open("state.redis", &entries);
    server.cli(&["CLIENT", "PAUSE", "300", "WRITE"]).unwrap();
    set(&store, Set::new("slow", "1")).await.unwrap();
}

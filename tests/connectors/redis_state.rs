//! State in Redis with replicas, behind a sharded endpoint, and in documents of the JSON module.

use crate::{
    component::due,
    state::{existing, open, set},
};
use futures_util::future::join_all;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_kernel::World;
use outrigger_state::{AnyStore, ApplyError, Change, Delete, Set, Ttl};
use outrigger_tests::{
    eventually, ports,
    servers::{Redis, redis::Sentinel},
};
use serde_json::{Value, json};
use std::time::Duration;

#[tokio::test]
async fn behind_a_sharded_endpoint_a_save_is_split_and_a_transaction_is_not() {
    // One server with all slots answers as such an endpoint does.
    let between = ports::free().to_string();
    let server = Redis::start(&["--cluster-enabled", "yes", "--cluster-port", &between]).unwrap();
    server.cli(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).unwrap();
    eventually("it serves", || server.cli(&["CLUSTER", "INFO"]).ok()?.find("cluster_state:ok"));
    let AnyStore::External(store) = open("state.redis", &[("redisHost", &server.address())]) else {
        panic!("the store is embedded")
    };
    let sets = |keys: [&str; 2]| Vec::from(keys.map(|key| Change::Set(Set::new(key, "1"))));
    let refused = store.apply(sets(["a", "b"]), due()).await.unwrap_err().to_string();
    assert!(refused.contains("hash tag"), "{refused}");
    assert_eq!(server.cli(&["DBSIZE"]).unwrap(), "0");
    store.apply_bulk(sets(["a", "b"]), due()).await.unwrap();
    store.apply(sets(["{c}1", "{c}2"]), due()).await.unwrap();
    assert_eq!(server.cli(&["DBSIZE"]).unwrap(), "4");
}

#[tokio::test]
async fn a_cluster_ignores_the_number_of_the_database() {
    let between = ports::free().to_string();
    let server = Redis::start(&["--cluster-enabled", "yes", "--cluster-port", &between]).unwrap();
    // A node that has met no other does not know its own address.
    server.cli(&["CONFIG", "SET", "cluster-announce-ip", "127.0.0.1"]).unwrap();
    server.cli(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).unwrap();
    eventually("it serves", || server.cli(&["CLUSTER", "INFO"]).ok()?.find("cluster_state:ok"));
    let entries = [("redisHost", &*server.address()), ("redisType", "cluster"), ("redisDB", "2")];
    let AnyStore::External(store) = open("state.redis", &entries) else {
        panic!("the store is embedded")
    };
    store.apply(vec![Change::Set(Set::new("a", "1"))], due()).await.unwrap();
    assert_eq!(server.cli(&["DBSIZE"]).unwrap(), "1");
}

#[tokio::test]
async fn a_key_of_another_type_is_named() {
    let server = Redis::start(&[]).unwrap();
    let AnyStore::External(store) = open("state.redis", &[("redisHost", &server.address())]) else {
        panic!("the store is embedded")
    };
    server.cli(&["LPUSH", "queue", "1"]).unwrap();
    let refused = store.get_many(&["queue".to_owned()]).await.unwrap_err().to_string();
    assert!(refused.contains("is a list, not state"), "{refused}");
}

#[tokio::test]
async fn a_request_with_a_command_that_the_user_may_not_run_changes_nothing() {
    let server = Redis::start(&[]).unwrap();
    let AnyStore::External(store) = open("state.redis", &[("redisHost", &server.address())]) else {
        panic!("the store is embedded")
    };
    for command in ["pexpire", "del", "hmget"] {
        server.cli(&["ACL", "SETUSER", "default", "+@all", &format!("-{command}")]).unwrap();
        let expiring = Set { ttl: Ttl::After(Duration::from_secs(5)), ..Set::new("b", "1") };
        let changes = vec![
            Change::Set(Set::new("a", "1")),
            Change::Set(expiring),
            Change::Delete(Delete::new("c")),
        ];
        store.apply(changes, due()).await.unwrap_err();
        assert_eq!(server.cli(&["DBSIZE"]).unwrap(), "0", "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strong_write_waits_for_the_replica() {
    let (primary, replica, _sentinel) = Sentinel::with_servers().unwrap();
    eventually("it is online", || primary.cli(&["INFO", "replication"]).ok()?.find("state=online"));
    let store = open("state.redis", &[("redisHost", &primary.address())]);
    let strong = |key: usize| {
        set(
            &store,
            Set {
                consistency: outrigger_state::Consistency::Strong,
                ..Set::new(key.to_string(), "1")
            },
        )
    };
    let has_waited = || primary.cli(&["INFO", "commandstats"]).unwrap().contains("cmdstat_wait");
    set(&store, Set::new("a", "1")).await.unwrap();
    assert!(!has_waited());
    strong(0).await.unwrap();
    assert!(has_waited());
    assert_eq!(replica.cli(&["HGET", "0", "data"]).unwrap(), "1");
    // The waits for a replica that hangs do not add up to the response timeout.
    let info = replica.cli(&["INFO", "server"]).unwrap();
    let id = info.lines().find_map(|line| line.strip_prefix("process_id:")).unwrap();
    kill(Pid::from_raw(id.trim().parse().unwrap()), Signal::SIGSTOP).unwrap();
    join_all((1..9).map(strong)).await.into_iter().for_each(Result::unwrap);
}

#[tokio::test(flavor = "multi_thread")]
async fn sentinels_that_are_gone_or_stale_are_passed_over() {
    let mut gone = Redis::start(&[]).unwrap();
    let primary = Redis::start(&[]).unwrap();
    let stale = Sentinel::start(&gone).unwrap();
    let sentinel = Sentinel::start(&primary).unwrap();
    gone.kill();
    let hosts =
        format!("127.0.0.1:{},127.0.0.1:{},127.0.0.1:{}", ports::free(), stale.port, sentinel.port);
    let store = open(
        "state.redis",
        &[("redisHost", &hosts), ("failover", "true"), ("sentinelMasterName", "main")],
    );
    set(&store, Set::new("a", "1")).await.unwrap();
    drop((stale, sentinel));
    set(&store, Set::new("a", "2")).await.unwrap();
    assert_eq!(primary.cli(&["HGET", "a", "data"]).unwrap(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_waits_for_a_silent_primary_moves_to_its_successor() {
    let (primary, replica, sentinel) = Sentinel::with_servers().unwrap();
    eventually("it is online", || primary.cli(&["INFO", "replication"]).ok()?.find("state=online"));
    let entries = sentinel.entries();
    let entries = entries.each_ref().map(|(key, value)| (*key, &**value));
    let store = open("state.redis", &[&entries[..], &[("dialTimeout", "20s")]].concat());
    let info = primary.cli(&["INFO", "server"]).unwrap();
    let id = info.lines().find_map(|line| line.strip_prefix("process_id:")).unwrap();
    kill(Pid::from_raw(id.trim().parse().unwrap()), Signal::SIGSTOP).unwrap();
    let failover = async {
        crate::component::world().sleep(Duration::from_millis(300)).await;
        let is_accepted = |answer: &String| answer == "OK" || answer.contains("INPROG");
        eventually("the failover", || {
            sentinel.cli(&["SENTINEL", "FAILOVER", "main"]).ok().filter(is_accepted)
        });
    };
    tokio::join!(set(&store, Set::new("a", "1")), failover).0.unwrap();
    assert_eq!(replica.cli(&["HGET", "a", "data"]).unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discovered_sentinel_is_asked_when_the_listed_one_is_gone() {
    let primary = Redis::start(&[]).unwrap();
    let listed = Sentinel::start(&primary).unwrap();
    let other = Sentinel::start(&primary).unwrap();
    let others = || listed.cli(&["SENTINEL", "SENTINELS", "main"]).ok();
    eventually("they know each other", || others()?.find(&other.port.to_string()));
    let entries = listed.entries();
    let store = open("state.redis", &entries.each_ref().map(|(key, value)| (*key, &**value)));
    set(&store, Set::new("a", "1")).await.unwrap();
    let clients = |sentinel: &Sentinel| sentinel.cli(&["CLIENT", "LIST"]).ok();
    eventually("the listed one is followed", || clients(&listed)?.find("cmd=subscribe"));
    drop(listed);
    eventually("the other is followed", || clients(&other)?.find("cmd=subscribe"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_node_of_a_cluster_is_passed_over_and_its_successor_is_found() {
    let servers = Redis::cluster().unwrap();
    let hosts = Vec::from_iter(servers.iter().map(Redis::address)).join(",");
    let entries = [
        ("redisHost", &*hosts),
        ("redisType", "cluster"),
        ("readTimeout", "1s"),
        ("writeTimeout", "1s"),
        ("dialTimeout", "2s"),
    ];
    let running = open("state.redis", &entries);
    set(&running, Set::new("b", "1")).await.unwrap();
    let info = servers[0].cli(&["INFO", "server"]).unwrap();
    let pid = info.lines().find_map(|line| line.strip_prefix("process_id:")?.trim().parse().ok());
    let silent = Pid::from_raw(pid.unwrap());
    kill(silent, Signal::SIGSTOP).unwrap();
    let successor = servers[1].cli(&["CLUSTER", "MYID"]).unwrap();
    for server in &servers[1..] {
        server.cli(&["CONFIG", "SET", "cluster-require-full-coverage", "no"]).unwrap();
        server.cli(&["CLUSTER", "SETSLOT", "3300", "NODE", &successor]).unwrap();
    }
    let saves = async |store| {
        for _ in 0..20 {
            if set(&store, Set::new("b", "2")).await.is_ok() {
                return true;
            }
        }
        false
    };
    let saved = tokio::join!(saves(running), saves(open("state.redis", &entries)));
    kill(silent, Signal::SIGKILL).unwrap();
    assert_eq!(saved, (true, true));
    assert_eq!(servers[1].cli(&["HGET", "b", "data"]).unwrap(), "2");
}

#[tokio::test]
#[ignore = "needs a JSON module for Valkey, whose file OUTRIGGER_REDIS_JSON names"]
async fn documents_of_dapr_keep_their_etags_and_stay_documents() {
    let module = std::env::var("OUTRIGGER_REDIS_JSON").unwrap();
    let server = Redis::valkey_with(&["--loadmodule", &module]).unwrap();
    let store = open("state.redis", &[("redisHost", &server.address())]);
    let write = |key, text| server.cli(&["JSON.SET", key, "$", text]).unwrap();
    let read =
        |key| serde_json::from_str::<Value>(&server.cli(&["JSON.GET", key]).unwrap()).unwrap();
    let conflicts = |outcome| matches!(outcome, Err(ApplyError::EtagMismatch { .. }));
    write("a", r#"{"data": {"n": 1}, "version": 7}"#);
    assert_eq!(existing(&store, "a").await.unwrap().etag, "7");
    assert!(conflicts(set(&store, Set::new("a", "0").if_match("6")).await));
    assert!(conflicts(set(&store, Set::new("a", "0").first_write()).await));
    let changed = Set::new("a", r#"{"n":1234567890123456789}"#).expiring(Ttl::from_seconds(60));
    set(&store, changed.if_match("7")).await.unwrap();
    assert_eq!(read("a"), json!({ "data": { "n": 1_234_567_890_123_456_789_u64 }, "version": 8 }));
    assert!(existing(&store, "a").await.unwrap().expires_at.is_some());
    set(&store, Set::new("a", "[2]")).await.unwrap();
    assert_eq!(read("a"), json!({ "data": [2], "version": 9 }));
    set(&store, Set::new("a", "[3]").if_match("9").first_write()).await.unwrap();
    assert!(conflicts(set(&store, Set::new("a", "0")).await));
    set(&store, Set::new("a", "no JSON").if_match("10")).await.unwrap();
    assert_eq!(server.cli(&["HGETALL", "a"]).unwrap(), "data\nno JSON\nversion\n11");
    write("b", r#"{"data": 1, "version": 3}"#);
    store
        .apply(vec![Change::Delete(Delete::new("b").if_match("3"))], Vec::new(), due())
        .await
        .unwrap();
    assert_eq!(store.get("b").await.unwrap(), None);
}

#[tokio::test]
async fn a_new_node_serves_keys_while_its_first_slot_migrates() {
    let buses = [ports::free(), ports::free()].map(|port| port.to_string());
    let [old, new] = buses
        .each_ref()
        .map(|bus| Redis::start(&["--cluster-enabled", "yes", "--cluster-port", bus]).unwrap());
    old.cli(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).unwrap();
    old.cli(&["CLUSTER", "MEET", "127.0.0.1", &new.port.to_string(), &buses[1]]).unwrap();
    let slot = old.cli(&["CLUSTER", "KEYSLOT", "order"]).unwrap();
    for (server, state, other) in [(&new, "IMPORTING", &old), (&old, "MIGRATING", &new)] {
        let id = other.cli(&["CLUSTER", "MYID"]).unwrap();
        eventually("it serves, and knows the other", || {
            server.cli(&["CLUSTER", "INFO"]).ok()?.find("cluster_state:ok")?;
            server.cli(&["CLUSTER", "SETSLOT", &slot, state, &id]).ok().filter(|it| it == "OK")
        });
    }
    let store = open("state.redis", &[("redisHost", &old.address()), ("redisType", "cluster")]);
    set(&store, Set::new("order", "1")).await.unwrap();
    assert_eq!(new.cli(&["KEYS", "*"]).unwrap(), "order");
}

#[tokio::test]
async fn the_keys_of_a_cluster_are_not_listed_without_one_of_its_primaries() {
    let mut servers = Redis::cluster().unwrap();
    let host = servers[0].address();
    let count = async || {
        let store = open("state.redis", &[("redisHost", &*host), ("redisType", "cluster")]);
        // Its slot is at the first server.
        set(&store, Set::new("b", "1")).await.unwrap();
        let mut count = 0;
        let mut after = None;
        loop {
            let page = store.list("", after.as_deref(), 100).await.ok()?;
            (count, after) = (count + page.entries.len(), page.next);
            if after.is_none() {
                return Some(count);
            }
        }
    };
    assert_eq!(count().await, Some(1));
    servers[0].cli(&["CONFIG", "SET", "cluster-require-full-coverage", "no"]).unwrap();
    servers[2].kill();
    assert_eq!(count().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_passes_over_a_key_that_is_not_text() {
    let server = Redis::start(&[]).unwrap();
    let store = open("state.redis", &[("redisHost", &server.address())]);
    set(&store, Set::new("k", "1")).await.unwrap();
    server.cli(&["EVAL", r"return redis.call('SET', 'k\255', 1)", "0"]).unwrap();
    assert_eq!(store.list("k", None, 10).await.unwrap().entries.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_does_not_go_on_in_another_process() {
    let mut server = Redis::start(&[]).unwrap();
    let store = open("state.redis", &[("redisHost", &server.address())]);
    for key in 0..200 {
        set(&store, Set::new(key.to_string(), "1")).await.unwrap();
    }
    let after = store.list("", None, 10).await.unwrap().next;
    assert!(store.list("", after.as_deref(), 10).await.is_ok());
    server.kill();
    server.restart().unwrap();
    while store.list("", None, 10).await.is_err() {}
    let refusal = store.list("", after.as_deref(), 10).await.unwrap_err();
    assert!(refusal.to_string().contains("has restarted"), "{refusal}");
}

#[tokio::test]
async fn a_listing_follows_moved_slots_and_never_takes_one_primary_for_all() {
    let servers = Redis::cluster().unwrap();
    let host = servers[0].address();
    let store = open("state.redis", &[("redisHost", &*host), ("redisType", "cluster")]);
    store.list("", None, 10).await.unwrap();
    let id = servers[1].cli(&["CLUSTER", "MYID"]).unwrap();
    for at in [1, 0, 2] {
        assert_eq!(servers[at].cli(&["CLUSTER", "SETSLOT", "0", "NODE", &id]).unwrap(), "OK");
    }
    store.list("", None, 10).await.unwrap();

    let refusal =
        open("state.redis", &[("redisHost", &*host)]).list("", None, 10).await.unwrap_err();
    assert!(refusal.to_string().contains("redisType: cluster"), "{refusal}");
}

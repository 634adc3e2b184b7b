//! What crosses the border of a namespace, and what the store refuses a host that is bound to one.

use super::{ACCOUNT, Cluster, Store, append, command_at, save, saved, with_space, with_streams};
use anyhow::{Context, Result};
use bytes::Bytes;
use futures_util::{FutureExt, future::try_join_all};
use outrigger_coordination::{App, Instance, Registry};
use outrigger_keyspace::{Direction, KeyRange, Level, Space, Transaction, Write};
use outrigger_namespaces::tables::prefix_of;
use outrigger_tests::{
    Node, Start,
    components::component,
    eventually,
    orders::{Shop, post},
    ports,
};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The ranges of the namespaces, in the order of their creation.
const LIVE: u32 = 1;
const TRIAL: u32 = 2;

fn call(from: &Node, app: &str) -> Result<u16> {
    Ok(from.get(&format!("/v1.0/invoke/{app}/method/hello"))?.status)
}

/// The folder with the socket that leads to the store with the certificate of `host`.
fn tunnel_of(host: &Node) -> Result<PathBuf> {
    let stores = host.data.join("stores").read_dir()?.flatten();
    stores
        .map(|it| it.path().join(host.pid().to_string()))
        .find(|it| it.exists())
        .context("no tunnel")
}

/// Every kind of read and write of `key` and `range`, each as a commit.
fn commits(key: &Bytes, range: &KeyRange, own: &Bytes, read_revision: u64) -> Vec<Transaction> {
    let first = Write::Delete { key: own.clone() };
    let base = Transaction {
        writes: vec![first.clone()],
        read_revision,
        makes_room: true,
        ..Transaction::default()
    };
    let writes = [
        Write::Put { key: key.clone(), value: vec![0; 8].into(), expires_at: None },
        Write::Add { key: key.clone(), delta: 1 },
        Write::Delete { key: key.clone() },
        Write::PutStamped {
            prefix: range.start.clone(),
            suffix: Bytes::new(),
            value: Bytes::new(),
            expires_at: None,
        },
        Write::DeleteRange { range: range.clone() },
    ];
    let reads = [
        Transaction { read_keys: vec![key.clone()], ..base.clone() },
        Transaction { read_ranges: vec![range.clone()], ..base.clone() },
    ];
    reads
        .into_iter()
        .chain(
            writes.map(|write| Transaction { writes: vec![first.clone(), write], ..base.clone() }),
        )
        .collect()
}

/// Sends every message of the store's protocol that names a key, as a host of `trial`.
async fn probe_protocol(store: Space, live: &Node) -> Result<()> {
    let key_in = |range, key: &str| Bytes::from([&prefix_of(range), key.as_bytes()].concat());
    let own = key_in(TRIAL, "z-own");
    let cases = [
        (key_in(TRIAL, "z-key"), KeyRange::prefix(key_in(TRIAL, "z-k")), true),
        (key_in(LIVE, "z-key"), KeyRange::prefix(prefix_of(LIVE)), false),
        (key_in(TRIAL + 1, ""), KeyRange::prefix(prefix_of(TRIAL).slice(..4)), false),
        (Bytes::from("\x01\0statestore"), KeyRange::all(), false),
        (Bytes::from("\x03\0process"), KeyRange::prefix("\x03"), false),
        (Bytes::from("\x14\0live\0\x01"), KeyRange::prefix("\x14\0"), false),
    ];
    // Side by side, since a client tries a refused read again for some seconds.
    let probe = async |(key, range, is_allowed): (Bytes, KeyRange, bool)| {
        let snapshot = store.snapshot(Level::Linearizable).await?;
        snapshot.get(&own).await?;
        let keys = [own.clone(), key.clone()];
        let (one, many, forward, backward) = tokio::join!(
            snapshot.get(&key),
            snapshot.get_many(&keys),
            snapshot.scan(&range, 10, Direction::Forward),
            snapshot.scan(&range, 10, Direction::Backward)
        );
        let mut served = vec![one.is_ok(), many.is_ok(), forward.is_ok(), backward.is_ok()];
        for commit in commits(&key, &range, &own, store.latest_revision().await?) {
            served.push(store.engine().commit(commit).await.is_ok());
        }
        assert_eq!(served, [is_allowed; 11], "{key:?}");
        anyhow::Ok(())
    };
    try_join_all(cases.map(probe)).await?;
    let own_quota = Write::Delete { key: Bytes::from("\x14\0trial\0\x01") };
    let past_the_end = Write::DeleteRange { range: KeyRange { start: own.clone(), end: None } };
    for write in [own_quota, past_the_end] {
        assert!(store.write(vec![write]).await.is_err());
    }
    assert!(store.engine().checkpoint(&live.home.join("copy")).await.is_err());

    let mut of_live = store.watch(KeyRange::prefix(prefix_of(LIVE)));
    let mut of_own = store.watch(KeyRange::prefix(own.clone()));
    let before = store.latest_revision().await?;
    save(live, "watched", "1")?;
    let written = store.write(vec![Write::Delete { key: own }]).await?.revision;
    while of_own.changed().await < written {}
    assert!(of_live.changed().now_or_never().is_none_or(|revision| revision <= before));
    Ok(())
}

/// `live` has `shop`, and `trial` is on a host that is bound to it.
fn check_border(store: &Path, live: &Node, shop: &Shop, trial: &Node) -> Result<()> {
    save(live, "balance", "100")?;
    with_space(&tunnel_of(trial)?, async |store| probe_protocol(store, live).await)?;
    assert_eq!(saved(live, "balance")?, "100");

    assert_eq!([call(trial, "shop.live")?, call(trial, "shop")?], [403, 500]);
    command_at(store, "namespace grant live --to trial --calls shop")?;
    eventually("a granted call", || (call(trial, "shop.live").ok()? == 200).then_some(()));
    assert_eq!(
        [call(trial, "shop")?, call(trial, "bank.live")?, call(live, "web.trial")?],
        [500, 403, 403]
    );
    command_at(store, "namespace revoke live --to trial --calls shop")?;
    eventually("a refusal", || (call(trial, "shop.live").ok()? == 403).then_some(()));
    let seen = shop.0.seen();
    assert!(
        seen.iter()
            .filter(|it| it.path == "/hello")
            .all(|it| it.header("dapr-caller-namespace") == Some("trial"))
    );
    Ok(())
}

#[test]
fn a_cluster_confines_a_bound_host() -> Result<()> {
    let cluster = Cluster::start()?;
    let shop = Shop::start()?;
    let live = cluster.bound("live", shop.sidecar("1h"))?.ready()?;
    let trial = cluster.bound("trial", Start::sidecar("web"))?.ready()?;
    let impostor =
        cluster.bound("trial", Start::sidecar("shop"))?.flag("--namespace", "live").ready();
    assert!(impostor.is_err_and(|it| format!("{it:#}").contains("bound to the namespace trial")));
    check_border(cluster.members[0].data.path(), &live, &shop, &trial)
}

#[test]
fn a_single_host_confines_one_too_and_relays_its_calls() -> Result<()> {
    let store = Store::with(&["live", "trial"])?;
    let shop = Shop::start()?;
    let port = ports::free().to_string();
    let live = store
        .place("live", shop.sidecar("1h"))
        .switch("--enable-mtls")
        .flag("--dapr-internal-grpc-port", &port)
        .ready()?;
    let token = store.command("ca token --store --host south --namespace trial")?;
    let trial = Start::sidecar("web")
        .flag("--namespace", "trial")
        .flag("--store", &format!("outrigger://127.0.0.1:{port}"));
    let trial = trial
        .environment("OUTRIGGER_JOIN_TOKEN", token["token"].as_str().unwrap_or_default())
        .ready()?;
    check_border(store.folder.path(), &live, &shop, &trial)
}

#[test]
fn a_granted_topic_reaches_the_other_namespace_once_and_in_one_direction() -> Result<()> {
    let store = Store::with(&["live", "trial"])?;
    let shops = [Shop::start()?, Shop::start()?, Shop::start()?];
    let live = store.shop("live", &shops[0])?;
    let trial = store.shop("trial", &shops[1])?;
    let common = store.shop("default", &shops[2])?;
    let publish = |node, number: u32| {
        post(node, "/v1.0/publish/pubsub/news?metadata.partitionKey=k", &json!(number))
    };
    publish(&live, 1)?;
    assert!(
        store
            .refusal("namespace grant live --to trail --topic pubsub/news")
            .contains("never created")
    );
    store.command("namespace grant live --to trial --topic pubsub/news")?;
    store.command("namespace grant default --to live --topic pubsub/news")?;
    for (node, number) in [(&live, 2), (&trial, 3), (&common, 4)] {
        publish(node, number)?;
    }
    store.command("namespace revoke live --to trial --topic pubsub/news")?;
    for (node, number) in [(&live, 5), (&trial, 6), (&common, 7)] {
        publish(node, number)?;
    }
    for (shop, expected) in shops.iter().zip([&[1, 2, 4, 5, 7][..], &[2, 3, 6], &[4, 7]]) {
        let events = shop.0.wait_for("/on/news", expected.len());
        assert_eq!(Vec::from_iter(events.iter().map(|it| it["data"].clone())), expected);
    }
    Ok(())
}

#[test]
fn the_file_of_another_app_does_not_lift_a_protection() -> Result<()> {
    let store = Store::with(&["live"])?;
    for (namespace, setting) in [("live", &[][..]), ("default", &[("storeProtections", "true")])] {
        let claiming = |app: &str| {
            let scope = format!("{app}=accounts");
            let metadata = [
                ("streams", "accounts"),
                ("protectedTopics", "accounts"),
                ("publishingScopes", &scope),
                ("subscriptionScopes", &scope),
            ];
            let file =
                component("ledger", "pubsub.outrigger", "v1", &[&metadata[..], setting].concat());
            store.place(namespace, Start::sidecar(app).resource("ledger.yaml", &file)).ready()
        };
        let blog = store.place(namespace, with_streams(Start::sidecar("blog"))).ready()?;
        let mut bank = claiming("bank")?;
        append(&bank, "of the bank")?;
        bank.stop()?;
        let news = claiming("news")?;
        for other in [&blog, &news] {
            assert_eq!(
                [other.get(ACCOUNT)?.status, other.send("DELETE", ACCOUNT, &[], b"")?.status],
                [403; 2]
            );
            assert!(append(other, "forged").unwrap_err().to_string().contains("bank protects it"));
        }
        assert_eq!(
            news.send("DELETE", "/v1.0-alpha1/topics/ledger/accounts/protection", &[], b"")?.status,
            204
        );
        eventually("a new owner", || append(&news, "taken over").ok());
        eventually("its protection", || {
            append(&blog, "forged").err()?.to_string().find("news protects it")
        });
    }
    Ok(())
}

#[test]
fn a_console_token_opens_only_its_own_namespace() -> Result<()> {
    const HEADER: &str = "outrigger-admin-token";
    const ADMIN: &str = "the admin token of this test";
    let store = Store::with(&["live", "trial"])?;
    let start = |namespace| {
        store
            .place(namespace, Start::sidecar("shop"))
            .environment("OUTRIGGER_ADMIN_TOKEN", ADMIN)
            .ready()
    };
    let nodes = [start("trial")?, start("live")?, start("default")?];
    let made = nodes[0]
        .send(
            "POST",
            "/v1.0-alpha1/console/tokens",
            &[(HEADER, ADMIN)],
            br#"{"name": "ada", "role": "write", "lifetime": "1h"}"#,
        )?
        .json();
    let token = [(HEADER, made["token"].as_str().unwrap_or_default())];
    let opens = |node: &Node| {
        node.send("POST", "/v1.0-alpha1/api-keys/k", &token, b"{}").is_ok_and(|it| it.status < 300)
    };
    assert_eq!(nodes.each_ref().map(opens), [true, false, false]);
    Ok(())
}

#[test]
fn a_runtime_that_ignores_the_isolation_of_its_namespace_is_refused() -> Result<()> {
    let store = Store::with(&["live"])?;
    with_space(store.folder.path(), async |space| {
        let write = || space.write(vec![Write::Delete { key: "z".into() }]);
        write().await?;
        let app = App { id: "shop".into(), namespace: "live".into(), ..App::default() };
        assert!(Registry::new(space.clone()).announce(&Instance::default(), &[app]).await.is_err());
        assert!(write().await.is_err_and(|it| it.to_string().contains("live is isolated")));
        Ok(())
    })?;
    save(&store.holder, "k", "1")
}

#[test]
fn a_topic_that_receives_copies_refuses_streams() -> Result<()> {
    let store = Store::with(&["live"])?;
    for (own, other) in [("live", "default"), ("default", "live")] {
        store.command(&format!("namespace grant {other} --to {own} --topic ledger/accounts"))?;
        let node = store.place(own, with_streams(Start::sidecar("shop"))).ready()?;
        let response = node.post(ACCOUNT, &json!({"events": [{"type": "booked", "data": 1}]}))?;
        let text = response.text();
        assert_eq!(response.status, 400, "{own}: {text}");
        assert!(text.contains("grant") && !text.contains("unavailable"), "{text}");
    }
    Ok(())
}

/// It publishes its input to `news`, and sends the events of `orders` there as dead letters.
const TELLING_SAGA: &str = "apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: tell}
scopes: [sender]
spec:
  triggers: [{pubsub: pubsub, topic: orders, id: '${event.missing}', deadLetterTopic: news}]
  steps: [{name: tell, publish: {pubsub: pubsub, topic: news}}]
";

#[test]
fn a_grant_copies_events_that_are_large_enough_for_a_claim_check() -> Result<()> {
    let claim_check = [("claimCheckStore", "payloads"), ("claimCheckThreshold", "4Ki")];
    let outbox = [("outboxPublishPubsub", "pubsub"), ("outboxPublishTopic", "news")];
    let large = json!("x".repeat(8 << 10));
    let transaction =
        json!({"operations": [{"operation": "upsert", "request": {"key": "k", "value": large}}]});
    let requests = [
        ("/v1.0/publish/pubsub/news", &large),
        ("/v1.0/publish/pubsub/news?metadata.deliverAfter=100ms", &large),
        ("/v1.0/state/orders/transaction", &transaction),
        ("/v1.0-alpha1/sagas/tell/start", &large),
        ("/v1.0/publish/pubsub/orders", &large),
    ];
    for (own, grantor) in [("live", "live"), ("never-created", "default")] {
        let store = Store::with(&["live", "trial"])?;
        store.command(&format!("namespace grant {grantor} --to trial --topic pubsub/news"))?;
        let shop = Shop::start()?;
        let _receiver = store.shop("trial", &shop)?;
        let start = Start::sidecar("sender")
            .resource("bus.yaml", &component("pubsub", "pubsub.outrigger", "v1", &claim_check))
            .resource("orders.yaml", &component("orders", "state.outrigger", "v1", &outbox))
            .resource("saga.yaml", TELLING_SAGA);
        let sender = store.place(own, start).ready()?;
        for (index, (path, body)) in requests.iter().enumerate() {
            post(&sender, path, body)?;
            assert_eq!(shop.0.wait_for("/on/news", index + 1)[index]["data"], large, "{path}");
        }
    }
    Ok(())
}

#[test]
fn an_event_whose_copies_do_not_fit_into_a_commit_is_a_bad_request() -> Result<()> {
    let store = Store::with(&[])?;
    for number in 0..16 {
        store.command(&format!("namespace create team-{number}"))?;
        store
            .command(&format!("namespace grant default --to team-{number} --topic pubsub/news"))?;
    }
    let start = Start::sidecar("shop").flag("--max-body-size", "20Mi");
    let node = store.place("default", start).ready()?;
    for delay in ["", "&metadata.deliverAfter=1h"] {
        let path = format!("/v1.0/publish/pubsub/news?metadata.rawPayload=true{delay}");
        let response = node.send("POST", &path, &[], &vec![b'x'; 16 << 20])?;
        assert_eq!(response.status, 400, "{}", response.text());
        assert!(response.text().contains("with all its copies"), "{}", response.text());
    }
    Ok(())
}

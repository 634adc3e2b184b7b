//! Creating, restoring and deleting a namespace, and removing an app.

use super::{ACCOUNT, Store, append, command_at, save, saved, with_space};
use anyhow::Result;
use futures_util::future::{Either, select};
use outrigger_events::{AnyBroker, Broker, BrokerSettings, NewMessage, Relay};
use outrigger_keyspace::{Direction, KeyRange, Level};
use outrigger_namespaces::{
    NamespaceError,
    plan::{Action, Choice},
    receiver,
    tables::{Grant, Granted},
    transfer,
};
use outrigger_node::BLOCKS;
use outrigger_tests::{
    Folder, Start,
    components::component,
    orders::{Shop, approve, outrigger, place, post, until_shown},
    wait,
};
use serde_json::{Value, json};
use std::{pin::pin, time::Duration};

#[test]
fn a_namespace_takes_its_data_along_and_asks_about_what_is_shared() -> Result<()> {
    let store = Store::with(&[])?;
    let shop = Shop::start()?;
    let mut live = store.shop("live", &shop)?;
    let mut trial = store.place("trial", Start::sidecar("shop")).ready()?;
    wait::eventually("a warning", || trial.log().find("outrigger namespace create trial"));
    until_shown(&live, "/v1.0-alpha1/problems", "namespaces-share-data");
    save(&live, "balance", "100")?;
    assert_eq!(saved(&trial, "balance")?, "100");
    append(&live, "first")?;
    place(&live, "o-1")?;
    assert_eq!(shop.0.wait_for("/reserve", 1).len(), 1);
    assert!(store.refusal("namespace create live --move *").contains("live/shop"));
    live.stop()?;
    post(&trial, "/v1.0/publish/pubsub/news", &json!(1))?;
    trial.stop()?;

    assert!(store.refusal("namespace create live").contains("undecided"));
    assert!(
        store
            .refusal("namespace create live --move * --copy stat/*")
            .contains("matches no dataset")
    );
    assert_eq!(store.command("namespace list")?, json!([]));
    store.command("namespace create live --move * --copy state/*")?;

    let live = store.shop("live", &shop)?;
    let trial =
        store.place("trial", super::with_streams(Start::sidecar("shop").components())).ready()?;
    save(&trial, "other", "1")?;
    assert_eq!(
        [saved(&live, "balance")?, saved(&trial, "balance")?, saved(&live, "other")?],
        [json!("100"), json!("100"), Value::Null]
    );
    append(&live, "second")?;
    assert_eq!(live.get(ACCOUNT)?.json()["events"].as_array().map(Vec::len), Some(2));
    assert!(!trial.get(ACCOUNT)?.text().contains("first"));
    approve(&live, "o-1")?;
    assert_eq!(shop.0.wait_for("/ship", 1).len(), 1);
    assert_eq!(shop.0.wait_for("/on/news", 1).len(), 1);
    assert_eq!(["/reserve", "/ship", "/on/news"].map(|path| shop.calls(path)), [1; 3]);
    assert_eq!(store.command("namespace create new")?, json!([]));
    Ok(())
}

#[test]
fn an_interrupted_creation_hides_nothing_and_can_be_repeated_or_cancelled() -> Result<()> {
    let store = Store::with(&[])?;
    let start = || store.place("live", Start::sidecar("shop"));
    let mut live = start().ready()?;
    let entries = Vec::from_iter(
        (0..2_000).map(|number| json!({"key": format!("k{number}"), "value": number})),
    );
    post(&live, "/v1.0/state/statestore", &json!(entries))?;
    live.stop()?;
    for way_out in ["namespace delete live", "compact --cancel-unfinished", "namespace create live"]
    {
        with_space(store.folder.path(), async |space| {
            let first_page = tokio::sync::Notify::new();
            let progress = &mut |_, _| first_page.notify_one();
            let creating = transfer::create(&space, &BLOCKS, "live", &[], progress);
            assert!(matches!(
                select(pin!(first_page.notified()), pin!(creating)).await,
                Either::Left(_)
            ));
            Ok(())
        })?;
        assert!(start().ready().is_err_and(|it| format!("{it:#}").contains("is being created")));
        assert!(store.refusal("compact").contains("has not ended"));
        store.command(way_out)?;
        let mut live = start().ready()?;
        assert_eq!([saved(&live, "k0")?, saved(&live, "k999")?], [0, 999]);
        live.stop()?;
    }
    assert!(!store.command("namespace show default")?.to_string().contains("statestore"));
    Ok(())
}

#[test]
fn one_namespace_is_restored_or_deleted_while_another_goes_on() -> Result<()> {
    let store = Store::with(&["live", "trial"])?;
    let backups = Folder::new("backups")?;
    let backup = backups.join("b").display().to_string();
    let shop = Shop::start()?;
    let mut live = store.shop("live", &shop)?;
    let trial = store.place("trial", Start::sidecar("shop")).ready()?;
    save(&live, "k", "old")?;
    place(&live, "o-1")?;
    assert_eq!(shop.0.wait_for("/reserve", 1).len(), 1);
    store.command(&format!("backup {backup}"))?;
    save(&live, "k", "new")?;
    save(&trial, "k", "new")?;
    assert!(store.refusal(&format!("namespace restore live {backup} --yes")).contains("running"));
    live.kill()?;
    store.command(&format!("namespace restore live {backup} --yes"))?;

    let mut live = store.shop("live", &shop)?;
    assert_eq!([saved(&live, "k")?, saved(&trial, "k")?], ["old", "new"]);
    until_shown(&live, "/v1.0-alpha1/problems", "restore-needs-operator");
    let list = format!("restored list --data-dir {}", store.folder.path().display());
    assert_eq!(outrigger(&list, &[("NAMESPACE", "trial".into())])?, json!([]));
    store.command("restored resume o-1")?;
    approve(&live, "o-1")?;
    assert_eq!(shop.0.wait_for("/ship", 1).len(), 1);
    post(&live, "/v1.0/publish/pubsub/news", &json!(1))?;
    assert_eq!(shop.0.wait_for("/on/news", 1).len(), 1);

    live.stop()?;
    assert!(store.refusal("namespace delete live").contains("--yes"));
    store.command("namespace delete live --yes")?;
    assert!(store.shop("live", &shop).is_err_and(|it| format!("{it:#}").contains("was deleted")));
    store.command("namespace create live")?;
    assert_eq!(
        [saved(&store.shop("live", &shop)?, "k")?, saved(&trial, "k")?],
        [Value::Null, json!("new")]
    );
    Ok(())
}

#[test]
fn an_app_is_removed_without_what_another_uses() -> Result<()> {
    let store = Store::with(&["live"])?;
    let shop = Shop::start()?;
    let bank = store.place("live", Start::sidecar("bank")).ready()?;
    let twin = store.place("default", Start::sidecar("shop")).ready()?;
    save(&bank, "k", "of the bank")?;
    for (namespace, left) in [("live", Value::Null), ("shared", json!("1"))] {
        let mut node = store.shop(namespace, &shop)?;
        save(&node, "k", "1")?;
        place(&node, "o-1")?;
        post(&node, "/v1.0-alpha1/jobs/late", &json!({"dueTime": "1h"}))?;
        let plan = store.command(&format!("app delete {namespace}/shop --dry-run"))?.to_string();
        assert!(plan.contains("group shop of topic/pubsub/news"), "{plan}");
        assert!(store.refusal(&format!("app delete {namespace}/shop --yes")).contains("running"));
        node.stop()?;
        store.command(&format!("app delete {namespace}/shop --yes"))?;
        let node = store.shop(namespace, &shop)?;
        assert_eq!(saved(&node, "k")?, left);
        assert_ne!(node.get("/v1.0-alpha1/jobs/late")?.status, 200);
        assert!(!node.get("/v1.0-alpha1/workflows")?.text().contains("o-1"));
    }
    assert_eq!([saved(&bank, "k")?, saved(&twin, "k")?], ["of the bank", "1"]);
    Ok(())
}

#[test]
fn each_side_of_a_split_topic_keeps_its_own_group() -> Result<()> {
    let store = Store::with(&[])?;
    let shop = Shop::start()?;
    let bank = || {
        store.place("default", Start::sidecar("bank").components().app_port(shop.0.port)).ready()
    };
    bank()?.stop()?;
    store.shop("live", &shop)?.stop()?;
    post(&store.holder, "/v1.0/publish/pubsub/news", &json!(1))?;
    assert!(store.refusal("namespace create live --move *").contains("group bank"));
    assert!(store.refusal("namespace create live --leave *").contains("undecided"));
    post(&store.holder, "/v1.0/publish/pubsub/news?metadata.deliverAfter=1h", &json!(2))?;
    store.command("namespace create live --copy *")?;
    assert!(
        store.refusal("namespace grant default --to live --topic pubsub/news").contains("twice")
    );
    let nodes = [(bank()?, "\"shop\""), (store.shop("live", &shop)?, "\"bank\"")];
    assert_eq!(shop.0.wait_for("/on/news", 2).len(), 2);
    for (node, foreign) in &nodes {
        let topic = node.get("/v1.0-alpha1/topics/pubsub/news")?;
        assert!(topic.status == 200 && !topic.text().contains(foreign), "{}", topic.text());
    }
    Ok(())
}

#[test]
fn a_topic_that_is_received_from_the_creation_on_has_no_gap() -> Result<()> {
    let store = Store::with(&[])?;
    let shop = Shop::start()?;
    store.shop("live", &shop)?.stop()?;
    let publish =
        |query: &str| post(&store.holder, &format!("/v1.0/publish/pubsub/news{query}"), &json!(1));
    publish("")?;
    publish("?metadata.deliverAfter=1h")?;
    let grants = [Grant {
        from: "default".to_owned(),
        to: "live".to_owned(),
        granted: Some(Granted::Topic("pubsub/news".to_owned())),
        ..Grant::default()
    }];
    let overtaken = with_space(store.folder.path(), async |space| {
        let all = [Choice { pattern: "*".to_owned(), action: Action::Copy }];
        let once = std::sync::Once::new();
        let progress = &mut |_, _| once.call_once(|| publish("").unwrap());
        Ok(transfer::create_with_grants(&space, &BLOCKS, "live", &all, &grants, progress).await)
    })?;
    assert_eq!(overtaken, Err(NamespaceError::Published("pubsub/news".to_owned())));
    assert_eq!(store.command("namespace list")?, json!([]));

    for _ in 0..2 {
        store.command("namespace create live --receive pubsub/news --copy *")?;
    }
    assert!(store.refusal("namespace create live --receive pubsub/other").contains("too late"));
    let _live = store.shop("live", &shop)?;
    publish("")?;
    assert_eq!(shop.0.wait_for("/on/news", 3).len(), 3);
    with_space(store.folder.path(), async |space| {
        assert_eq!(receiver::missed(&space, &grants[0]).await?, 0);
        Ok(receiver::check_no_duplicates(&space, &grants[0]).await?)
    })
}

#[test]
fn a_misspelt_namespace_deletes_nothing() -> Result<()> {
    let store = Store::with(&[])?;
    let start = Start::sidecar("bank").resource(
        "s.yaml",
        &component("statestore", "state.outrigger", "v1", &[("keyPrefix", "shop")]),
    );
    let bank = store.place("default", start).ready()?;
    save(&bank, "k", "1")?;
    assert!(store.command("app delete trail/shop --yes")?.to_string().contains("unclear"));
    assert_eq!(saved(&bank, "k")?, "1");
    Ok(())
}

#[test]
fn commands_stay_in_the_namespace_of_the_environment() -> Result<()> {
    let mut store = Store::with(&["live"])?;
    let home = Folder::new("home")?;
    let data = store.folder.path().display().to_string();
    let in_namespace = |namespace: &str, line: &str| {
        let home = home.path().display().to_string();
        outrigger(
            line,
            &[
                ("HOME", home.clone()),
                ("OUTRIGGER_RUN_DIR", home),
                ("OUTRIGGER_DATA_DIR", data.clone()),
                ("NAMESPACE", namespace.into()),
            ],
        )
    };
    store.holder.stop()?;
    in_namespace("live", "config set configstore colour=red")?;
    assert!(store.command("namespace show live")?.to_string().contains("configstore"));

    assert!(
        in_namespace("live", "app delete node --yes")
            .is_err_and(|it| it.to_string().contains("has nothing"))
    );

    let home = home.path().to_string_lossy();
    let live = store
        .place("live", Start::sidecar("shop"))
        .environment("HOME", &*home)
        .environment("OUTRIGGER_RUN_DIR", &*home)
        .ready()?;
    for line in ["config set configstore k=1", "config set configstore k=1 -a shop"] {
        let refusal = in_namespace("trial", line).expect_err(line).to_string();
        assert!(refusal.contains("live/shop"), "{refusal}");
    }
    assert_eq!(live.get("/v1.0/configuration/configstore")?.json()["k"], Value::Null);
    Ok(())
}

#[test]
fn the_backup_of_another_store_is_restored_only_on_request() -> Result<()> {
    let store = Store::with(&["live"])?;
    let folder = Folder::new("backups")?;
    let [own, foreign] = ["own", "foreign"].map(|name| folder.join(name).display().to_string());
    let other = folder.join("other");
    command_at(&other, "namespace create live")?;
    command_at(&other, &format!("backup {foreign}"))?;
    // A backup that is ahead of the store is refused for that reason.
    (0..50).try_for_each(|_| save(&store.holder, "k", "1"))?;
    store.command(&format!("backup {own}"))?;
    let restored = folder.join("restored");
    command_at(&restored, &format!("restore {own}"))?;

    let from_foreign = format!("namespace restore live {foreign} --yes");
    assert!(store.refusal(&from_foreign).contains("--from-other-store"));
    for data in [store.folder.path(), &*restored] {
        command_at(data, &format!("namespace restore live {own} --yes"))?;
        let refusal = command_at(data, &from_foreign).unwrap_err().to_string();
        assert!(refusal.contains("--from-other-store"), "{refusal}");
        command_at(data, &format!("{from_foreign} --from-other-store"))?;
    }
    Ok(())
}

#[test]
fn the_outbox_of_an_app_is_deleted_on_request_and_no_other() -> Result<()> {
    const APPS: [(&str, &str); 3] = [("default", "shop"), ("default", "bank"), ("trial", "shop")];
    let store = Store::with(&[])?;
    store.place("default", Start::sidecar("shop")).ready()?.stop()?;
    let text_of = |(namespace, id): (&str, &str)| format!("an event of {namespace}/{id}");
    with_space(store.folder.path(), async |space| {
        let open = |name: &str| Broker::open(space.clone(), name, BrokerSettings::default());
        for app @ (namespace, id) in APPS {
            let broker = open(&Relay::broker_name(namespace, "orders"));
            let relay =
                Relay::start(broker.clone(), (id, "news"), AnyBroker::Embedded(open("bus")))?;
            let events =
                [None, Some(space.now().plus(Duration::from_secs(3_600)))].map(|not_before| {
                    NewMessage { data: text_of(app).into(), not_before, ..NewMessage::default() }
                });
            let writes = relay.plan(events.into()).await?;
            drop(relay);
            broker.close(Duration::ZERO).await;
            space.write(writes).await?;
        }
        Ok(())
    })?;
    for (flag, expected) in [("", [2, 2, 2]), ("--delete-outbox", [0, 2, 2])] {
        store.command(&format!("app delete shop --yes {flag}"))?;
        let rows = with_space(store.folder.path(), async |space| {
            let snapshot = space.snapshot(Level::Linearizable).await?;
            Ok(snapshot.scan(&KeyRange::all(), 1_000, Direction::Forward).await?.entries)
        })?;
        let count = |app| {
            let values = rows.iter().map(|row| String::from_utf8_lossy(&row.value.bytes));
            values.filter(|value| value.contains(&text_of(app))).count()
        };
        assert_eq!(APPS.map(count), expected);
    }
    Ok(())
}

//! The registry on the memory engine.

use super::{App, Instance, Profile, Registry};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_sim::SimWorld;
use std::{sync::Arc, time::Duration};

fn registry() -> Registry {
    let world = SimWorld::new(1);
    Registry::new(Space::new(Memory::new(Arc::clone(&world) as _), world))
}

fn instance(id: &str, pid: u32) -> Instance {
    let address = format!("{id}.sock");
    Instance {
        id: id.to_owned(),
        pid,
        address,
        since_ms: 7,
        version: "1".to_owned(),
        direct_address: "b:1".to_owned(),
        node: "n:2".to_owned(),
    }
}

fn app(id: &str, protocol: Option<&str>) -> App {
    let protocol = protocol.map(ToOwned::to_owned);
    let profile = Profile::default();
    App {
        id: id.to_owned(),
        namespace: "default".to_owned(),
        protocol,
        profile,
        lacks_metrics: true,
    }
}

#[tokio::test(start_paused = true)]
async fn announcement_is_listed_and_replaced_whole() {
    let registry = registry();
    let one = instance("a", 1);
    let two = instance("b", 2);
    let apps = [app("orders", Some("http")), app("shop", None)];
    registry.announce(&one, &apps).await.unwrap();
    registry.announce(&two, &[app("orders", Some("grpc"))]).await.unwrap();
    let all = registry.processes().await.unwrap();
    assert_eq!(all.iter().map(|r| &r.instance).collect::<Vec<_>>(), [&one, &two]);
    assert_eq!(all[0].apps, apps);
    assert_eq!(all[1].apps, [app("orders", Some("grpc"))]);

    registry.announce(&one, &[app("shop", Some("http"))]).await.unwrap();
    assert_eq!(registry.processes().await.unwrap()[0].apps, [app("shop", Some("http"))]);

    registry.withdraw("a").await.unwrap();
    let left = registry.processes().await.unwrap();
    assert_eq!(left.len(), 1);
    assert_eq!(left[0].instance, two);
}

#[tokio::test(start_paused = true)]
async fn unchanged_announcement_writes_nothing() {
    let registry = registry();
    let apps = [app("orders", Some("http"))];
    registry.announce(&instance("a", 1), &apps).await.unwrap();
    let before = registry.processes().await.unwrap();
    registry.announce(&instance("a", 1), &apps).await.unwrap();
    assert_eq!(registry.processes().await.unwrap(), before);
}

#[tokio::test(start_paused = true)]
async fn only_an_unchanged_dead_process_is_removed() {
    let registry = registry();
    registry.announce(&instance("a", 1), &[app("orders", Some("http"))]).await.unwrap();
    let seen = registry.processes().await.unwrap().remove(0);
    // The process changed its row after it was read, so it is not dead.
    registry.announce(&Instance { pid: 9, ..instance("a", 1) }, &[]).await.unwrap();
    assert!(!registry.remove_dead(&seen).await.unwrap());
    let seen = registry.processes().await.unwrap().remove(0);
    registry.announce(&seen.instance, &[app("orders", Some("http"))]).await.unwrap();
    assert!(registry.remove_dead(&seen).await.unwrap());
    assert!(!registry.remove_dead(&seen).await.unwrap());
    assert!(registry.processes().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn watch_fires_on_every_change() {
    let registry = registry();
    let mut watch = registry.watch();
    let a = instance("a", 1);
    let first = registry.announce(&a, &[]);
    let (_, first_revision) = tokio::join!(first, watch.changed());
    registry.announce(&instance("a", 1), &[app("orders", None)]).await.unwrap();
    let second = watch.changed().await;
    assert!(second > first_revision);

    registry.withdraw("a").await.unwrap();
    assert!(watch.changed().await > second);
    let world = SimWorld::new(2);
    let quiet = outrigger_kernel::within(
        &*world,
        outrigger_kernel::Deadline::after(&*world, Duration::from_secs(60)),
        watch.changed(),
    );
    assert!(quiet.await.is_err(), "nothing is told while nothing changes");
}

#[tokio::test(start_paused = true)]
async fn incarnations_grow_with_every_start() {
    let registry = registry();
    for (id, expected) in [("a", 1), ("b", 2), ("a", 1), ("c", 3)] {
        registry.announce(&instance(id, 1), &[]).await.unwrap();
        let all = registry.processes().await.unwrap();
        let found = all.iter().find(|process| process.instance.id == id);
        assert_eq!(found.unwrap().incarnation, expected, "{id}");
    }
    // A removed process that registers again gets a new incarnation.
    registry.withdraw("a").await.unwrap();
    registry.announce(&instance("a", 1), &[]).await.unwrap();
    assert_eq!(registry.processes().await.unwrap()[0].incarnation, 4);
}

#[tokio::test(start_paused = true)]
async fn profile_round_trips() {
    let registry = registry();
    let mut orders = app("orders", Some("http"));
    let entries = [
        ("outrigger.weight", "0"),
        ("outrigger.zone", "west"),
        ("outrigger.version", "7"),
        ("outrigger.ready", "false"),
        ("outrigger.ready.pay", "false"),
        ("team", "blue"),
    ];
    for (entry, value) in entries {
        orders.profile.set(entry, value).unwrap();
    }
    registry.announce(&instance("a", 1), std::slice::from_ref(&orders)).await.unwrap();
    assert_eq!(registry.processes().await.unwrap()[0].apps, [orders]);
}

#[tokio::test(start_paused = true)]
async fn only_the_start_of_an_earlier_release_changes_since_when_all_are_upgraded() {
    use super::tables::{STARTS, StartsRow};
    use outrigger_keyspace::{Level, Record, Write};

    let registry = registry();
    let upgraded_since = async || {
        let snapshot = registry.space.snapshot(Level::Linearizable).await.unwrap();
        Registry::upgraded_since(&*snapshot).await.unwrap()
    };
    assert_eq!(upgraded_since().await, 1);
    registry.announce(&instance("a", 1), &[]).await.unwrap();
    registry.announce(&instance("b", 2), &[]).await.unwrap();
    assert_eq!(upgraded_since().await, 1);

    // What release 0.4 writes when it registers.
    let value = StartsRow { count: 3, knows_all_apps: true, upgraded_since: None }.encode_record();
    let put = Write::Put { key: STARTS.key(&(String::new(),)), value, expires_at: None };
    registry.space.write(vec![put]).await.unwrap();
    assert_eq!(upgraded_since().await, 4);
    registry.announce(&instance("c", 3), &[]).await.unwrap();
    assert_eq!(upgraded_since().await, 4);
}

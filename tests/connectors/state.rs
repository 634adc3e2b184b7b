//! Conformance tests of state stores: the embedded store and each system. They write the table under "State" in
//! `docs/reference/connectors.md`.

use crate::component::{component, due, world};
use anyhow::{Context, Result, ensure};
use futures_util::future::{BoxFuture, join_all};
use outrigger_kernel::World;
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_state::{AnyStore, ApplyError, Change, Delete, Item, Set, Store, Ttl};
use outrigger_tests::{
    servers::{Postgres, Redis},
    table::Table,
    wait::{SOON, WaitLimit},
};
use std::time::Duration;

/// One test case, with keys of its own.
pub(crate) type Case = for<'a> fn(&'a AnyStore) -> BoxFuture<'a, Result<()>>;

pub(crate) const CASES: &[(&str, Case)] = &[
    ("any bytes, up to megabytes", |store| Box::pin(bytes(store))),
    ("a change with an old etag does nothing", |store| Box::pin(old_etags(store))),
    ("the first write wins", |store| Box::pin(first_write(store))),
    ("changes without an etag succeed after a first write", |store| Box::pin(after_first(store))),
    ("an etag never matches the value after a deletion", |store| Box::pin(recreated(store))),
    ("all changes of a request, or none", |store| Box::pin(all_or_none(store))),
    ("lifetimes", |store| Box::pin(lifetimes(store))),
    ("many keys in one read", |store| Box::pin(many(store))),
    ("writers that compete lose no update", |store| Box::pin(competing(store))),
    ("listing keys by prefix", |store| Box::pin(listing(store))),
];

#[tokio::test(flavor = "multi_thread")]
async fn conformance_table() {
    let cluster = Redis::cluster().unwrap();
    let valkey = Redis::valkey().unwrap();
    let embedded = Space::new(Memory::new(world()), world());
    let systems = [
        ("embedded", AnyStore::Embedded(Store::new(embedded, "state"))),
        ("Redis", redis(&Redis::shared().unwrap().address(), "node")),
        ("Redis Cluster", redis(&cluster[0].address(), "cluster")),
        ("Valkey", redis(&valkey.address(), "node")),
        ("PostgreSQL v1", postgres("v1")),
        ("PostgreSQL v2", postgres("v2")),
    ];
    let mut table = Table::of("State");
    for (system, store) in &systems {
        let outcomes = join_all(CASES.iter().map(|(_, attempt)| attempt(store))).await;
        for ((what, _), outcome) in CASES.iter().zip(outcomes) {
            table.note(system, what, outcome);
        }
    }
    table.check();
}

fn redis(address: &str, kind: &str) -> AnyStore {
    open("state.redis", &[("redisHost", address), ("redisType", kind)])
}

fn postgres(version: &str) -> AnyStore {
    let (_, url) = Postgres::shared().unwrap().database().unwrap();
    open(&format!("state.postgresql/{version}"), &[("connectionString", &url)])
}

/// The store that a component describes.
pub(crate) fn open(kind: &str, entries: &[(&str, &str)]) -> AnyStore {
    let opened = component(kind, entries, |settings, means| {
        let kind = kind.split('/').next().unwrap_or(kind);
        outrigger_connectors::state::open(kind, settings, means)
    });
    AnyStore::External(opened.unwrap().unwrap())
}

pub(crate) async fn set(store: &AnyStore, set: Set) -> Result<(), ApplyError> {
    store.apply(vec![Change::Set(set)], Vec::new(), due()).await
}

pub(crate) async fn existing(store: &AnyStore, key: &str) -> Result<Item> {
    store.get(key).await?.with_context(|| format!("{key} is not there"))
}

/// Runs an operation with Dapr's own component: see `tests/apps/go/state`.
pub(crate) fn dapr(host: &str, words: &[&str]) -> Result<String, String> {
    let program = outrigger_tests::tools::dapr_state().unwrap();
    let run = std::process::Command::new(program).arg(host).args(words).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if run.status.success() { Ok(text(run.stdout)) } else { Err(text(run.stderr)) }
}

fn refused(outcome: Result<(), ApplyError>) -> Result<()> {
    match outcome {
        Err(ApplyError::EtagMismatch { .. }) => Ok(()),
        other => anyhow::bail!("not refused: {other:?}"),
    }
}

async fn bytes(store: &AnyStore) -> Result<()> {
    let all: Vec<u8> = (0..=255).cycle().take(2 * 1024 * 1024).collect();
    for data in [Vec::new(), b"{\"n\": 1}".to_vec(), all] {
        set(store, Set::new("bytes", data.clone())).await?;
        ensure!(existing(store, "bytes").await?.data == data, "{} bytes changed", data.len());
    }
    ensure!(store.get("bytes-none").await?.is_none(), "a value out of nothing");
    Ok(())
}

async fn old_etags(store: &AnyStore) -> Result<()> {
    set(store, Set::new("etag", "1")).await?;
    let first = existing(store, "etag").await?.etag;
    set(store, Set::new("etag", "2").if_match(&first)).await?;
    refused(set(store, Set::new("etag", "3").if_match(&first)).await)?;
    let delete = |etag: &str| vec![Change::Delete(Delete::new("etag").if_match(etag))];
    refused(store.apply(delete(&first), Vec::new(), due()).await)?;
    let second = existing(store, "etag").await?;
    ensure!(second.data == "2" && second.etag != first, "{second:?}");
    store.apply(delete(&second.etag), Vec::new(), due()).await?;
    refused(set(store, Set::new("etag", "4").if_match(&second.etag)).await)?;
    ensure!(store.get("etag").await?.is_none(), "it is still there");
    Ok(())
}

async fn first_write(store: &AnyStore) -> Result<()> {
    set(store, Set::new("first", "1").first_write()).await?;
    refused(set(store, Set::new("first", "2").first_write()).await)?;
    let etag = existing(store, "first").await?.etag;
    set(store, Set::new("first", "3").first_write().if_match(etag)).await?;
    ensure!(existing(store, "first").await?.data == "3", "it was not changed");
    Ok(())
}

async fn after_first(store: &AnyStore) -> Result<()> {
    set(store, Set::new("after-first", "1").first_write()).await?;
    set(store, Set::new("after-first", "2")).await?;
    Ok(())
}

async fn recreated(store: &AnyStore) -> Result<()> {
    set(store, Set::new("reborn", "1")).await?;
    let old = existing(store, "reborn").await?.etag;
    store.apply(vec![Change::Delete(Delete::new("reborn"))], Vec::new(), due()).await?;
    set(store, Set::new("reborn", "2")).await?;
    refused(set(store, Set::new("reborn", "3").if_match(old)).await)
}

async fn all_or_none(store: &AnyStore) -> Result<()> {
    set(store, Set::new("all-c", "1")).await?;
    set(store, Set::new("all-b", "1")).await?;
    let old = existing(store, "all-b").await?.etag;
    set(store, Set::new("all-b", "2")).await?;
    let changes = vec![
        Change::Set(Set::new("all-a", "1")),
        Change::Delete(Delete::new("all-c")),
        Change::Set(Set::new("all-b", "3").if_match(old)),
    ];
    refused(store.apply(changes, Vec::new(), due()).await)?;
    ensure!(store.get("all-a").await?.is_none(), "the first change was made");
    ensure!(store.get("all-c").await?.is_some(), "the second change was made");
    Ok(())
}

async fn lifetimes(store: &AnyStore) -> Result<()> {
    // Long enough for the next requests on a busy machine. Some systems count in whole seconds.
    let short = || Ttl::After(Duration::from_secs(4));
    // In this order, "kept" would have expired by the time that "short" has.
    set(store, Set::new("kept", "1").expiring(short())).await?;
    set(store, Set::new("short", "1").expiring(short())).await?;
    ensure!(existing(store, "short").await?.expires_at.is_some(), "no end is told");
    // A write without a TTL removes the old TTL.
    set(store, Set::new("kept", "2")).await?;
    ensure!(existing(store, "kept").await?.expires_at.is_none(), "it still ends");
    let limit = WaitLimit::of(SOON);
    while store.get("short").await?.is_some() {
        ensure!(!limit.is_over(), "it is still there");
        world().sleep(Duration::from_millis(100)).await;
    }
    ensure!(existing(store, "kept").await?.data == "2", "it changed");
    Ok(())
}

async fn many(store: &AnyStore) -> Result<()> {
    let keys: Vec<String> = (0..300).map(|number| format!("many-{number}")).collect();
    // DynamoDB limits the size of a transaction.
    for some in keys.chunks(50) {
        let sets = some.iter().step_by(2).map(|key| Change::Set(Set::new(key, key.clone())));
        store.apply(sets.collect(), Vec::new(), due()).await?;
    }
    let found = store.get_many(&keys).await?;
    for (number, (key, item)) in keys.iter().zip(found).enumerate() {
        let expected = (number % 2 == 0).then(|| key.clone().into());
        ensure!(item.map(|item| item.data) == expected, "{key} is wrong");
    }
    Ok(())
}

async fn competing(store: &AnyStore) -> Result<()> {
    set(store, Set::new("count", "0")).await?;
    let add = async || -> Result<()> {
        loop {
            let item = existing(store, "count").await?;
            let next = std::str::from_utf8(&item.data)?.parse::<u32>()? + 1;
            match set(store, Set::new("count", next.to_string()).if_match(item.etag)).await {
                Err(ApplyError::EtagMismatch { .. }) => {}
                outcome => return Ok(outcome?),
            }
        }
    };
    for outcome in join_all((0..16).map(|_| add())).await {
        outcome?;
    }
    ensure!(existing(store, "count").await?.data == "16", "updates were lost");
    Ok(())
}

async fn listing(store: &AnyStore) -> Result<()> {
    let names: Vec<String> = (0..50).map(|number| format!("list*{number:02}")).collect();
    let sets = names.iter().map(|key| Change::Set(Set::new(key, "x")));
    store.apply(sets.collect(), Vec::new(), due()).await?;
    set(store, Set::new("list-other", "x")).await?;
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let page = store.list("list*", after.as_deref(), 20).await?;
        found.extend(page.entries.into_iter().map(|entry| entry.key));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    found.sort_unstable();
    found.dedup();
    ensure!(found == names, "{found:?}");
    Ok(())
}

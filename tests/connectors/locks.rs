//! Conformance tests of lock stores: the embedded store and each system. They write the table under "Locks" in
//! `docs/reference/connectors.md`.

use crate::component::{component, due, world};
use anyhow::{Context, Result, ensure};
use futures_util::future::{BoxFuture, join_all};
use outrigger_coordination::{AnyLocks, LockRequest, Locks, Mode, Released};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_tests::{
    servers::Redis,
    table::Table,
    wait::{SOON, WaitLimit},
};
use std::time::Duration;

/// The lifetime of a lock that has to outlast the next few requests, also on a busy machine.
const FIRST_LIFETIME_MS: u64 = 3_000;
const POLL_EVERY: Duration = Duration::from_millis(50);

type Case = for<'a> fn(&'a AnyLocks) -> BoxFuture<'a, Result<()>>;

const CASES: &[(&str, Case)] = &[
    ("one owner at a time", |locks| Box::pin(one_owner(locks))),
    ("a lock ends with its lifetime", |locks| Box::pin(lifetime(locks))),
    ("renewing", |locks| Box::pin(renewing(locks))),
    ("waiting", |locks| Box::pin(waiting(locks))),
    ("fencing tokens", |locks| Box::pin(tokens(locks))),
    ("shared locks and semaphores", |locks| Box::pin(shared(locks))),
    ("sessions, barriers and groups", |locks| {
        Box::pin(async { Ok(locks.embedded("sessions").map(drop)?) })
    }),
];

#[tokio::test(flavor = "multi_thread")]
async fn conformance_table() {
    let embedded = Locks::new(Space::new(Memory::new(world()), world()), "locks");
    let valkey = Redis::valkey().unwrap();
    let redis = |server: &Redis| {
        let opened =
            component("lock.redis", &[("redisHost", &server.address())], |settings, means| {
                outrigger_connectors::locks::open("lock.redis", settings, means)
            });
        AnyLocks::External { locks: opened.unwrap().unwrap(), world: world() }
    };
    let systems = [
        ("embedded", AnyLocks::Embedded(embedded)),
        ("Redis", redis(Redis::shared().unwrap())),
        ("Valkey", redis(&valkey)),
    ];
    let mut table = Table::of("Locks");
    for (system, locks) in systems {
        let outcomes = join_all(CASES.iter().map(|(_, attempt)| attempt(&locks))).await;
        for ((what, _), outcome) in CASES.iter().zip(outcomes) {
            table.note(system, what, outcome);
        }
    }
    table.check();
}

async fn take(locks: &AnyLocks, resource: &str, owner: &str, ttl: u64) -> Result<bool> {
    let request = LockRequest::exclusive(resource, owner, Duration::from_millis(ttl));
    Ok(locks.try_acquire(&request, due()).await?.is_some())
}

async fn one_owner(locks: &AnyLocks) -> Result<()> {
    ensure!(take(locks, "one", "a", 60_000).await?, "a free lock is refused");
    ensure!(!take(locks, "one", "b", 60_000).await?, "two owners");
    ensure!(!take(locks, "one", "a", 60_000).await?, "its owner gets it twice");
    let release = async |owner| locks.release(("one", owner), None, due()).await;
    ensure!(release("b").await? == Released::HeldByOthers, "released by another one");
    ensure!(release("a").await? == Released::Free, "not released by its owner");
    ensure!(release("a").await? == Released::NotHeld, "released twice");
    ensure!(take(locks, "one", "b", 60_000).await?, "it is not free");
    Ok(())
}

async fn lifetime(locks: &AnyLocks) -> Result<()> {
    ensure!(take(locks, "short", "a", 300).await?, "a free lock is refused");
    let limit = WaitLimit::of(SOON);
    while !take(locks, "short", "b", 300).await? {
        ensure!(!limit.is_over(), "it is still held");
        world().sleep(POLL_EVERY).await;
    }
    Ok(())
}

async fn renewing(locks: &AnyLocks) -> Result<()> {
    ensure!(take(locks, "renewed", "a", FIRST_LIFETIME_MS).await?, "a free lock is refused");
    let renew = async |owner| {
        let ttl = Duration::from_secs(60);
        locks.renew(("renewed", owner), None, ttl, due()).await
    };
    ensure!(renew("b").await?.is_none(), "renewed by another one");
    ensure!(renew("a").await?.is_some(), "not renewed by its owner");
    world().sleep(Duration::from_millis(FIRST_LIFETIME_MS) + POLL_EVERY).await;
    ensure!(!take(locks, "renewed", "b", 400).await?, "it ended all the same");
    Ok(())
}

async fn waiting(locks: &AnyLocks) -> Result<()> {
    ensure!(take(locks, "awaited", "a", FIRST_LIFETIME_MS).await?, "a free lock is refused");
    let request = LockRequest::exclusive("awaited", "b", Duration::from_secs(60));
    let soon = Deadline::after(&*world(), Duration::from_millis(50));
    ensure!(locks.acquire(&request, soon).await.is_err(), "it was had while it was held");
    locks.acquire(&request, due()).await?;
    Ok(())
}

async fn tokens(locks: &AnyLocks) -> Result<()> {
    let request = LockRequest::exclusive("fenced", "a", Duration::from_secs(60));
    let held = locks.try_acquire(&request, due()).await?.context("a free lock is refused")?;
    ensure!(held.token > 0, "there is none");
    Ok(())
}

async fn shared(locks: &AnyLocks) -> Result<()> {
    for owner in ["a", "b"] {
        let request = LockRequest::exclusive("shared", owner, Duration::from_secs(60));
        let request = LockRequest { mode: Mode::Shared, ..request };
        locks.try_acquire(&request, due()).await?.context("it is not shared")?;
    }
    Ok(())
}

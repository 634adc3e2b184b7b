//! The key space in PostgreSQL: the conformance tests, and the failure of the server or the holder.

use super::pubsub::Recorder;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::{FutureExt, future::try_join_all};
use outrigger_connectors::postgres::Server;
use outrigger_engine_postgres::{Connect, OpenError, Postgres as Engine, Replication, Standby};
use outrigger_engine_remote::{Opened, Shared};
use outrigger_events::{Broker, BrokerSettings, NewMessage, SubscribeOptions, Verdict};
use outrigger_kernel::{Deadline, TokioWorld, Wall, World, within};
use outrigger_keyspace::{
    CommitError, CommitId, KeyRange, KeySpace, Level, Space, Transaction, Write, conformance::Suite,
};
use outrigger_tests::{Start, eventually, servers::Postgres};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU16, AtomicU32, Ordering},
    },
    time::Duration,
};

/// Connections to a new schema.
fn schema(server: &Postgres) -> Result<Connect> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let name = format!("exam{}", NEXT.fetch_add(1, Ordering::Relaxed));
    server.sql("postgres", &format!("create schema {name}"))?;
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres?search_path={name}", server.port);
    to(&url)
}

fn to(url: &str) -> Result<Connect> {
    let server = Server::read(url).map_err(anyhow::Error::msg)?;
    let world: Arc<dyn World> = TokioWorld::new();
    Ok(Arc::new(move || server.connect(&world)))
}

async fn open(connect: &Connect, name: &str) -> Result<Arc<Engine>, OpenError> {
    Engine::open(Arc::clone(connect), name, TokioWorld::new()).await
}

fn suite() -> Suite {
    Suite::new(TokioWorld::new(), |world: Arc<dyn World>| async {
        let connect = schema(Postgres::shared().unwrap()).unwrap();
        Engine::open(connect, "exam", world).await.unwrap() as Arc<dyn KeySpace>
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_small_exercises() {
    suite().run_small().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_exercise() {
    suite().run_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behaves_as_the_model() {
    suite().property(6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_strictly_serializable() {
    suite().histories(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_waits_for_the_disk_in_a_database_that_is_tuned_not_to() -> Result<()> {
    let server = Postgres::shared()?;
    let (database, url) = server.database()?;
    server.sql(&database, &format!("alter database {database} set synchronous_commit = off"))?;
    let node = Start::sidecar("shop").flag("--store", &url).ready()?;
    let record = "alter table outrigger_entry add mode text; \
        alter table outrigger_entry alter mode set default current_setting('synchronous_commit')";
    server.sql(&database, record)?;
    node.post("/v1.0/state/statestore", &serde_json::json!([{ "key": "k", "value": 1 }]))?;
    let modes = "select distinct mode from outrigger_entry where mode is not null";
    assert_eq!(server.sql(&database, modes)?, "local");
    Ok(())
}

/// The tables of 0.2 open completely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_layout_opens() -> Result<()> {
    let server = Postgres::shared()?;
    let tables = include_str!("fixtures/postgres-layout-1.sql");
    server.sql("postgres", &format!("create schema first; set search_path = first; {tables}"))?;
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres?search_path=first", server.port);
    let engine = open(&to(&url)?, "new").await?;
    let snapshot = engine.snapshot(Level::Linearizable).await?;
    let keys = ["a", "gone", "n"].map(Bytes::from).to_vec();
    let keys = [keys, vec![vec![b'k'; 3_000].into()]].concat();
    let found = snapshot.get_many(&keys).await?;
    let found: Vec<_> =
        found.iter().map(|value| value.as_ref().map(|value| &value.bytes[..])).collect();
    let number = 42_i64.to_le_bytes();
    ensure!(found == [Some(&b"first"[..]), None, Some(&number), Some(b"long")], "{found:?}");
    // The last commit, when resent, gets its original result.
    let writes = vec![Write::Add { key: "n".into(), delta: 42 }];
    let id = Some(CommitId(std::array::from_fn(|at| u8::try_from(at + 1).unwrap_or(0))));
    let again = engine.commit(Transaction { writes, id, ..Transaction::default() }).await?;
    ensure!((again.revision, again.time) == (5, Wall(1_767_225_600_000)), "{again:?}");
    Ok(())
}

/// Adds one to a counter, and returns the revision.
async fn add(engine: &Engine) -> Result<u64> {
    let writes = vec![Write::Add { key: "n".into(), delta: 1 }];
    Ok(engine.commit(Transaction { writes, ..Transaction::default() }).await?.revision)
}

async fn put_a_key(engine: &Engine) -> Result<()> {
    let put = Write::Put { key: "k".into(), value: "v".into(), expires_at: None };
    engine.commit(Transaction { writes: vec![put], ..Transaction::default() }).await?;
    Ok(())
}

async fn counter(engine: &Engine) -> Result<i64> {
    let value =
        engine.snapshot(Level::Linearizable).await?.get(b"n").await?.context("no counter")?;
    Ok(i64::from_le_bytes(value.bytes[..].try_into()?))
}

/// Eight clients add and read while `fault` happens: no request fails, and each addition counts once.
async fn survives(engine: &Arc<Engine>, fault: impl FnOnce() -> Result<()>) -> Result<()> {
    let start = add(engine).await?;
    let before = counter(engine).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let engine = Arc::clone(engine);
        let stop = Arc::clone(&stop);
        clients.spawn(async move {
            let mut added = 0;
            let mut seen = 0;
            while !stop.load(Ordering::Relaxed) {
                add(&engine).await?;
                let now = counter(&engine).await?;
                ensure!(now > seen, "{now} after {seen}");
                (added, seen) = (added + 1, now);
            }
            Ok(added)
        });
    }
    eventually("load", || (engine.status().revision > start + 50).then_some(()));
    fault()?;
    add(engine).await?;
    stop.store(true, Ordering::Relaxed);
    let added = clients.join_all().await.into_iter().sum::<Result<i64>>()?;
    assert_eq!(counter(engine).await?, before + added + 1);
    Ok(())
}

fn at(ports: &[u16]) -> Result<Connect> {
    let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    to(&format!("postgres://postgres@{}/postgres?sslmode=disable", hosts.join(",")))
}

/// Runs `sql` until it returns true.
fn until(server: &Postgres, sql: &str) {
    eventually(sql, || server.sql("postgres", sql).ok().filter(|answer| answer == "t"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_server_loses_nothing_directly_or_behind_pgbouncer() -> Result<()> {
    let mut server = Postgres::start()?;
    let (_pgbouncer, pooled) = server.pgbouncer()?;
    for port in [server.port, pooled] {
        let engine = open(&at(&[port])?, "one").await?;
        survives(&engine, || {
            server.kill();
            server.restart()
        })
        .await?;
        engine.close().await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_strictly_serializable_behind_pgbouncer() -> Result<()> {
    let server = Postgres::shared()?;
    let (_pgbouncer, port) = server.pgbouncer()?;
    let suite = Suite::new(TokioWorld::new(), move |world: Arc<dyn World>| async move {
        let url = format!("postgres://postgres@127.0.0.1:{port}/{}", server.database().unwrap().0);
        Engine::open(to(&url).unwrap(), "exam", world).await.unwrap() as Arc<dyn KeySpace>
    });
    suite.histories(1).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_strictly_serializable_with_paced_writes() {
    let suite = Suite::new(TokioWorld::new(), |world: Arc<dyn World>| async move {
        let connect = schema(Postgres::shared().unwrap()).unwrap();
        let engine = Engine::open(connect, "exam", world).await.unwrap();
        engine.pace_writes();
        engine as Arc<dyn KeySpace>
    });
    suite.histories(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_are_prepared_except_behind_pgbouncer() -> Result<()> {
    let server = Postgres::shared()?;
    let (_pgbouncer, pooled) = server.pgbouncer()?;
    // Only the writer's own session can see its statements.
    let record = "create function has_prepared() returns bool language sql as \
            'select exists (select from pg_prepared_statements where generic_plans + custom_plans > 0)'; \
        alter table outrigger_entry add prepared bool; \
        alter table outrigger_entry alter prepared set default has_prepared()";
    for (port, expected) in [(server.port, "t"), (pooled, "f")] {
        let (database, _) = server.database()?;
        let url = format!("postgres://postgres@127.0.0.1:{port}/{database}");
        let engine = open(&to(&url)?, "one").await?;
        server.sql(&database, record)?;
        put_a_key(&engine).await?;
        assert_eq!(server.sql(&database, "select prepared from outrigger_entry")?, expected);
        engine.close().await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_for_an_empty_table_is_not_used_for_a_large_one() -> Result<()> {
    const ROWS: u64 = 20_000;
    let server = Postgres::shared()?;
    let (database, url) = server.database()?;
    let engine = open(&to(&url)?, "one").await?;
    // Enough for the server to settle on a general plan. Each commit makes the next read begin a transaction.
    let look_up = async || {
        for _ in 0..30 {
            put_a_key(&engine).await?;
            engine.snapshot(Level::Linearizable).await?.get(b"k").await?;
        }
        anyhow::Ok(())
    };
    let analyze = "alter table outrigger_entry set (autovacuum_enabled = off); \
        insert into outrigger_entry values ('first', '', 1); analyze outrigger_entry";
    server.sql(&database, analyze)?;
    look_up().await?;

    let fill = format!(
        "insert into outrigger_entry select n::text::bytea, '', 1 from generate_series(1, {ROWS}) as n"
    );
    server.sql(&database, &fill)?;
    look_up().await?;

    // A session has reported its statistics when it has ended.
    engine.close().await;
    let end_sessions = "select pg_terminate_backend(pid, 10000) from pg_stat_activity \
        where datname = current_database() and pid <> pg_backend_pid()";
    server.sql(&database, end_sessions)?;
    let scanned = "select seq_tup_read from pg_stat_user_tables where relname = 'outrigger_entry'";
    let scanned: u64 = server.sql(&database, scanned)?.parse()?;
    ensure!(scanned < ROWS, "{scanned} rows were read without the index");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_reader_does_not_wait_for_a_lock_against_writes() -> Result<()> {
    let connect = schema(Postgres::shared()?)?;
    let engine = open(&connect, "one").await?;
    add(&engine).await?;
    let (indexing, driver) = connect().await?;
    drop(TokioWorld::new().spawn("indexing", driver));
    indexing.batch_execute("begin; create index on outrigger_entry (revision)").await?;
    assert_eq!(counter(&engine).await?, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_add_succeeds_after_a_lost_connection() -> Result<()> {
    let server = Postgres::shared()?;
    let (name, url) = server.database()?;
    let engine = open(&to(&url)?, "one").await?;
    let cut = format!(
        "select pg_terminate_backend(pid, 10000) from pg_stat_activity where datname = '{name}'"
    );
    for expected in 1..=3 {
        server.sql("postgres", &cut)?;
        add(&engine).await?;
        assert_eq!(counter(&engine).await?, expected);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_snapshots_do_not_starve_reads() -> Result<()> {
    let engine = open(&schema(Postgres::shared()?)?, "one").await?;
    let mut kept = Vec::new();
    for _ in 0..52 {
        add(&engine).await?;
        let snapshot = engine.snapshot(Level::Linearizable).await?;
        kept.push((snapshot.get(b"n").await?, snapshot));
    }
    assert_eq!(try_join_all((0..200).map(|_| counter(&engine))).await?, [52; 200]);
    // A snapshot that lost its connection fails; it never shows a later state.
    let mut alive = 0;
    for (first, snapshot) in kept {
        if let Ok(again) = snapshot.get(b"n").await {
            assert_eq!(again, first);
            alive += 1;
        }
    }
    ensure!((32..=48).contains(&alive), "{alive}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_after_a_commit_share_a_transaction_and_get_their_own_values() -> Result<()> {
    let server = Postgres::shared()?;
    let (database, url) = server.database()?;
    let engine = open(&to(&url)?, "one").await?;
    let open_transactions = "select count(*) from pg_stat_activity \
        where datname = current_database() and state = 'idle in transaction'";

    // The first round has no connection yet, and on a busy machine readers may give up waiting for each other.
    for round in 0..50 {
        let text = |number| format!("{number} in round {round}");
        let put = |number: u32| Write::Put {
            key: number.to_string().into(),
            value: text(number).into(),
            expires_at: None,
        };
        let writes = (0..300).step_by(2).map(put).collect();
        engine.commit(Transaction { writes, ..Transaction::default() }).await?;

        let read = async |number: u32| {
            let snapshot = engine.snapshot(Level::Linearizable).await?;
            let found = snapshot.get(number.to_string().as_bytes()).await?;
            let expected = number.is_multiple_of(2).then(|| text(number).into());
            assert_eq!(found.map(|value| value.bytes), expected);
            anyhow::Ok(snapshot)
        };
        let _snapshots = try_join_all((0..300).map(read)).await?;
        if server.sql(&database, open_transactions)? == "1" {
            return Ok(());
        }
    }
    anyhow::bail!("the readers never shared one transaction")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_that_stalls_in_a_transaction_is_replaced() -> Result<()> {
    let connect = schema(Postgres::shared()?)?;
    open(&connect, "one").await?.close().await;
    let (stalled, driver) = connect().await?;
    drop(TokioWorld::new().spawn("stalled holder", driver));
    stalled.batch_execute("update outrigger_head set until_ms = 1e15").await?;
    ensure!(
        matches!(open(&connect, "two").await, Err(OpenError::InUse { holder }) if holder == "one")
    );
    stalled.batch_execute("update outrigger_head set until_ms = 0").await?;
    stalled.batch_execute("begin; update outrigger_head set revision = 99").await?;
    let next = match open(&connect, "two").await {
        // The transaction was too young to count as stalled.
        Err(OpenError::InUse { .. }) => open(&connect, "two").await?,
        opened => opened?,
    };
    ensure!(stalled.batch_execute("commit").await.is_err());
    assert_eq!(add(&next).await?, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_whose_claim_expired_while_the_server_stalled_may_renew_it() -> Result<()> {
    let connect = schema(Postgres::shared()?)?;
    open(&connect, "one").await?.close().await;
    let (holder, driver) = connect().await?;
    drop(TokioWorld::new().spawn("holder", driver));
    let renews = "begin; update outrigger_head set until_ms = 1; select pg_sleep(0.5); commit;
        select pg_sleep(0.02); update outrigger_head set until_ms = 1e15";
    holder.batch_execute("update outrigger_head set until_ms = 1").await?;
    let (renewed, opened) = tokio::join!(holder.batch_execute(renews), open(&connect, "two"));
    renewed?;
    ensure!(matches!(opened, Err(OpenError::InUse { .. })));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_to_a_synchronous_standby_loses_nothing() -> Result<()> {
    let mut primary = Postgres::start()?;
    let mut standby = primary.standby()?;
    let connect = at(&[standby.port, primary.port])?;
    let world = TokioWorld::new();
    let state = async || Replication::read(&connect, &*world).await;
    let (_, other) = primary.database()?;
    primary.sql("postgres", "alter system set synchronous_standby_names = '*'")?;
    primary.sql("postgres", "select pg_reload_conf()")?;
    until(&primary, "select sync_state = 'sync' from pg_stat_replication");
    assert_eq!(state().await?.standby, Standby::Synchronous);
    let engine = open(&connect, "one").await?;

    standby.kill();
    until(&primary, "select count(*) = 0 from pg_stat_replication");
    assert_eq!(state().await?.standby, Standby::Disconnected);
    let mut node = Start::sidecar("app")
        .flag("--store", &format!("{other}?application_name=other"))
        .launch()?;
    eventually("a warning", || node.log().contains("is not connected").then_some(()));
    node.stop()?;
    node.assert_no_panic();

    // A commit whose wait for the standby is cancelled is not acknowledged before the standby has it.
    let mut waiting = Box::pin(add(&engine));
    for _ in 0..4 {
        ensure!((&mut waiting).now_or_never().is_none());
        until(
            &primary,
            "select bool_or(pg_cancel_backend(pid)) from pg_stat_activity where wait_event = 'SyncRep' and application_name = 'outrigger'",
        );
    }
    standby.restart()?;
    waiting.await?;
    assert_eq!(counter(&engine).await?, 1);

    survives(&engine, || {
        primary.kill();
        standby.sql("postgres", "select pg_promote()").map(drop)
    })
    .await?;
    let intact =
        Replication { standby: Standby::NotRequired, lost_commits: 0, may_have_lost: false };
    assert_eq!(state().await?, intact);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_lost_by_an_asynchronous_standby_are_counted() -> Result<()> {
    let mut primary = Postgres::start()?;
    let earlier = open(&at(&[primary.port])?, "earlier").await?;
    add(&earlier).await?;
    earlier.close().await;
    // The standby misses the claim of the next holder, too.
    let mut standby = primary.standby()?;
    until(&primary, "select count(*) = 1 from pg_stat_replication");
    standby.kill();
    until(&primary, "select count(*) = 0 from pg_stat_replication");
    let connect = at(&[primary.port, standby.port])?;
    let engine = open(&connect, "one").await?;
    let lost = try_join_all((0..7).map(|_| add(&engine))).await?;
    let mut watch = engine.watch(KeyRange::prefix("n"));
    let read_revision = engine.status().revision;
    let read_keys = vec!["n".into()];
    primary.kill();
    standby.restart()?;
    standby.sql("postgres", "select pg_promote()")?;

    assert_eq!(counter(&engine).await?, 1);
    let stale = Transaction { read_revision, read_keys, ..Transaction::default() };
    ensure!(matches!(engine.commit(stale).await, Err(CommitError::TooOld { .. })));
    ensure!(watch.changed().now_or_never().is_some());
    let next = add(&engine).await?;
    ensure!(lost.iter().all(|revision| *revision < next));
    assert_eq!(counter(&engine).await?, 2);
    let found = super::engine_postgres_node::doctor(&format!(
        "postgres://postgres@127.0.0.1:{}/postgres",
        standby.port
    ))?;
    ensure!(found.contains("\"7 acknowledged commits were lost"), "{found}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_whose_pause_was_lost_goes_on() -> Result<()> {
    let mut primary = Postgres::start()?;
    let world = TokioWorld::new();
    let mut standby = primary.standby()?;
    let space = Space::new(
        open(&at(&[primary.port, standby.port])?, "one").await?,
        Arc::clone(&world) as _,
    );
    let broker = Broker::open(space, "b", BrokerSettings::default());
    let recorder = Recorder::new(0, |_| Verdict::Ack);
    let subscribe =
        || broker.subscribe(SubscribeOptions::new("t", "g"), Arc::clone(&recorder) as _);
    let first = subscribe().await?;
    until(&primary, "select bool_or(flush_lsn = pg_current_wal_lsn()) from pg_stat_replication");
    standby.kill();
    broker.set_paused("t", "g", true).await?;
    primary.kill();
    standby.restart()?;
    standby.sql("postgres", "select pg_promote()")?;

    let soon = || Deadline::after(&*world, Duration::from_secs(60));
    broker.publish("t", vec![NewMessage::default()], soon()).await?;
    within(&*world, soon(), first.ended()).await?;
    let _second = subscribe().await?;
    assert_eq!(recorder.received(1).await?.len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_commits_are_counted_although_another_holder_comes_first() -> Result<()> {
    let mut primary = Postgres::start()?;
    let world = TokioWorld::new();
    let port = Arc::new(AtomicU16::new(primary.port));
    let leads_to = Arc::clone(&port);
    let connect: Connect = Arc::new(move || at(&[leads_to.load(Ordering::Relaxed)]).unwrap()());
    let old = open(&connect, "old").await?;
    let mut standby = primary.standby()?;
    until(&primary, "select count(*) = 1 from pg_stat_replication");
    standby.kill();
    until(&primary, "select count(*) = 0 from pg_stat_replication");
    try_join_all((0..7).map(|_| add(&old))).await?;
    primary.kill();
    standby.restart()?;
    standby.sql("postgres", "select pg_promote()")?;
    standby.sql("postgres", "update outrigger_head set until_ms = 0")?;

    let promoted = at(&[standby.port])?;
    let _new = open(&promoted, "new").await?;
    ensure!(Replication::read(&promoted, &*world).await?.may_have_lost);
    port.store(standby.port, Ordering::Relaxed);
    old.failure().await;
    assert_eq!(Replication::read(&promoted, &*world).await?.lost_commits, 7);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_process_reads_a_snapshot_while_commits_go_on() -> Result<()> {
    let engine = open(&schema(Postgres::shared()?)?, "one").await?;
    let folder = outrigger_tests::Folder::new("shared")?;
    let held = Arc::clone(&engine);
    let opener = move || {
        let engine = Arc::clone(&held) as _;
        let failure = std::future::pending().boxed();
        Ok(Opened { engine, failure, close: Box::new(|| async {}.boxed()) })
    };
    let _holder = Shared::open(folder.path(), TokioWorld::new(), opener).await?;
    let follower = Shared::follow(folder.path(), TokioWorld::new()).await?;
    let snapshot = follower.snapshot(Level::AtLeast(add(&engine).await?)).await?;
    add(&engine).await?;
    ensure!(snapshot.get(b"n").await?.is_some_and(|it| it.revision <= snapshot.revision()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_host_is_passed_over_and_not_tried_for_every_connection() -> Result<()> {
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    silent.set_nonblocking(true)?;
    let first = silent.local_addr()?;
    let second = Postgres::shared()?.port;
    let connect = to(&format!(
        "postgres://postgres@{first},localhost:{second}/postgres?sslmode=disable&connect_timeout=2"
    ))?;
    drop(connect().await?);
    ensure!(std::iter::from_fn(|| silent.accept().ok()).count() > 0);
    drop(connect().await?);
    ensure!(silent.accept().is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_do_not_keep_the_last_connection_from_the_writer() -> Result<()> {
    let server = Postgres::shared()?;
    server.sql(
        "postgres",
        "create role thrifty login password 'p'; create schema authorization thrifty",
    )?;
    let url = format!("postgres://thrifty:p@127.0.0.1:{}/postgres", server.port);
    let engine = open(&to(&url)?, "holder").await?;
    add(&engine).await?;
    ensure!(counter(&engine).await? == 1);
    // The writer has the oldest connection.
    let oldest = "from pg_stat_activity where usename = 'thrifty' order by backend_start limit 1";
    server.sql("postgres", "alter role thrifty connection limit 1")?;
    server.sql("postgres", &format!("select pg_terminate_backend((select pid {oldest}))"))?;
    add(&engine).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_waits_at_a_replaced_primary_moves_to_its_successor() -> Result<()> {
    let primary = Postgres::start()?;
    let standby = primary.standby()?;
    let is_promoted = Arc::new(AtomicBool::new(false));
    let servers = [at(&[primary.port])?, at(&[standby.port])?];
    let which = Arc::clone(&is_promoted);
    let connect: Connect = Arc::new(move || servers[usize::from(which.load(Ordering::Relaxed))]());
    let engine = open(&connect, "one").await?;
    until(&standby, "select epoch > 0 from outrigger_head");
    primary.sql("postgres", "alter system set synchronous_standby_names = 'nobody'")?;
    primary.sql("postgres", "select pg_reload_conf()")?;
    // The renewal of the claim waits for ever.
    until(&primary, "select count(*) > 0 from pg_stat_activity where wait_event = 'SyncRep'");
    standby.sql("postgres", "select pg_promote()")?;
    is_promoted.store(true, Ordering::Relaxed);
    add(&engine).await?;
    ensure!(counter(&engine).await? == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_does_not_wait_for_a_server_that_is_unavailable() -> Result<()> {
    let mut server = Postgres::start()?;
    let world = TokioWorld::new();
    let engine = open(&at(&[server.port])?, "one").await?;
    server.kill();
    ensure!(add(&engine).now_or_never().is_none());
    Ok(within(&*world, Deadline::after(&*world, Duration::from_secs(20)), engine.close()).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_the_tables_repeat_no_revision() -> Result<()> {
    let server = Postgres::shared()?;
    let (database, url) = server.database()?;
    let connect = to(&url)?;
    let commit = async || {
        let engine = open(&connect, "one").await?;
        let revision = add(&engine).await;
        engine.close().await;
        revision
    };
    let copy = |from: &str, into: &str| {
        let tables = ["head", "entry", "long_entry", "names", "origin"].map(|name| {
            format!(
                "create table {into}.outrigger_{name} (like {from}.outrigger_{name} including all);
                 insert into {into}.outrigger_{name} table {from}.outrigger_{name};"
            )
        });
        let empty = format!("drop schema if exists {into} cascade; create schema {into};");
        server.sql(&database, &format!("{empty} {}", tables.concat()))
    };
    commit().await?;
    copy("public", "dump")?;
    server.sql(&database, "update dump.outrigger_head set time_ms = time_ms - 3600000")?;
    let mut lost = commit().await?;
    for _ in 0..2 {
        // Each dump is newer than the one before. The gap grows in steps of about a second.
        let later =
            "update dump.outrigger_head set time_ms = time_ms + 60000; select pg_sleep(1.2)";
        server.sql(&database, later)?;
        copy("dump", "public")?;
        let first = commit().await?;
        ensure!(first > lost, "{first} after {lost}");
        lost = commit().await?;
        ensure!(lost == first + 1, "a restart has skipped from {first} to {lost}");
    }
    Ok(())
}

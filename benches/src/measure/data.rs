//! What do appends, cache hits, counters and listings cost beside the plain way?

use crate::{
    load::LoadTarget,
    process::{Folder, Server, outrigger, part},
    report::{Figure, median, rate},
    store::{fill_state, runtime},
    wire::{Protocol, Wire, request},
};
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use outrigger_state::Set;
use outrigger_tests::{
    components::component,
    http,
    servers::{Postgres, Redis},
};
use std::{
    io::{Read, Write},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

pub(super) const CLIENTS: usize = 64;
const ROUNDS: usize = 9;
const ROUND: Duration = Duration::from_millis(700);
const READERS: usize = 10_000;
const DATA: &str = r#"{"cents": 1990, "currency": "EUR", "reference": "order-1234567"}"#;

/// The rate of one round, given its number.
type Rate<'a> = &'a dyn Fn(usize) -> Result<f64>;

pub(super) fn compared(
    question: &str,
    ours: Rate<'_>,
    (name, other): (&str, Rate<'_>),
    goal: f64,
) -> Result<Figure> {
    let rounds =
        (0..ROUNDS).map(|round| Ok((ours(round)?, other(round)?))).collect::<Result<Vec<_>>>()?;
    let of = |pick: fn(&(f64, f64)) -> f64| median(rounds.iter().map(pick).collect());
    let ratio = of(|(ours, other)| ours / other);
    let figure = Figure::new(question, rate(of(|round| round.0)));
    Ok(figure
        .beside(format!("{name}: {}; ratio {ratio:.2}", rate(of(|round| round.1))))
        .goal(&format!("{goal} or more"), ratio >= goal))
}

pub(super) fn load(
    server: &Server,
    connections: usize,
    request: &(dyn Fn(usize, usize) -> Vec<u8> + Sync),
) -> Result<f64> {
    let target = LoadTarget {
        port: server.port,
        protocol: Protocol::Http,
        connections,
        request,
        statuses: &[200, 204],
    };
    Ok(target.closed(ROUND)?.rate())
}

pub(super) fn save(store: &str, key: &str) -> Vec<u8> {
    request(
        "POST",
        &format!("/v1.0/state/{store}"),
        &[],
        format!(r#"[{{"key": "{key}", "value": {DATA}}}]"#).as_bytes(),
    )
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let redis = Redis::start(&[])?;
    let postgres = Postgres::start()?;
    let (database, url) = postgres.database()?;
    let url = format!("{url}?sslmode=disable");
    let files = [
        component("pubsub", "pubsub.outrigger", "v1", &[("streams", "accounts")]),
        component("embedded", "state.outrigger", "v1", &[]),
        component("redis", "state.redis", "v1", &[("redisHost", &redis.address())]),
        component("postgres", "state.postgresql", "v2", &[("connectionString", &url)]),
        component("cache", "state.cached", "v1", &[("store", "postgres")]),
        component("brief", "state.cached", "v1", &[("store", "redis"), ("ttl", "4s")]),
    ];
    let file = home.write("components.yaml", &files.join("\n---\n"))?;
    let server =
        &outrigger(&home, &["--app-id", "shop", "--resources-path", &file.to_string_lossy()])?;
    postgres.sql(&database, "create table events (position bigserial primary key, stream text, version bigint, id text, type text, data jsonb, at timestamptz default now(), unique (stream, version))")?;
    let append = |round| {
        load(server, CLIENTS, &|client, number| {
            let body = format!(
                r#"{{"expectedVersion": {number}, "events": [{{"id": "e{number}", "type": "paid", "data": {DATA}}}]}}"#
            );
            request(
                "POST",
                &format!("/v1.0-alpha1/streams/pubsub/accounts/a-{round}-{client}"),
                &[],
                body.as_bytes(),
            )
        })
    };
    let table = ("a PostgreSQL table", &(|round| inserts(&url, round)) as Rate<'_>);
    let mut figures = vec![compared(
        "appends of one event at an expected version, 64 clients",
        &append,
        table,
        1.0,
    )?];
    figures.push(hits(server)?);
    for store in ["embedded", "redis", "postgres"] {
        let add = |_| {
            load(server, CLIENTS, &|_, _| {
                request(
                    "POST",
                    &format!("/v1.0-alpha1/counters/{store}/likes"),
                    &[],
                    br#"{"add": 1}"#,
                )
            })
        };
        let separate =
            |_| load(server, CLIENTS, &|client, _| save(store, &format!("own-{client}")));
        figures.push(compared(
            &format!("additions to one counter, {store}, 64 clients"),
            &add,
            ("writes to separate keys", &separate),
            0.8,
        )?);
    }
    figures.push(herd(server, &redis)?);
    Ok(figures)
}

fn hits(server: &Server) -> Result<Figure> {
    let mut wire = Wire::open(server.port, Protocol::Http)?;
    for (store, key) in ["embedded", "postgres"]
        .into_iter()
        .flat_map(|store| (0..1_000).map(move |key| (store, key)))
    {
        wire.exchange(&save(store, &format!("k{key}")))?;
    }
    let reads = |store| {
        load(server, CLIENTS, &|client, number| {
            request(
                "GET",
                &format!("/v1.0/state/{store}/k{}", (client * 31 + number) % 1_000),
                &[],
                b"",
            )
        })
    };
    reads("cache")?;
    compared(
        "cache hits, 64 clients",
        &|_| reads("cache"),
        ("reads of the embedded store", &|_| reads("embedded")),
        0.9,
    )
}

/// The rate at which clients with a connection and a prepared statement each insert events.
fn inserts(url: &str, round: usize) -> Result<f64> {
    let connect = async |_| {
        let (client, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await?;
        drop(tokio::spawn(connection));
        let sql = "insert into events (stream, version, id, type, data) values ($1, $2, $3, 'paid', $4::text::jsonb)";
        Ok::<_, anyhow::Error>((client.prepare(sql).await?, client))
    };
    runtime()?.block_on(async {
        let clients = try_join_all((0..CLIENTS).map(connect)).await?;
        let started = Instant::now();
        let insert = async |(number, (statement, client)): (
            usize,
            &(tokio_postgres::Statement, tokio_postgres::Client),
        )| {
            let stream = format!("a-{round}-{number}");
            let mut version = 0_i64;
            while started.elapsed() < ROUND {
                version += 1;
                client
                    .execute(statement, &[&stream, &version, &format!("e{version}"), &DATA])
                    .await?;
            }
            Ok::<_, anyhow::Error>(version)
        };
        let count: i64 = try_join_all(clients.iter().enumerate().map(insert)).await?.iter().sum();
        Ok(count as f64 / started.elapsed().as_secs_f64())
    })
}

/// Counts the reads that Redis gets while many readers wait for one key that has expired. Redis pauses until all have asked.
fn herd(server: &Server, redis: &Redis) -> Result<Figure> {
    let read = request("GET", "/v1.0/state/brief/hot", &[], b"");
    let mut wire = Wire::open(server.port, Protocol::Http)?;
    ensure!([wire.exchange(&save("redis", "hot"))?, wire.exchange(&read)?] == [204, 200]);
    // The readers take all the connections that a runtime accepts.
    drop(wire);
    thread::sleep(Duration::from_secs(4));
    let mut readers = (0..part(READERS as u64))
        .map(|_| TcpStream::connect(("127.0.0.1", server.port)))
        .collect::<Result<Vec<_>, _>>()?;
    redis.cli(&["config", "resetstat"])?;
    redis.cli(&["client", "pause", "1000"])?;
    readers.iter_mut().try_for_each(|reader| reader.write_all(&read))?;
    for reader in &mut readers {
        let mut status = [0; 12];
        reader.read_exact(&mut status)?;
        ensure!(status.ends_with(b"200"), "{}", String::from_utf8_lossy(&status));
    }
    let statistics = redis.cli(&["info", "commandstats"])?;
    let loads = statistics
        .split_once("cmdstat_hmget:calls=")
        .and_then(|(_, rest)| rest.split(',').next())
        .context("no load")?;
    Ok(Figure::new("loads for 10,000 readers of one expired key", loads).goal("1", loads == "1"))
}

/// Stores `count` keys of the app `shop`, in random order.
fn fill(home: &Folder, count: u64) -> Result<()> {
    fill_state(&home.path().join("data"), "statestore", count, |world, _| {
        Set::new(format!("shop||{:016x}", world.random()), DATA)
    })
}

pub(crate) fn listing() -> Result<Vec<Figure>> {
    let homes = [Folder::new()?, Folder::new()?];
    fill(&homes[0], part(10_000_000))?;
    fill(&homes[1], 10_000)?;
    let [large, small] = homes.each_ref().map(|home| outrigger(home, &["--app-id", "shop"]));
    let large = large?;
    let small = small?;
    let page = |number: usize| {
        format!("/v1.0-alpha1/state/statestore?limit=100&values=true&prefix={:x}", number % 16)
    };
    ensure!(
        http::send(small.port, "GET", &page(0), &[], b"")?.json()["items"].as_array().map(Vec::len)
            == Some(100)
    );
    let pages = |server| load(server, 1, &|_, number| request("GET", &page(number), &[], b""));
    let measure = |when: &str| {
        let question = format!("pages of 100 keys with their values, of 10,000,000 keys, {when}");
        compared(&question, &|_| pages(&large), ("of 10,000 keys", &|_| pages(&small)), 0.9)
    };
    let first = measure("just after they were written")?;
    // Scans make the store merge its runs.
    (0..30).try_for_each(|_| pages(&large).map(drop))?;
    Ok(vec![first, measure("after half a minute of listing")?])
}

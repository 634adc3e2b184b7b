//! What do shards and sites cost beside one plain store?

use super::data::{CLIENTS, compared, load, save};
use crate::{
    process::{Folder, Server, outrigger},
    report::{Figure, time},
    wire::request,
};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    components::component,
    http, ports, proxy,
    servers::{Postgres, Redis},
};
use std::{
    thread,
    time::{Duration, Instant},
};

const CONTEXT: &str = "outrigger-context";
const ROUND_TRIP: Duration = Duration::from_millis(80);
/// What caps a shard: each byte of a request takes this long.
const PER_BYTE: Duration = Duration::from_micros(10);

fn shop(home: &Folder, components: &[String]) -> Result<Server> {
    let file = home.write("components.yaml", &components.join("\n---\n"))?;
    outrigger(home, &["--app-id", "shop", "--resources-path", &file.to_string_lossy()])
}

fn sharded(name: &str, shards: &str) -> String {
    component(name, "state.sharded", "v1", &[("shards", shards)])
}

fn key(client: usize, number: usize) -> String {
    format!("k{client}-{}", number % 16)
}

fn writes(server: &Server, store: &str) -> Result<f64> {
    load(server, CLIENTS, &|client, number| save(store, &key(client, number)))
}

pub(crate) fn shards() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let redis = [Redis::start(&[])?, Redis::start(&[])?];
    let postgres = Postgres::start()?;
    let mut files = Vec::new();
    for (role, redis) in ["direct", "shard"].into_iter().zip(&redis) {
        let url = format!("{}?sslmode=disable", postgres.database()?.1);
        files.extend([
            component(&format!("embedded-{role}"), "state.outrigger", "v1", &[]),
            component(
                &format!("redis-{role}"),
                "state.redis",
                "v1",
                &[("redisHost", &redis.address())],
            ),
            component(
                &format!("postgres-{role}"),
                "state.postgresql",
                "v2",
                &[("connectionString", &url)],
            ),
        ]);
    }
    let kinds = ["embedded", "redis", "postgres"];
    files.extend(kinds.map(|kind| sharded(kind, &format!("{kind}-shard"))));
    let server = &shop(&home, &files)?;
    let mut figures = Vec::new();
    let reads = |store: &str| {
        load(server, CLIENTS, &|client, number| {
            request("GET", &format!("/v1.0/state/{store}/{}", key(client, number)), &[], b"")
        })
    };
    for kind in kinds {
        let direct = format!("{kind}-direct");
        let question = |what| format!("{what} of one shard, {kind}, 64 clients");
        figures.push(compared(
            &question("writes"),
            &|_| writes(server, kind),
            ("the store itself", &|_| writes(server, &direct)),
            0.7,
        )?);
        figures.push(compared(
            &question("reads"),
            &|_| reads(kind),
            ("the store itself", &|_| reads(&direct)),
            0.7,
        )?);
    }
    figures.push(routing()?);
    Ok(figures)
}

/// A test of routing: each shard is as slow as its proxy, so the machine is not the limit.
fn routing() -> Result<Figure> {
    let home = Folder::new()?;
    let mut files = vec![sharded("one", "0"), sharded("eight", "1, 2, 3, 4, 5, 6, 7, 8")];
    let servers = (0..=8).map(|_| Redis::start(&[])).collect::<Result<Vec<_>>>()?;
    for (number, redis) in servers.iter().enumerate() {
        let capped =
            format!("127.0.0.1:{}", proxy::start(&redis.address(), Duration::ZERO, PER_BYTE)?);
        files.push(component(&number.to_string(), "state.redis", "v1", &[("redisHost", &capped)]));
    }
    let server = &shop(&home, &files)?;
    let linear = |_| Ok(8.0 * writes(server, "one")?);
    compared(
        "writes to eight capped shards, 64 clients",
        &|_| writes(server, "eight"),
        ("eight times one", &linear),
        0.9,
    )
}

pub(crate) fn sites() -> Result<Vec<Figure>> {
    let homes = [Folder::new()?, Folder::new()?];
    let address = format!("127.0.0.1:{}", ports::free());
    let distant =
        format!("eu=127.0.0.1:{}", proxy::start(&address, ROUND_TRIP / 2, Duration::ZERO)?);
    let site = |entries: &[(&str, &str)]| {
        component(
            "carts",
            "state.replicated",
            "v1",
            &[entries, &[("secret", "sixteen characters")]].concat(),
        )
    };
    let plain = component("plain", "state.outrigger", "v1", &[]);
    let eu =
        &shop(&homes[0], &[plain, site(&[("site", "eu"), ("peers", "us"), ("listen", &address)])])?;
    let us = shop(&homes[1], &[site(&[("site", "us"), ("peers", &distant)])])?;
    // From the answer to a write until the other site has answered a read of it.
    let lag = || {
        let saved = http::send(
            eu.port,
            "POST",
            "/v1.0/state/carts",
            &[],
            br#"[{"key": "probe", "value": 1}]"#,
        )?;
        let began = Instant::now();
        let context = saved.header(CONTEXT).context("no context")?;
        let read =
            http::send(us.port, "GET", "/v1.0/state/carts/probe", &[(CONTEXT, context)], b"")?;
        ensure!(read.status == 200, "{}", read.text());
        Ok(began.elapsed())
    };
    lag()?;
    let question = "replicated writes, 64 clients, with the other site on the same cores";
    let rates = compared(
        question,
        &|_| writes(eu, "carts").and_then(|rate| lag().map(|_| rate)),
        ("plain writes", &|_| writes(eu, "plain")),
        0.6,
    )?;
    let mut lags = thread::scope(|scope| {
        let loading = scope.spawn(|| (0..30).try_for_each(|_| writes(eu, "carts").map(drop)));
        std::iter::from_fn(|| (!loading.is_finished()).then(lag)).collect::<Result<Vec<_>>>()
    })?;
    lags.sort();
    let [p50, p99] = [50, 99].map(|percent| lags[lags.len() * percent / 100]);
    let figure = Figure::new(
        "lag under that load, with a round trip of 80 ms: p99",
        time(p99.as_nanos() as f64),
    )
    .beside(format!("p50 {}", time(p50.as_nanos() as f64)))
    .goal("under 130 ms", p99 < ROUND_TRIP + Duration::from_millis(50));
    Ok(vec![rates, figure])
}

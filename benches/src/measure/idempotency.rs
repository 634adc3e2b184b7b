//! Do ten million stored idempotency keys slow a request down?

use crate::{
    load::LoadTarget,
    process::{Folder, Server, bare, outrigger, part},
    report::{Figure, median, rate},
    store::Store,
    wire::{Protocol, request},
};
use anyhow::{Context, Result, ensure};
use outrigger_kernel::World;
use outrigger_keyspace::{Direction, KeySpace, Level, Table, Transaction, Write};
use outrigger_tests::http;
use std::{sync::Arc, time::Duration};

const KEYS: u64 = 10_000_000;
const PER_COMMIT: u64 = 2_000;
const ROUNDS: usize = 15;
const ROUND: Duration = Duration::from_millis(500);
/// The table of the keys. Each ends with a hash of this many bytes.
const ENTRIES: Table<(String,), ()> = Table::new(0x0b00);
const HASH_BYTES: usize = 16;
const CALL: &str = "/v1.0/invoke/pay/method/charge";
const BODY: &[u8] = br#"[{"key": "k", "value": 1}]"#;

/// Copies the one entry that the store in `home` has to many other keys.
fn fill(home: &Folder) -> Result<()> {
    let store = Store::open(&home.path().join("data"))?;
    let engine = Arc::clone(&store.engine);
    let world = Arc::clone(&store.world);
    store.run(async move {
        let snapshot = engine.snapshot(Level::Linearizable).await?;
        let range = ENTRIES.range(&());
        let page = snapshot.scan(&range, 1, Direction::Forward).await?;
        let entry = page.entries.first().context("the key was not stored")?;
        drop(snapshot);
        let prefix = &entry.key[..entry.key.len() - HASH_BYTES];
        let copy = |_| Write::Put {
            key: [prefix, &world.random().to_be_bytes(), &world.random().to_be_bytes()]
                .concat()
                .into(),
            value: entry.value.bytes.clone(),
            expires_at: entry
                .value
                .expires_at
                .map(|at| at.plus(Duration::from_millis(world.random() % 3_600_000))),
        };
        for _ in 0..part(KEYS) / PER_COMMIT {
            let writes = (0..PER_COMMIT).map(copy).collect();
            engine.commit(Transaction { writes, ..Transaction::default() }).await?;
        }
        Ok(())
    })?;
    store.settled(Duration::from_secs(120));
    Ok(())
}

fn rate_of(server: &Server, path: &str, connections: usize, round: usize) -> Result<f64> {
    let keyed = |connection, number| {
        let key = format!("{path}-{connections}-{round}-{connection}-{number}");
        request("POST", path, &[("idempotency-key", &key)], BODY)
    };
    let port = server.port;
    let protocol = Protocol::Http;
    let target = LoadTarget { port, protocol, connections, request: &keyed, statuses: &[200, 204] };
    Ok(target.closed(ROUND)?.rate())
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let homes = [Folder::new()?, Folder::new()?];
    let app = bare(&homes[0], "constant")?;
    let flags = ["--app-id", "pay", "--app-port", &app.port.to_string(), "--idempotency-keys"];
    let mut first = outrigger(&homes[0], &flags)?;
    let answer = http::send(first.port, "POST", CALL, &[("idempotency-key", "first")], BODY)?;
    ensure!(answer.status == 200, "{}", answer.text());
    first.stop()?;
    fill(&homes[0])?;
    let full = outrigger(&homes[0], &flags)?;
    let empty = outrigger(&homes[1], &flags)?;
    let mut figures = Vec::new();
    for (what, path) in [("calls", CALL), ("saves", "/v1.0/state/statestore")] {
        for connections in [1, 32] {
            let round = |round| {
                let on = |server| rate_of(server, path, connections, round);
                Ok((on(&full)?, on(&empty)?))
            };
            let rounds = (0..ROUNDS).map(round).collect::<Result<Vec<_>>>()?;
            let of = |pick: fn(&(f64, f64)) -> f64| median(rounds.iter().map(pick).collect());
            let ratio = of(|(full, empty)| empty / full);
            let question =
                format!("{what} with new keys, {connections} at a time, 10,000,000 keys stored");
            figures.push(
                Figure::new(&question, rate(of(|round| round.0)))
                    .beside(format!(
                        "none stored: {}; ratio of times {ratio:.2}",
                        rate(of(|round| round.1))
                    ))
                    .goal("1.10 or less", ratio <= 1.1),
            );
        }
    }
    Ok(figures)
}

//! What do locks cost beside etcd's, and how fast does a lock pass through a queue of waiters?
//!
//! Both sides flush before they respond, to the same file system. etcd is called over gRPC, with the recipe of its
//! client library and with its lock service, and the faster counts; for a contended lock only the service is used,
//! which waits in the server.

use crate::{
    etcd_locks::{self, Way},
    load::Sample,
    measure::writes::etcd_server,
    process::{Folder, Server, outrigger},
    report::{Figure, median, rate, ratio, time},
    store::nanoseconds,
    swarm::{self, Script},
    wire::{Protocol, Wire, request},
};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    thread,
    time::{Duration, Instant},
};

const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_secs(1);
const CONTENDERS: usize = 16;
const QUEUED: usize = 1_000;
/// Locks of one client.
const LOCKS: usize = 200;
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];
const TAKE: &str = "/v1.0-alpha1/lock/lockstore";
const RELEASE: &str = "/v1.0-alpha1/unlock/lockstore";

/// Pairs of taking and releasing per second, round by round.
#[derive(Default)]
struct Side {
    rates: Vec<f64>,
    p50s: Vec<f64>,
}

impl Side {
    fn push(&mut self, rate: f64, p50: f64) {
        self.rates.push(rate);
        self.p50s.push(p50);
    }

    fn summary(&self) -> String {
        format!("{}, p50 {}", rate(median(self.rates.clone())), time(median(self.p50s.clone())))
    }

    fn times(&self, other: &Self) -> f64 {
        ratio(&self.rates, &other.rates)
    }
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let ours = outrigger(&home, &["--app-id", "locks"])?;
    let etcd = etcd_server(&home).ok();
    ensure!(taken(&ours, "once", 0)?.is_some() && taken(&ours, "once", 1)?.is_none());
    let mut figures = Vec::new();
    for (clients, goal) in [(1, 1.8), (64, 3.0)] {
        figures.push(distinct(&ours, etcd.as_ref(), clients, goal)?);
    }
    figures.push(contended(&ours, etcd.as_ref())?);
    figures.push(long_queue(&ours)?);
    Ok(figures)
}

fn take(resource: &str, owner: usize, wait: u32) -> Vec<u8> {
    let body = format!(
        r#"{{"resourceId":"{resource}","lockOwner":"o{owner}","expiryInSeconds":60,"waitInSeconds":{wait}}}"#
    );
    request("POST", TAKE, &JSON, body.as_bytes())
}

fn release(resource: &str, owner: usize) -> Vec<u8> {
    let body = format!(r#"{{"resourceId":"{resource}","lockOwner":"o{owner}"}}"#);
    request("POST", RELEASE, &JSON, body.as_bytes())
}

/// Tries to take a lock; returns its fencing token if it was free.
fn taken(server: &Server, resource: &str, owner: usize) -> Result<Option<u64>> {
    let mut wire = Wire::open(server.port, Protocol::Http)?;
    let status = wire.exchange(&take(resource, owner, 0))?;
    ensure!(status == 200, "taking a lock answered {status}");
    Ok(body(&wire)?["fencingToken"].as_u64())
}

fn body(wire: &Wire) -> Result<Value> {
    let answer = wire.response();
    let head = answer.windows(4).position(|window| window == b"\r\n\r\n").context("no head")?;
    serde_json::from_slice(&answer[head + 4..]).context("no JSON")
}

fn pairs(server: &Server, scripts: &[Script]) -> Result<(f64, f64)> {
    let sample = swarm::closed(server.port, scripts, &[200], ROUND)?;
    // Two requests each; the median of a pair is about twice that of a request.
    Ok((sample.rate() / 2.0, sample.quantile(0.5) * 2.0))
}

fn distinct(ours: &Server, etcd: Option<&Server>, clients: usize, goal: f64) -> Result<Figure> {
    let script = |client: usize| -> Script {
        let of = |number| format!("lock-{client}-{number}");
        (0..LOCKS).flat_map(|n| [take(&of(n), client, 0), release(&of(n), client)]).collect()
    };
    let scripts: Vec<Script> = (0..clients).map(script).collect();
    let name = |client, number| format!("lock-{client}-{}", number % LOCKS);
    let (mut own, mut recipe, mut service) = <(Side, Side, Side)>::default();
    for _ in 0..ROUNDS {
        let (rate, p50) = pairs(ours, &scripts)?;
        own.push(rate, p50);
        let Some(etcd) = etcd else { continue };
        for (way, side) in [(Way::Recipe, &mut recipe), (Way::Service, &mut service)] {
            let sample = etcd_locks::closed(etcd.port, clients, way, name, ROUND)?;
            side.push(sample.rate(), sample.quantile(0.5));
        }
    }
    let question = format!("a lock taken and released, durable, {clients} clients, each its own");
    let figure = Figure::new(&question, own.summary());
    if etcd.is_none() {
        return Ok(figure.beside("etcd is not installed"));
    }
    let best = if own.times(&recipe) < own.times(&service) { &recipe } else { &service };
    let times = own.times(best);
    let beside = format!(
        "etcd, recipe of its client: {}; its lock service: {}; ratio {times:.2}",
        recipe.summary(),
        service.summary()
    );
    Ok(figure.beside(beside).goal(&format!("{goal:.1}x or more"), times >= goal))
}

fn contended(ours: &Server, etcd: Option<&Server>) -> Result<Figure> {
    let (mut own, mut theirs) = <(Side, Side)>::default();
    for _ in 0..ROUNDS {
        let sample = contend_for_one_lock(ours)?;
        own.push(sample.rate(), sample.quantile(0.5));
        if let Some(etcd) = etcd {
            let one = |_, _| "one".to_owned();
            let sample = etcd_locks::closed(etcd.port, CONTENDERS, Way::Service, one, ROUND)?;
            theirs.push(sample.rate(), sample.quantile(0.5));
        }
    }
    let question = format!("one lock that {CONTENDERS} want all the time: changes of hands");
    let figure = Figure::new(&question, rate(median(own.rates.clone())));
    if etcd.is_none() {
        return Ok(figure.beside("etcd is not installed"));
    }
    let times = own.times(&theirs);
    let beside =
        format!("etcd, its lock service: {}; ratio {times:.1}", rate(median(theirs.rates.clone())));
    Ok(figure.beside(beside).goal("10x or more", times >= 10.0))
}

/// Contends for one lock, with a thread for each client, since a client that stops must release it first.
fn contend_for_one_lock(server: &Server) -> Result<Sample> {
    let begun = Instant::now();
    thread::scope(|scope| {
        let contend = |client| {
            move || -> Result<Vec<u64>> {
                let mut wire = Wire::open(server.port, Protocol::Http)?;
                let take = take("one", client, 60);
                let release = release("one", client);
                let mut latencies = Vec::new();
                while begun.elapsed() < ROUND {
                    let sent = Instant::now();
                    wire.exchange(&take)?;
                    ensure!(body(&wire)?["success"] == true, "not given in a minute");
                    wire.exchange(&release)?;
                    latencies.push(nanoseconds(sent.elapsed()));
                }
                Ok(latencies)
            }
        };
        let contenders: Vec<_> =
            (0..CONTENDERS).map(|client| scope.spawn(contend(client))).collect();
        let mut all = Vec::new();
        for contender in contenders {
            all.extend(contender.join().ok().context("a contender panicked")??);
        }
        Ok(Sample::new(all, begun.elapsed().as_secs_f64()))
    })
}

/// A thousand clients queue for a lock that is then released.
fn long_queue(ours: &Server) -> Result<Figure> {
    ensure!(taken(ours, "queued", QUEUED)?.is_some(), "the lock was not free");
    let waiting = || -> Result<Vec<String>> {
        let mut wire = Wire::open(ours.port, Protocol::Http)?;
        wire.exchange(&request("GET", &format!("{TAKE}/queued"), &[], b""))?;
        Ok(serde_json::from_value(body(&wire)?["waiting"].clone())?)
    };
    let (mut served, line, took) = thread::scope(|scope| -> Result<_> {
        let mut waiters = Vec::new();
        for owner in 0..QUEUED {
            let port = ours.port;
            waiters.push(scope.spawn(move || -> Result<(u64, String)> {
                let mut wire = Wire::open(port, Protocol::Http)?;
                wire.exchange(&take("queued", owner, 60))?;
                let token = body(&wire)?["fencingToken"].as_u64().context("not given")?;
                wire.exchange(&release("queued", owner))?;
                Ok((token, format!("o{owner}")))
            }));
        }
        let begun = Instant::now();
        while waiting()?.len() < QUEUED {
            ensure!(begun.elapsed() < Duration::from_secs(25), "they do not get in line");
            thread::sleep(Duration::from_millis(20));
        }
        let line = waiting()?;
        let begun = Instant::now();
        Wire::open(ours.port, Protocol::Http)?.exchange(&release("queued", QUEUED))?;
        let mut served = Vec::new();
        for one in waiters {
            served.push(one.join().ok().context("a waiter panicked")??);
        }
        Ok((served, line, begun.elapsed()))
    })?;
    served.sort();
    let in_order = served.iter().map(|(_, owner)| owner).eq(&line);
    // Tokens are revisions of the store: nothing else was committed if they follow each other.
    let commits = served.last().map_or(0, |last| last.0 - served[0].0) + 1;
    let per_change = commits as f64 / QUEUED as f64;
    let summary = format!(
        "{} {}, {per_change:.2} commits each",
        rate(QUEUED as f64 / took.as_secs_f64()),
        if in_order { "in order" } else { "out of order" },
    );
    let reached = in_order && per_change < 1.01;
    Ok(Figure::new(
        &format!("{QUEUED} in the queue of one lock, released at once by each"),
        summary,
    )
    .goal("in order, one commit each", reached))
}

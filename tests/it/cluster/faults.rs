//! Nodes are killed, stopped and partitioned under load, and the clients' history must be linearizable.
//! `OUTRIGGER_ROUNDS` sets the number of rounds.

use super::{STATE, form, relay, sidecar, three};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use outrigger_keyspace::conformance::history::append::{self, Fate, Op, Transaction};
use outrigger_sim::Stream;
use outrigger_tests::{
    Node, Start,
    cluster::{Member, formed},
    http::Connection,
    wait::{self, Stopwatch},
};
use serde_json::json;
use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

/// The clients switch to a new list after this many events, so that lists stay short.
const EVENTS_PER_LIST: u64 = 1_000;

#[derive(Default)]
struct History {
    events: AtomicU64,
    lists: Mutex<BTreeMap<u64, Vec<Transaction>>>,
}

impl History {
    fn tick(&self) -> u64 {
        self.events.fetch_add(1, Ordering::SeqCst)
    }

    fn note(&self, key: u64, invoked: u64, ops: Vec<Op>, outcome: Fate) {
        let answered = if outcome == Fate::Unknown { u64::MAX } else { self.tick() };
        self.lists.lock().expect("no panic").entry(key).or_default().push(Transaction {
            invoked,
            answered,
            ops,
            outcome,
        });
    }

    /// A list and its etag.
    fn read(&self, connection: &mut Connection, key: u64) -> Result<(Vec<u64>, Option<String>)> {
        let invoked = self.tick();
        let answer = connection.request("GET", &format!("{STATE}/{key}"), &[], b"")?;
        ensure!(answer.status < 300, "{}", answer.text());
        let list: Vec<u64> =
            if answer.body.is_empty() { Vec::new() } else { serde_json::from_slice(&answer.body)? };
        self.note(key, invoked, vec![Op::Read { key, list: list.clone() }], Fate::Committed);
        Ok((list, answer.header("etag").map(str::to_owned)))
    }

    fn append(&self, connection: &mut Connection) -> Result<()> {
        let element = self.tick();
        let key = element / EVENTS_PER_LIST;
        let (list, etag) = self.read(connection, key)?;
        let value = [&list[..], &[element]].concat();
        let body = json!([{ "key": key.to_string(), "value": value, "etag": etag, "options": { "concurrency": "first-write" } }]);
        let answer = connection.request("POST", STATE, &[], body.to_string().as_bytes());
        let outcome = match answer.as_ref().map(|answer| answer.status) {
            Ok(204) => Fate::Committed,
            Ok(409 | 503) => Fate::Refused,
            _ => Fate::Unknown,
        };
        self.note(key, element, vec![Op::Read { key, list }, Op::Append { key, element }], outcome);
        answer.map(drop)
    }

    fn client(&self, port: u16, is_over: impl Fn() -> bool) {
        let mut connection = None;
        while !is_over() {
            connection = connection.or_else(|| Connection::open(port).ok());
            connection.take_if(|connection| self.append(connection).is_err());
            thread::sleep(Duration::from_millis(20));
        }
    }
}

fn start() -> Start {
    sidecar("shop").flag("--peer-listen-address", "127.0.0.1")
}

/// Injects faults; returns the latency of the next write after each fault of the leader.
fn inject_faults(
    members: &[Member],
    nodes: &mut [Node],
    cut: &relay::Cut,
    rounds: u64,
) -> Result<Vec<Duration>> {
    let mut random = Stream::named(std::process::id().into(), "faults");
    let mut failovers = Vec::new();
    for round in 0..rounds {
        let leader = formed(members);
        thread::sleep(Duration::from_millis(100 + random.below(200)));
        let at = if round % 5 == 4 { (leader + 1) % 3 } else { leader };
        let since = Stopwatch::start();
        match round % 4 {
            1 => nodes[at].signal(Signal::SIGSTOP)?,
            2 => cut.set(Some((members[at].address.clone(), nodes[at].pid()))),
            _ => nodes[at].kill()?,
        }
        wait::eventually("a write", || {
            super::set(&nodes[(at + 1) % 3], "probe", &json!(round)).ok()
        });
        failovers.extend((at == leader).then(|| since.elapsed()));
        thread::sleep(Duration::from_millis(match round % 200 {
            101 => 30_000,
            21 | 22 => 5_000,
            _ => random.below(300),
        }));
        match round % 4 {
            1 => nodes[at].signal(Signal::SIGCONT)?,
            2 => cut.set(None),
            _ => nodes[at] = members[at].place(start()).ready()?,
        }
    }
    let _leader = formed(members);
    failovers.sort();
    Ok(failovers)
}

#[test]
#[expect(clippy::print_stdout, reason = "the figures of `cargo xtask torture`")]
fn the_history_is_linearizable() -> Result<()> {
    let rounds = std::env::var("OUTRIGGER_ROUNDS").map_or(Ok(5), |text| text.parse())?;
    let mut members = three()?;
    let cut = relay::Cut::default();
    let history = History::default();
    for member in &mut members {
        member.address = relay::start(member.address.clone(), cut.clone())?;
    }
    let mut nodes = form(&members, |_| start())?;
    let failovers = thread::scope(|scope| {
        let striking = scope.spawn(|| inject_faults(&members, &mut nodes, &cut, rounds));
        thread::scope(|clients| {
            for member in members.iter().chain(&members) {
                clients.spawn(|| history.client(member.ports.http, || striking.is_finished()));
            }
        });
        striking.join().ok().context("a panic")?
    });
    nodes.iter().for_each(Node::assert_no_panic);
    let failovers = failovers.unwrap();
    let mut connection = Connection::open(members[0].ports.http)?;
    (0..=history.tick() / EVENTS_PER_LIST)
        .try_for_each(|key| history.read(&mut connection, key).map(drop))?;
    let lists = history.lists.into_inner()?;
    lists.values().for_each(|list| assert_eq!(append::check(list), []));
    let written = lists
        .values()
        .flatten()
        .filter(|seen| seen.ops.len() == 2 && seen.outcome == Fate::Committed)
        .count();
    ensure!(written > 0);
    let [median, p99] = [50, 99].map(|percent| failovers[failovers.len() * percent / 100]);
    println!(
        "torture: {rounds} faults of a cluster, {written} writes, none lost; next write after {median:.2?} (median), {p99:.2?} (p99)"
    );
    Ok(())
}

//! What do very many idle topics cost?
//!
//! A store with 100,000 topics and ten million events is started again, with an app that subscribes to 10,000 more topics. Then it
//! publishes beside an empty one.

use crate::{
    measure::http::{Side, over_http_for},
    process::{Folder, Server, bare, outrigger_timed, part},
    report::{Figure, time},
    swarm::Script,
    wire::{Protocol, Wire, request},
};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::{
    thread,
    time::{Duration, Instant},
};

const TOPICS: u64 = 100_000;
/// In each topic.
const EVENTS: usize = 100;
const SUBSCRIPTIONS: u64 = 10_000;
const CONNECTIONS: u64 = 32;
const ROUNDS: usize = 7;
const ROUND: Duration = Duration::from_millis(1_500);
const SUBSCRIBED_WITHIN: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);
const FLAGS: [&str; 2] = ["--app-id", "many"];
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

pub(crate) fn run() -> Result<Vec<Figure>> {
    let many = Folder::new()?;
    let none = Folder::new()?;
    let topics = part(TOPICS);
    let app = bare(&many, "subscriber")?;
    let app_port = app.port.to_string();
    let flags = [&FLAGS[..], &["--app-port", &app_port]].concat();
    let (mut server, _) = outrigger_timed(&many, &flags)?;
    thread::scope(|scope| {
        let port = server.port;
        let fill = |first| scope.spawn(move || fill(port, first, topics));
        let filling: Vec<_> = (0..CONNECTIONS).map(fill).collect();
        filling.into_iter().try_for_each(|one| one.join().ok().context("a thread panicked")?)
    })?;
    server.stop()?;
    let (full, ready) = outrigger_timed(&many, &flags)?;
    let start = ready + wait_subscribed(&full)?;
    let (empty, _) = outrigger_timed(&none, &FLAGS)?;
    let [mut ours, mut beside] = <[Side; 2]>::default();
    for _ in 0..ROUNDS {
        for (server, side) in [(&full, &mut ours), (&empty, &mut beside)] {
            side.0.push(publish(server)?);
        }
    }
    let slower = 1.0 / ours.times(&beside).unwrap_or(f64::NAN);
    let megabytes = full.status("VmHWM")? as f64 / 1024.0;
    let what =
        format!("{topics} topics with {EVENTS} events each, {} subscriptions", part(SUBSCRIPTIONS));
    let start = start.as_secs_f64() * 1e9;
    Ok(vec![
        Figure::new(&format!("{what}: start"), time(start)).goal("2 s", start <= 2e9),
        Figure::new(&format!("{what}: highest resident memory"), format!("{megabytes:.0} MB"))
            .goal("under 300 MB", megabytes < 300.0),
        Figure::new(&format!("{what}: publishing to another, 64 connections"), ours.summary())
            .beside(format!("with an empty store: {}; {slower:.2}x the time", beside.summary()))
            .goal("at most 1.1x", slower <= 1.1),
    ])
}

/// The app's list of subscriptions, as JSON.
pub(crate) fn subscriptions() -> String {
    let one = |number| json!({ "pubsubname": "pubsub", "topic": format!("subscribed-{number}"), "route": "/" });
    (0..part(SUBSCRIPTIONS)).map(one).collect::<Value>().to_string()
}

/// Returns how much longer it takes until every subscription is served. The runtime becomes ready without waiting long for them.
fn wait_subscribed(server: &Server) -> Result<Duration> {
    let mut wire = Wire::open(server.port, Protocol::Http)?;
    let begun = Instant::now();
    loop {
        let waited = begun.elapsed();
        wire.exchange(&request("GET", "/v1.0/metadata", &[], b""))?;
        let answer = String::from_utf8_lossy(wire.response());
        let served = answer.matches("subscribed-").count() - answer.matches("notServed").count();
        if served as u64 == part(SUBSCRIPTIONS) {
            return Ok(waited);
        }
        ensure!(waited < SUBSCRIBED_WITHIN, "only {served} subscriptions are served");
        thread::sleep(POLL);
    }
}

/// Fills this connection's share of the topics, starting at `first`.
fn fill(port: u16, first: u64, topics: u64) -> Result<()> {
    let event = format!(r#""contentType":"application/json","event":"{}""#, "x".repeat(98));
    let entry = |number: usize| format!(r#"{{"entryId":"{number}",{event}}}"#);
    let bulk = format!("[{}]", (0..EVENTS).map(entry).collect::<Vec<_>>().join(","));
    let mut wire = Wire::open(port, Protocol::Http)?;
    for topic in (first..topics).step_by(CONNECTIONS as usize) {
        let path = format!("/v1.0/publish/bulk/pubsub/topic-{topic}");
        let status = wire.exchange(&request("POST", &path, &JSON, bulk.as_bytes()))?;
        ensure!(status == 204, "{}", String::from_utf8_lossy(wire.response()));
    }
    Ok(())
}

fn publish(server: &Server) -> Result<crate::measure::http::Turn> {
    let event = format!("\"{}\"", "x".repeat(98));
    let script: Script =
        vec![request("POST", "/v1.0/publish/pubsub/another", &JSON, event.as_bytes())];
    over_http_for(ROUND, server, &vec![script; 64], &[204])
}

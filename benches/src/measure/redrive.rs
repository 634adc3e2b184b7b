//! Does a redrive keep its rate, and what does it cost live traffic?
//!
//! One runtime redrives 100,000 dead letters while it takes publishes as fast as it can. Before and after, it only takes publishes.

use crate::{
    measure::events::{drain, publish_event},
    pipe,
    process::{Folder, outrigger_grpc, part},
    report::{Figure, rate},
    store::runtime,
    topics::Consumer,
    wire::{Protocol, Wire, request},
};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::{
    thread,
    time::{Duration, Instant},
};

const LETTERS: u64 = 100_000;
const BULK: u64 = 1_000;
/// The redrive rate, per second.
const RATE: f64 = 2_000.0;

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let (server, grpc) = outrigger_grpc(&home, &["--app-id", "redrive"])?;
    let port = server.port;
    let letters = part(LETTERS).next_multiple_of(BULK);
    for _ in 0..letters / BULK {
        make_dead_letters(port)?;
    }
    let duration = Duration::from_secs_f64(letters as f64 / RATE);
    let live =
        |time| pipe::closed(grpc, &mut publish_event("live"), 64, time).map(|one| one.rate());
    let before = live(duration / 4)?;
    let consumer = thread::spawn(move || {
        runtime()?.block_on(async {
            drain(Consumer::ours(grpc, "failed").await?, letters.try_into()?).await
        })
    });
    let operator = thread::spawn(move || redrive(port));
    let during = live(duration)?;
    operator.join().ok().context("the redrive panicked")??;
    let achieved = consumer.join().ok().context("the consumer panicked")??;
    let alone = f64::midpoint(before, live(duration / 4)?);
    Ok(vec![
        Figure::new(&format!("{letters} dead letters redriven at {}", rate(RATE)), rate(achieved))
            .goal("within 5 %", (achieved / RATE - 1.0).abs() <= 0.05),
        Figure::new("publishes meanwhile, gRPC, 64 in flight", rate(during))
            .beside(format!("before and after: {}; ratio {:.2}", rate(alone), during / alone))
            .goal("0.9 or more", during / alone >= 0.9),
    ])
}

fn post(port: u16, path: &str, body: &Value) -> Result<Value> {
    let mut wire = Wire::open(port, Protocol::Http)?;
    let status = wire.exchange(&request("POST", path, &[], body.to_string().as_bytes()))?;
    let answer = String::from_utf8_lossy(wire.response());
    ensure!(status < 300, "{answer}");
    Ok(answer
        .find('{')
        .map(|at| serde_json::from_str(&answer[at..]))
        .transpose()?
        .unwrap_or_default())
}

/// Publishes one bulk, and drops its events.
fn make_dead_letters(port: u16) -> Result<()> {
    let entry = |number: u64| json!({ "entryId": number.to_string(), "event": "x".repeat(100) });
    post(port, "/v1.0/publish/bulk/pubsub/failed", &(0..BULK).map(entry).collect())?;
    let mut left = BULK;
    while left > 0 {
        let wanted = json!({ "max": left, "deadLetterTopic": "dead" });
        let pulled = post(port, "/v1.0-alpha1/topics/pubsub/failed/receive", &wanted)?;
        let events = pulled["events"].as_array().filter(|events| !events.is_empty());
        let receipts: Vec<_> =
            events.context("no events")?.iter().map(|one| &one["receipt"]).collect();
        left -= receipts.len() as u64;
        let dropped = json!({ "receipts": receipts, "status": "DROP" });
        post(port, "/v1.0-alpha1/topics/pubsub/failed/settle", &dropped)?;
    }
    Ok(())
}

/// Page by page, as `outrigger dead-letter redrive --rate` does.
fn redrive(port: u16) -> Result<()> {
    let begun = Instant::now();
    let mut moved = 0.0;
    let mut after = Value::Null;
    loop {
        let delay = f64::max(moved / RATE - begun.elapsed().as_secs_f64(), 0.0);
        let page_request =
            json!({ "all": true, "rate": RATE, "delayInSeconds": delay, "after": after });
        let mut done = post(port, "/v1.0-alpha1/dead-letters/pubsub/dead/redrive", &page_request)?;
        moved += done["redriven"].as_f64().context("no count")?;
        after = done["next"].take();
        if after.is_null() {
            return Ok(());
        }
    }
}

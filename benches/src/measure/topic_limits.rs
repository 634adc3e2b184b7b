//! Does a topic with a limit stay flat when it gets ten times what its consumer handles, and does another topic go on?

use crate::{
    process::{Folder, outrigger_grpc, part},
    report::{Figure, rate},
    store::runtime,
    topics::{Consumer, Publisher},
};
use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use serde_json::Value;
use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
    fs,
    path::Path,
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

const FLOOD_SECONDS: u64 = 300;
const LIMIT: u64 = 2_000;
const CONSUMED_PER_SECOND: u32 = 200;
const FLOOD_FACTOR: u32 = 10;
const PADDING_BYTES: usize = 1_000;
/// The publishes of the flood that may be open. Beyond, it waits, as a client with a pool of connections does.
const FLOOD_OPEN_MAX: usize = 128;
const OTHER_PUBLISHERS: usize = 8;
/// The other topic is measured for this part of the flood's time, before, during and after it.
const OTHER_TIME_DIVISOR: u32 = 20;
/// The peak of the flood's last third may be this many times that of its second.
const GROWTH_MAX: f64 = 1.25;
/// A consumer that has got nothing for this long has got everything.
const DRAINED_AFTER: Duration = Duration::from_secs(3);

pub(crate) fn run() -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for choice in ["refuse", "wait", "dropOldest"] {
        figures.extend(flood_with(choice)?);
    }
    Ok(figures)
}

fn flood_with(choice: &str) -> Result<[Figure; 4]> {
    let home = Folder::new()?;
    let head = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: pubsub}";
    let entry =
        format!("{{name: topicLimits, value: 'flood: maxEvents={LIMIT}, whenFull={choice}'}}");
    let spec = format!("spec: {{type: pubsub.outrigger, version: v1, metadata: [{entry}]}}");
    home.write("resources/pubsub.yaml", &format!("{head}\n{spec}\n"))?;
    let flags = ["--app-id", "events", "--resources-path", "resources"];
    let (server, grpc) = outrigger_grpc(&home, &flags)?;

    let time = Duration::from_secs(part(FLOOD_SECONDS));
    let other_time = time / OTHER_TIME_DIVISOR;
    let received = RefCell::new(HashSet::new());
    let sample = || -> Result<[u64; 2]> {
        Ok([folder_bytes(&home.path().join("data")), server.status("VmRSS")? * 1_024])
    };
    let (before, accepted, peaks, during, after) = runtime()?.block_on(async {
        let mut consumer = Consumer::ours(grpc, "flood").await?;
        let mut other = Consumer::ours(grpc, "other").await?;
        warm_up(grpc, &mut other).await?;
        let before = rate_of_other(grpc, &mut other, other_time).await?;

        // The other topic comes last, since what it writes would hide the growth of the flooded one.
        let end = Instant::now() + time + other_time;
        let observing = async {
            let peaks = peaks_of_thirds(time, sample).await?;
            anyhow::Ok((peaks, rate_of_other(grpc, &mut other, other_time).await?))
        };
        let (accepted, (), (peaks, during)) =
            tokio::try_join!(flood(grpc, end), consume(&mut consumer, end, &received), observing)?;
        let after = rate_of_other(grpc, &mut other, other_time).await?;
        anyhow::Ok((before, accepted, peaks, during, after))
    })?;

    let path = "/v1.0-alpha1/topics/pubsub/flood";
    let topic = outrigger_tests::http::send(server.port, "GET", path, &[], b"")?.json();
    let dropped = topic.get("dropped").and_then(Value::as_u64).unwrap_or(0);
    let lost = accepted.difference(&received.borrow()).count() as u64;

    let question = |what| format!("a flood of {time:?} with whenFull={choice}: {what}");
    let growth = |what, index: usize| {
        let [_, second, last] = peaks.map(|peak| peak[index] as f64 / 1e6);
        Figure::new(&question(what), format!("{last:.0} MB in its last third"))
            .beside(format!("in its second: {second:.0} MB"))
            .goal(&format!("at most {GROWTH_MAX}x"), last <= second * GROWTH_MAX)
    };
    let alone = f64::midpoint(before, after);
    let ratio = during / alone;
    Ok([
        growth("disk", 0),
        growth("resident memory", 1),
        Figure::new(
            &question("accepted and not delivered"),
            format!("{lost} of {}", accepted.len()),
        )
        .beside(format!("counted as dropped: {dropped}"))
        .goal("only what was dropped", lost <= dropped && (choice == "dropOldest" || dropped == 0)),
        Figure::new(&question("another topic"), rate(during))
            .beside(format!("without the flood: {}; ratio {ratio:.2}", rate(alone)))
            .goal("0.8x or more", ratio >= 0.8),
    ])
}

/// Passes so much through the other topic that the store's log and caches have their usual size. A new store grows under any load.
async fn warm_up(grpc: u16, consumer: &mut Consumer) -> Result<()> {
    const EVENTS: u64 = 1_600;
    const EVENT_BYTES: usize = 250_000;

    let publisher = Publisher::ours(grpc, "other").await?;
    let data = format!("\"{}\"", "x".repeat(EVENT_BYTES));
    for _ in 0..part(EVENTS) {
        publisher.clone().publish(data.clone()).await?;
        consumer.next(|_| {}).await?;
    }
    Ok(())
}

/// Publishes at a fixed rate until `end`, and returns the numbers of the accepted events.
async fn flood(grpc: u16, end: Instant) -> Result<HashSet<u64>> {
    let publisher = Publisher::ours(grpc, "flood").await?;
    let interval = Duration::from_secs(1) / (CONSUMED_PER_SECOND * FLOOD_FACTOR);
    let padding = "x".repeat(PADDING_BYTES);

    let mut accepted = HashSet::new();
    let mut open = FuturesUnordered::new();
    let mut next_at = Instant::now();
    let mut number = 0_u64;
    while Instant::now() < end || !open.is_empty() {
        tokio::select! {
            () = sleep_until(next_at), if open.len() < FLOOD_OPEN_MAX && Instant::now() < end => {
                next_at += interval;
                number += 1;
                let publishing = publisher.clone().publish(format!("[{number},\"{padding}\"]"));
                open.push(async move { (number, publishing.await) });
            }
            Some((number, result)) = open.next() => match result {
                Ok(()) => drop(accepted.insert(number)),
                Err(error) => {
                    let code = error.downcast_ref::<tonic::Status>().map(tonic::Status::code);
                    ensure!(code == Some(tonic::Code::ResourceExhausted), "{error:#}");
                }
            },
            else => break,
        }
    }
    Ok(accepted)
}

/// Consumes slowly until `end`, and then all that is left.
async fn consume(
    consumer: &mut Consumer,
    end: Instant,
    received: &RefCell<HashSet<u64>>,
) -> Result<()> {
    let mut next_at = Instant::now();
    loop {
        sleep_until(next_at.min(end)).await;
        next_at += Duration::from_secs(1) / CONSUMED_PER_SECOND;

        let mut number = None;
        let next = consumer.next(|data| {
            number = serde_json::from_slice::<Value>(data).ok().and_then(|event| event[0].as_u64());
        });
        tokio::select! {
            handled = next => handled?,
            () = sleep_until(Instant::now().max(end) + DRAINED_AFTER) => return Ok(()),
        }
        received.borrow_mut().insert(number.context("an event without a number")?);
    }
}

/// How many events a second are published to the other topic and consumed, during `time`.
async fn rate_of_other(grpc: u16, consumer: &mut Consumer, time: Duration) -> Result<f64> {
    let publisher = Publisher::ours(grpc, "other").await?;
    let begun = Instant::now();
    let published = Cell::new(0_u32);
    let consumed = Cell::new(0_u32);
    let publishing = try_join_all((0..OTHER_PUBLISHERS).map(|_| async {
        while begun.elapsed() < time {
            publisher.clone().publish("1".to_owned()).await?;
            published.set(published.get() + 1);
        }
        anyhow::Ok(())
    }));
    let consuming = async {
        // The last event wakes the consumer once the count is final.
        let mut is_last = false;
        while !is_last || consumed.get() <= published.get() {
            consumer.next(|data| is_last |= data == b"0").await?;
            consumed.set(consumed.get() + 1);
        }
        anyhow::Ok(())
    };
    let ending = async {
        publishing.await?;
        publisher.clone().publish("0".to_owned()).await
    };
    tokio::try_join!(ending, consuming)?;
    Ok(f64::from(published.get()) / begun.elapsed().as_secs_f64())
}

/// The highest values of `sample` in each third of `time`.
async fn peaks_of_thirds(
    time: Duration,
    sample: impl Fn() -> Result<[u64; 2]>,
) -> Result<[[u64; 2]; 3]> {
    const SAMPLES: u32 = 100;
    let mut peaks = [[0; 2]; 3];
    for peak in &mut peaks {
        for _ in 0..SAMPLES {
            sleep_until(Instant::now() + time / 3 / SAMPLES).await;
            for (highest, value) in peak.iter_mut().zip(sample()?) {
                *highest = value.max(*highest);
            }
        }
    }
    Ok(peaks)
}

/// The size of the files below `path`. Those that vanish meanwhile are left out.
fn folder_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => folder_bytes(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    entries.map(size).sum()
}

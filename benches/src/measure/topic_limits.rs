//! Does a topic with a limit stay flat when it gets ten times what its consumer handles, and does another topic go on?

use crate::{
    process::{Folder, outrigger_grpc, part},
    report::{Figure, median, rate},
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
use tokio::time::{Instant, sleep, sleep_until};

const BOUNDED: &str = "flood";
const FLOOD_SECONDS: u64 = 300;
const LIMIT: u64 = 2_000;
const CONSUMED_PER_SECOND: u32 = 200;
const FLOOD_FACTOR: u32 = 10;
const PADDING_BYTES: usize = 1_000;
/// The publishes of the flood that may be open. Beyond, it waits, as a client with a pool of connections does.
const FLOOD_OPEN_MAX: usize = 128;
const OTHER_PUBLISHERS: usize = 8;
/// How often the other topic is measured in each way, and for how long.
const ROUNDS: usize = 9;
const OTHER_TIME: Duration = Duration::from_secs(1);
/// In this time a flood refills its topic, from which the consumer has taken events since the last round.
const REFILL_TIME: Duration = Duration::from_millis(500);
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

/// The rates of the other topic in one round.
struct Round {
    alone: f64,
    beside_flood: f64,
    /// Beside the same publishes to a topic without a limit, which shows what part of the difference is due to the limit.
    beside_unbounded: f64,
}

/// The floods of one runtime.
struct Floods {
    grpc: u16,
    /// The number of the last event.
    last: u64,
    /// The numbers of the events that the bounded topic has accepted.
    accepted: HashSet<u64>,
}

impl Floods {
    /// Floods `topic` for `time`, and runs `observing` meanwhile.
    async fn during<T>(
        &mut self,
        topic: &'static str,
        time: Duration,
        observing: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        // In a task of its own, or the other topic's clients would wait for it on their thread.
        let flooding = tokio::spawn(flood(self.grpc, topic, self.last, Instant::now() + time));
        let observed = observing.await?;
        let (last, accepted) = flooding.await??;
        self.last = last;
        if topic == BOUNDED {
            self.accepted.extend(accepted);
        }
        Ok(observed)
    }

    /// The rate of the `other` topic while `topic` is flooded.
    async fn rate_beside(&mut self, topic: &'static str, other: &mut Consumer) -> Result<f64> {
        let grpc = self.grpc;
        let measuring = async {
            sleep(REFILL_TIME).await;
            rate_of_other(grpc, other, OTHER_TIME).await
        };
        self.during(topic, REFILL_TIME + OTHER_TIME, measuring).await
    }
}

fn flood_with(choice: &str) -> Result<[Figure; 5]> {
    let home = Folder::new()?;
    let head = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: pubsub}";
    let entry =
        format!("{{name: topicLimits, value: '{BOUNDED}: maxEvents={LIMIT}, whenFull={choice}'}}");
    let spec = format!("spec: {{type: pubsub.outrigger, version: v1, metadata: [{entry}]}}");
    home.write("resources/pubsub.yaml", &format!("{head}\n{spec}\n"))?;
    let flags = ["--app-id", "events", "--resources-path", "resources"];
    let (server, grpc) = outrigger_grpc(&home, &flags)?;

    let time = Duration::from_secs(part(FLOOD_SECONDS));
    let received = RefCell::new(HashSet::new());
    let sample = || -> Result<[u64; 2]> {
        Ok([folder_bytes(&home.path().join("data")), server.status("VmRSS")? * 1_024])
    };
    let mut floods = Floods { grpc, last: 0, accepted: HashSet::new() };
    let (peaks, rounds) = runtime()?.block_on(async {
        let mut consumer = Consumer::ours(grpc, BOUNDED).await?;
        let mut other = Consumer::ours(grpc, "other").await?;
        warm_up(grpc, &mut other).await?;

        let is_over = Cell::new(false);
        let observing = async {
            let peaks = floods.during(BOUNDED, time, peaks_of_thirds(time, sample)).await?;

            // The other topic comes last, since what it writes would hide the growth of the flooded one.
            let mut rounds = Vec::new();
            for _ in 0..ROUNDS {
                let alone = rate_of_other(grpc, &mut other, OTHER_TIME).await?;
                let beside_flood = floods.rate_beside(BOUNDED, &mut other).await?;
                let beside_unbounded = floods.rate_beside("unbounded", &mut other).await?;
                rounds.push(Round { alone, beside_flood, beside_unbounded });
            }
            is_over.set(true);
            anyhow::Ok((peaks, rounds))
        };
        let (observed, ()) =
            tokio::try_join!(observing, consume(&mut consumer, &is_over, &received))?;
        anyhow::Ok(observed)
    })?;

    let path = format!("/v1.0-alpha1/topics/pubsub/{BOUNDED}");
    let topic = outrigger_tests::http::send(server.port, "GET", &path, &[], b"")?.json();
    let dropped = topic.get("dropped").and_then(Value::as_u64).unwrap_or(0);
    let accepted = floods.accepted;
    let lost = accepted.difference(&received.borrow()).count() as u64;

    let question = |what| format!("a flood of {time:?} with whenFull={choice}: {what}");
    let growth = |what, index: usize| {
        let [_, second, last] = peaks.map(|peak| peak[index] as f64 / 1e6);
        Figure::new(&question(what), format!("{last:.0} MB in its last third"))
            .beside(format!("in its second: {second:.0} MB"))
            .goal(&format!("at most {GROWTH_MAX}x"), last <= second * GROWTH_MAX)
    };
    let median_of = |value: fn(&Round) -> f64| median(rounds.iter().map(value).collect());
    let during = rate(median_of(|round| round.beside_flood));
    let alone = rate(median_of(|round| round.alone));
    let ratio = median_of(|round| round.beside_flood / round.alone);
    let unbounded = rate(median_of(|round| round.beside_unbounded));
    let ratio_to_unbounded = median_of(|round| round.beside_flood / round.beside_unbounded);
    Ok([
        growth("disk", 0),
        growth("resident memory", 1),
        Figure::new(
            &question("accepted and not delivered"),
            format!("{lost} of {}", accepted.len()),
        )
        .beside(format!("counted as dropped: {dropped}"))
        .goal("only what was dropped", lost == dropped && (choice == "dropOldest" || dropped == 0)),
        Figure::new(&question("another topic"), during.clone())
            .beside(format!("without the flood: {alone}; ratio {ratio:.2}"))
            .goal("0.8x or more", ratio >= 0.8),
        Figure::new(&question("what the limit costs another topic"), during).beside(format!(
            "if the flooded topic has none: {unbounded}; ratio {ratio_to_unbounded:.2}"
        )),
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

/// Publishes the numbers after `number` at a fixed rate until `end`. Returns the last number, and those that were accepted.
async fn flood(
    grpc: u16,
    topic: &str,
    mut number: u64,
    end: Instant,
) -> Result<(u64, HashSet<u64>)> {
    let publisher = Publisher::ours(grpc, topic).await?;
    let interval = Duration::from_secs(1) / (CONSUMED_PER_SECOND * FLOOD_FACTOR);
    let padding = "x".repeat(PADDING_BYTES);

    let mut accepted = HashSet::new();
    let mut open = FuturesUnordered::new();
    let mut next_at = Instant::now();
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
    Ok((number, accepted))
}

/// Consumes slowly until the last flood `is_over`, and then all that is left.
async fn consume(
    consumer: &mut Consumer,
    is_over: &Cell<bool>,
    received: &RefCell<HashSet<u64>>,
) -> Result<()> {
    let mut next_at = Instant::now();
    loop {
        if !is_over.get() {
            sleep_until(next_at).await;
            next_at += Duration::from_secs(1) / CONSUMED_PER_SECOND;
        }

        let mut number = None;
        let next = consumer.next(|data| {
            number = serde_json::from_slice::<Value>(data).ok().and_then(|event| event[0].as_u64());
        });
        tokio::select! {
            handled = next => handled?,
            () = sleep(DRAINED_AFTER) => {
                if is_over.get() {
                    return Ok(());
                }
                continue;
            }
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

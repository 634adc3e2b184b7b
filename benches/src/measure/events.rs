//! What do durable topics manage beside JetStream with its storage in files?
//!
//! JetStream is measured twice: with a sync for every message, which is what our response to a publish guarantees, and
//! with its default, a sync every two minutes. Publishers are minimal on both sides; consumers are the usual clients.

use crate::{
    load::Sample,
    machine::sync_price,
    measure::http::{Side, Turn},
    pipe::{self, Dialect, Grpc, JetStream},
    process::{Folder, Server, bare, outrigger_grpc, own_cpu},
    report::{Figure, median, rate, ratio, time},
    store::{nanoseconds, runtime},
    swarm::{self, Script},
    topics::{Consumer, Publisher, payload},
    wire::request,
};
use anyhow::{Result, bail};
use outrigger_proto::runtime::v1::PublishEventRequest;
use outrigger_tests::servers::Nats;
use std::time::{Duration, Instant};

const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_millis(1_500);
const STREAM: &str = "bench";
/// The publish rate of `delivered`, per second.
const STEADY: u32 = 1_000;

/// The servers under test.
struct Servers {
    ours: Server,
    grpc: u16,
    /// Syncs every message.
    durable: Nats,
    /// Syncs every two minutes.
    usual: Nats,
    floor: Server,
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let (ours, grpc) = outrigger_grpc(&home, &["--app-id", "events"])?;
    let always = home.write("always.conf", "jetstream { sync_interval: always }\n")?;
    let durable = Nats::start(&["-c", &always.to_string_lossy()])?;
    let usual = Nats::start(&[])?;
    durable.make_stream(STREAM)?;
    usual.make_stream(STREAM)?;
    let floor = bare(&home, "grpc")?;
    let servers = Servers { ours, grpc, durable, usual, floor };
    let mut figures = servers.published()?;
    figures.push(servers.consumed()?);
    figures.push(servers.delivered()?);
    Ok(figures)
}

/// `emit publish|consume|deliver PORT..`: alternates between running runtimes with these gRPC ports, to compare two
/// builds, or an empty store with a full one.
pub(crate) fn alone(arguments: &[String]) -> Result<()> {
    let [what, ports @ ..] = arguments else { bail!("emit publish|consume|deliver PORT..") };
    let ports = ports.iter().map(|port| port.parse()).collect::<Result<Vec<u16>, _>>()?;
    let runtime = runtime()?;
    if what == "deliver" {
        return runtime.block_on(steadily(&ports));
    }
    let mut results = vec![[Vec::new(), Vec::new(), Vec::new()]; ports.len()];
    for round in 0..ROUNDS * 2 {
        for (port, results) in ports.iter().zip(&mut results) {
            let topic = format!("emit-{}-{round}", std::process::id());
            let sample = pipe::closed(*port, &mut publish_event(&topic), 64, ROUND)?;
            let rate = if what == "consume" {
                let consumed =
                    async { drain(Consumer::ours(*port, &topic).await?, sample.count()).await };
                runtime.block_on(consumed)?
            } else {
                sample.rate()
            };
            let figures = [rate, sample.quantile(0.5), sample.count() as f64];
            results.iter_mut().zip(figures).for_each(|(all, figure)| all.push(figure));
        }
    }
    for (port, [rates, medians, counts]) in ports.iter().zip(results) {
        let count: f64 = counts.iter().sum();
        let rate = rate(median(rates));
        let p50 = time(median(medians));
        println!("{port}: {what} {rate}, publishing p50 {p50}, {count} events");
    }
    Ok(())
}

/// The latency from publisher to consumer, at a rate far below capacity.
async fn steadily(ports: &[u16]) -> Result<()> {
    let mut results = vec![[Vec::new(), Vec::new()]; ports.len()];
    for round in 0..ROUNDS * 2 {
        for (port, results) in ports.iter().zip(&mut results) {
            let topic = format!("emit-{}-{round}", std::process::id());
            let consumer = Consumer::ours(*port, &topic).await?;
            let sample = steady(consumer, Publisher::ours(*port, &topic).await?).await?;
            let quantiles = [0.5, 0.99].map(|share| sample.quantile(share));
            results.iter_mut().zip(quantiles).for_each(|(all, quantile)| all.push(quantile));
        }
    }
    for (port, quantiles) in ports.iter().zip(results) {
        let [p50, p99] = quantiles.map(|all| time(median(all)));
        println!("{port}: from publish to consumer p50 {p50}, p99 {p99}");
    }
    Ok(())
}

pub(super) fn publish_event(topic: &str) -> Grpc {
    let message = PublishEventRequest {
        pubsub_name: "pubsub".to_owned(),
        topic: topic.to_owned(),
        data: payload().into(),
        data_content_type: "application/json".to_owned(),
        ..PublishEventRequest::default()
    };
    Grpc::new("/dapr.proto.runtime.v1.Dapr/PublishEvent", &message)
}

fn jet_stream(topic: &str) -> JetStream {
    JetStream { subject: format!("{STREAM}.{topic}"), payload: payload() }
}

impl Servers {
    fn turn(&self, sample: impl FnOnce() -> Result<Sample>) -> Result<Turn> {
        let theirs = self.ours.cpu()?;
        let mine = own_cpu()?;
        let sample = sample()?;
        Ok(Turn::of(&sample, self.ours.cpu()? - theirs, own_cpu()? - mine))
    }

    fn published(&self) -> Result<Vec<Figure>> {
        let [mut few, mut many, mut http, mut durable, mut usual, mut state] =
            <[Side; 6]>::default();
        let script: Script = vec![request(
            "POST",
            "/v1.0/publish/pubsub/http",
            &[("content-type", "application/json")],
            &payload(),
        )];
        let scripts = vec![script; 64];
        let save = |client| {
            let item = format!(r#"[{{"key":"{client}","value":"{}"}}]"#, "x".repeat(98));
            vec![request("POST", "/v1.0/state/statestore", &[], item.as_bytes())]
        };
        let saves: Vec<Script> = (0..64).map(save).collect();
        let mut tails = Vec::new();
        for _ in 0..ROUNDS {
            let piped = |port, dialect: &mut dyn Dialect, at_once| {
                self.turn(|| pipe::closed(port, dialect, at_once, ROUND))
            };
            few.0.push(piped(self.grpc, &mut publish_event("few"), 64)?);
            durable.0.push(piped(self.durable.port, &mut jet_stream("few"), 64)?);
            many.0.push(piped(self.grpc, &mut publish_event("many"), 256)?);
            usual.0.push(piped(self.usual.port, &mut jet_stream("few"), 64)?);
            http.0.push(self.turn(|| {
                let sample = swarm::closed(self.ours.port, &scripts, &[204], ROUND)?;
                tails.push(sample.quantile(0.99) / sample.quantile(0.5));
                Ok(sample)
            })?);
            state.0.push(self.turn(|| swarm::closed(self.ours.port, &saves, &[204], ROUND))?);
        }
        let tail = median(tails);
        let against = |how: &str, ours: &Side, what: &str, theirs: &Side, goal: f64| {
            let ratio = ours.times(theirs).unwrap_or(f64::NAN);
            let rival = theirs.summary_without_cpu();
            Figure::new(&format!("durable publishes of 100 bytes, {how}"), ours.summary())
                .beside(format!("JetStream, 64 in flight, {what}: {rival}; ratio {ratio:.2}"))
                .goal(&format!("{goal:.1}x or more"), ratio >= goal)
        };
        let always = "a sync for each";
        let seldom = "a sync every two minutes";
        Ok(vec![
            against("gRPC, 64 in flight", &few, always, &durable, 12.0),
            against("gRPC, 64 in flight", &few, seldom, &usual, 0.8),
            against("gRPC, 256 in flight on one connection", &many, always, &durable, 20.0),
            against("HTTP, 64 connections", &http, always, &durable, 8.0),
            Figure::new("p99 to p50 of a publish, HTTP, 64 connections", format!("{tail:.1}"))
                .beside(format!("state writes in the same rounds: {}", state.summary()))
                .goal("at most 4", tail <= 4.0),
        ])
    }

    /// Consumes a backlog, one message at a time.
    fn consumed(&self) -> Result<Figure> {
        let runtime = runtime()?;
        let mut ours = Vec::new();
        let mut floor = Vec::new();
        let mut theirs = Vec::new();
        for round in 0..ROUNDS {
            let topic = format!("backlog-{round}");
            let count = pipe::closed(self.grpc, &mut publish_event(&topic), 256, ROUND)?.count();
            for (port, rates) in [(self.grpc, &mut ours), (self.floor.port, &mut floor)] {
                let drained = async { drain(Consumer::ours(port, &topic).await?, count).await };
                rates.push(runtime.block_on(drained)?);
            }
            let port = self.usual.port;
            let count = pipe::closed(port, &mut jet_stream(&topic), 256, ROUND)?.count();
            let subject = format!("{STREAM}.{topic}");
            theirs.push(runtime.block_on(async {
                drain(Consumer::jet_stream(port, STREAM, &subject).await?, count).await
            })?);
        }
        let floor_ratio = ratio(&floor, &theirs);
        let ratio = ratio(&ours, &theirs);
        let [theirs, floor] = [theirs, floor].map(|rates| rate(median(rates)));
        Ok(Figure::new("consumed and acknowledged one by one, one consumer", rate(median(ours)))
            .beside(format!(
                "JetStream: {theirs}; ratio {ratio:.2}. A server that only streams one event: {floor}; its ratio {floor_ratio:.2}"
            ))
            .goal("1.0x or more", ratio >= 1.0))
    }

    /// Measures the delivery latency under an open-loop load.
    fn delivered(&self) -> Result<Figure> {
        let runtime = runtime()?;
        let limit = 5e6 + sync_price()?.sized;
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for round in 0..ROUNDS {
            let topic = format!("steady-{round}");
            let port = self.durable.port;
            ours.push(runtime.block_on(async {
                let consumer = Consumer::ours(self.grpc, &topic).await?;
                steady(consumer, Publisher::ours(self.grpc, &topic).await?).await
            })?);
            let subject = format!("{STREAM}.{topic}");
            theirs.push(runtime.block_on(async {
                let consumer = Consumer::jet_stream(port, STREAM, &subject).await?;
                steady(consumer, Publisher::jet_stream(port, &subject).await?).await
            })?);
        }
        let quantile = |rounds: &[Sample], share| {
            median(rounds.iter().map(|round| round.quantile(share)).collect())
        };
        let summary = |rounds: &[Sample]| {
            format!("p99 {}, p50 {}", time(quantile(rounds, 0.99)), time(quantile(rounds, 0.5)))
        };
        Ok(Figure::new("from publish to consumer, durable, at 1,000/s", summary(&ours))
            .beside(format!("JetStream, a sync for each: {}", summary(&theirs)))
            .goal("99 % within 5 ms and one sync", quantile(&ours, 0.99) <= limit))
    }
}

/// Messages per second, from the first to the last.
pub(super) async fn drain(mut consumer: Consumer, count: usize) -> Result<f64> {
    consumer.next(|_| ()).await?;
    let begun = Instant::now();
    for _ in 1..count {
        consumer.next(|_| ()).await?;
    }
    Ok((count - 1) as f64 / begun.elapsed().as_secs_f64())
}

/// How long each message took from its publisher to its consumer.
async fn steady(mut consumer: Consumer, publisher: Publisher) -> Result<Sample> {
    let begun = Instant::now();
    let count = STEADY * 2;
    let publishing = tokio::spawn(async move {
        for number in 0..count {
            let due = begun + Duration::from_secs(1) * number / STEADY;
            tokio::time::sleep_until(due.into()).await;
            let publisher = publisher.clone();
            let sent = nanoseconds(begun.elapsed());
            // A failed publish shows as a missing message at the consumer.
            drop(tokio::spawn(async move { publisher.publish(sent.to_string()).await }));
        }
    });
    let mut latencies = Vec::new();
    for _ in 0..count {
        let mut sent = None;
        consumer
            .next(|data| sent = std::str::from_utf8(data).ok().and_then(|n| n.parse().ok()))
            .await?;
        let sent = sent.unwrap_or(0);
        latencies.push(nanoseconds(begun.elapsed()).saturating_sub(sent));
    }
    publishing.await?;
    Ok(Sample::new(latencies, 1.0))
}

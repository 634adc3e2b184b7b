//! Do other keys flow while a million events wait behind one that keeps failing?

use crate::{
    process::{Folder, outrigger_grpc, part},
    report::{Figure, median, rate},
    store::runtime,
    topics::{Consumer, POISON},
};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::time::Instant;

const BACKLOG: u64 = 1_000_000;
const ROUNDS: usize = 5;
/// The events of other keys in one round, and how many keys they have.
const OTHERS: u64 = 50_000;
const OTHER_KEYS: u64 = 1_000;
const BULK: u64 = 1_000;
const MEGABYTES_MAX: f64 = 200.0;

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let (server, grpc) = outrigger_grpc(&home, &["--app-id", "events"])?;
    let runtime = runtime()?;
    let data = json!("x".repeat(98));
    let backlog = part(BACKLOG);
    publish(server.port, "stalled", &POISON.parse()?, 1, |_| "failing".to_owned())?;
    publish(server.port, "stalled", &data, backlog, |_| "failing".to_owned())?;
    publish(server.port, "stalled", &data, 1, |_| "last".to_owned())?;
    let highest = || server.status("VmHWM").map(|kib| kib as f64 * 1_024.0 / 1e6);
    let by_publishing = highest()?;
    let mut stalled = runtime.block_on(Consumer::ours(grpc, "stalled"))?;
    let passed_in = runtime.block_on(seconds_to_consume(&mut stalled, 1))?;

    let mut usual = runtime.block_on(Consumer::ours(grpc, "usual"))?;
    let round = |topic, consumer: &mut Consumer| -> Result<f64> {
        publish(server.port, topic, &data, OTHERS, |number| (number % OTHER_KEYS).to_string())?;
        Ok(OTHERS as f64 / runtime.block_on(seconds_to_consume(consumer, OTHERS))?)
    };
    let mut rates = Vec::new();
    for _ in 0..ROUNDS {
        rates.push((round("stalled", &mut stalled)?, round("usual", &mut usual)?));
    }
    let ratio = median(rates.iter().map(|(stalled, usual)| stalled / usual).collect());
    let (stalled, usual) = rates.into_iter().unzip();
    let megabytes = highest()?;
    let question = |what| format!("{backlog} events behind a failing key: {what}");
    Ok(vec![
        Figure::new(&question("other keys"), rate(median(stalled)))
            .beside(format!("without them: {}; ratio {ratio:.2}", rate(median(usual))))
            .goal("0.8x or more", ratio >= 0.8),
        Figure::new(&question("highest resident memory"), format!("{megabytes:.0} MB"))
            .beside(format!("from publishing them alone: {by_publishing:.0} MB"))
            .goal(&format!("under {MEGABYTES_MAX} MB"), megabytes < MEGABYTES_MAX),
        Figure::new(&question("reading past all of them"), format!("{passed_in:.1} s")),
    ])
}

fn publish(
    port: u16,
    topic: &str,
    data: &Value,
    count: u64,
    key: impl Fn(u64) -> String,
) -> Result<()> {
    let path = format!("/v1.0-alpha1/publish/bulk/pubsub/{topic}");
    let entry = |number: u64| json!({"entryId": number.to_string(), "event": data, "contentType": "application/json", "metadata": {"partitionKey": key(number)}});
    for first in (0..count).step_by(usize::try_from(BULK)?) {
        let bulk = Value::from_iter((first..count.min(first + BULK)).map(entry));
        let response =
            outrigger_tests::http::send(port, "POST", &path, &[], bulk.to_string().as_bytes())?;
        ensure!(response.status < 300, "{}", response.text());
    }
    Ok(())
}

/// The retries of the failing event do not count.
async fn seconds_to_consume(consumer: &mut Consumer, mut count: u64) -> Result<f64> {
    let begun = Instant::now();
    while count > 0 {
        consumer.next(|data| count -= u64::from(data != POISON.as_bytes())).await?;
    }
    Ok(begun.elapsed().as_secs_f64())
}

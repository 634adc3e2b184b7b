//! How long does a test wait for its runtime, and for a saga that sleeps 30 days?

use crate::{
    process::Folder,
    report::{Figure, median, time},
};
use anyhow::{Context, Result, ensure};
use outrigger_tests::http;
use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    time::Instant,
};

const ROUNDS: usize = 21;
const SAGA: &str = "{apiVersion: outrigger.dev/v1, kind: Saga, metadata: {name: trial}, spec: {steps: [
    {name: open, call: {app: shop, path: /open}}, {name: pause, wait: {for: 30d}}, {name: close, call: {app: shop, path: /close}}]}}";

/// The nanoseconds from the start of the process until it is ready, and until it has ended after the test.
fn one_test(home: &Folder) -> Result<[f64; 2]> {
    let mut command = Command::new(crate::process::binary()?);
    command.args([
        "test-runtime",
        "--until-stdin-closes",
        "--app-id",
        "shop",
        "--stub",
        "shop",
        "--resources-path",
    ]);
    command.arg(home.write("saga.yaml", SAGA)?).env("HOME", home.path());
    let began = Instant::now();
    let mut runtime = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut line = String::new();
    BufReader::new(runtime.stdout.take().context("no output")?).read_line(&mut line)?;
    let ready = began.elapsed();
    let port =
        serde_json::from_value(serde_json::from_str::<serde_json::Value>(&line)?["port"].take())?;
    http::send(port, "POST", "/v1.0-alpha1/sagas/trial/start?instanceID=a", &[], b"{}")?;
    http::send(port, "POST", "/v1.0-alpha1/test/advance", &[], br#"{"by": "30d"}"#)?;
    let saga = http::send(port, "GET", "/v1.0/workflows/dapr/a", &[], b"")?.json();
    runtime.wait()?;
    ensure!(saga["runtimeStatus"] == "COMPLETED", "{saga}");
    Ok([ready, began.elapsed()].map(|it| it.as_nanos() as f64))
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let rounds: Vec<_> = (0..ROUNDS).map(|_| one_test(&home)).collect::<Result<_>>()?;
    let [ready, whole] = [0, 1].map(|index| median(rounds.iter().map(|it| it[index]).collect()));
    Ok(vec![
        Figure::new("a test runtime with a saga, start to ready", time(ready))
            .goal("under 200 ms", ready < 200e6),
        Figure::new("a test of a saga that waits 30 days, with start and stop", time(whole))
            .goal("under 1 s", whole < 1e9),
    ])
}

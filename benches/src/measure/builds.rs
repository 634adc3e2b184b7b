//! How do builds of the binary compare? State writes, calls and consumed events, each in turns between them.

use crate::{
    measure::{events, http, invoke},
    process::{Folder, binary, outrigger_on, part, port},
    report::{median, rate, ratio, time},
    workflow_app::WorkflowApp,
};
use anyhow::{Result, bail};
use std::time::Duration;

const WORKFLOW_ROUNDS: u64 = 15;
const WORKFLOW_ROUND: Duration = Duration::from_secs(2);

/// `builds [BINARY..]`
pub(crate) fn alone(binaries: &[String]) -> Result<()> {
    let own = || Ok::<_, anyhow::Error>(vec![binary()?.display().to_string()]);
    let binaries = if binaries.is_empty() { own()? } else { binaries.to_vec() };
    let after = |first: &[&str], rest: &[String]| -> Vec<String> {
        first.iter().map(|word| (*word).to_owned()).chain(rest.iter().cloned()).collect()
    };
    println!("state writes, 64 connections");
    http::alone(&after(&["64", "2"], &binaries))?;
    println!("calls, 32 connections");
    invoke::alone(&after(&["32", "2"], &binaries))?;
    println!("consumed events");
    let home = Folder::new()?;
    let mut servers = Vec::new();
    let mut ports = Vec::new();
    for binary in &binaries {
        let grpc = port()?;
        let folder = home.path().join(grpc.to_string());
        servers.push(outrigger_on(grpc, binary.as_ref(), &folder, &["--app-id", "events"])?);
        ports.push(grpc.to_string());
        println!("{grpc} is {binary}");
    }
    events::alone(&after(&["consume"], &ports))
}

/// `flows BINARY BINARY`: the workflows of the benchmark `workflows`, 64 at a time, in turns between two builds.
pub(crate) fn workflows(binaries: &[String]) -> Result<()> {
    let [first, second] = binaries else { bail!("usage: flows BINARY BINARY") };
    let apps =
        [WorkflowApp::start_from(first.as_ref())?, WorkflowApp::start_from(second.as_ref())?];
    let mut rates = [Vec::new(), Vec::new()];
    let mut counts = [0; 2];
    for _ in 0..part(WORKFLOW_ROUNDS).max(1) {
        for (at, app) in apps.iter().enumerate() {
            let sample = app.load(64, WORKFLOW_ROUND)?;
            rates[at].push(sample.rate());
            counts[at] += sample.count();
        }
    }
    for (at, binary) in binaries.iter().enumerate() {
        let cpu = time(apps[at].server.cpu()? * 1e9 / counts[at] as f64);
        println!("{binary}: {}, processor {cpu} each", rate(median(rates[at].clone())));
    }
    println!("the second by the first: {:.3}", ratio(&rates[1], &rates[0]));
    Ok(())
}

//! What does a workflow of three activities, or a saga of three calls, cost beside a workflow of Restate or Temporal?
//!
//! All keep their data on the same file system. Ours is run by the official Rust SDK, over the network; that of Restate by its
//! SDK for JavaScript, in whose process its steps run too; that of Temporal by its SDK for Go. Restate is asked twice: as it
//! comes, with 24 partitions, and with one.

use super::workflow_peers::{ROUNDS, SECONDS, Side, tools};
use crate::{
    process::own_cpu,
    report::{Figure, rate, ratio, time},
    saga_app::SagaApp,
    workflow_app::WorkflowApp,
};
use anyhow::{Context, Result, bail};
use std::{process::Command, time::Duration};

pub(crate) fn run() -> Result<Vec<Figure>> {
    let ours = WorkflowApp::start()?;
    let on_floor = WorkflowApp::start_on_floor()?;
    let sagas = SagaApp::start()?;
    let mut figures = Vec::new();
    for at_once in ["1", "64"] {
        let [mut own, mut floor, mut saga, mut usual, mut one, mut temporal] =
            <[Side; 6]>::default();
        for _ in 0..ROUNDS {
            let count = at_once.parse()?;
            let time = Duration::from_secs(SECONDS.parse()?);
            own.add(&ours.load(count, time).with_context(|| ours.server.log())?);
            floor.add(&on_floor.load(count, time).with_context(|| on_floor.server.log())?);
            saga.add(&sagas.load(count, time).with_context(|| sagas.server.log())?);
            let load = Command::new(tools().join("temporal-load/load"));
            temporal.measure_temporal(load, at_once)?;
            usual.measure_restate("24", at_once)?;
            one.measure_restate("1", at_once)?;
        }
        let question =
            format!("workflows of three activities, each step flushed, {at_once} at a time");
        let peers = [&usual, &one, &temporal];
        let beside = |ratio: f64| {
            let [usual, one, temporal] = peers.map(Side::summary);
            format!(
                "Restate, each step flushed: {usual}; with one partition: {one}; Temporal's dev server, each step committed to a SQLite file: {temporal}; ratio to the best {ratio:.2}"
            )
        };
        let figure = Figure::new(&question, own.summary());
        figures.push(if at_once == "1" {
            let ratio = peers.iter().map(|peer| ratio(&own.p50s, &peer.p50s)).fold(0.0, f64::max);
            figure.beside(beside(ratio)).goal("a third of its median", ratio <= 1.0 / 3.0)
        } else {
            let to_best = |side: &Side| {
                peers.iter().map(|peer| ratio(&side.rates, &peer.rates)).fold(f64::MAX, f64::min)
            };
            let ratio = to_best(&own);
            let beside = format!(
                "{}. The same SDK on a server that stores nothing: {}; its ratio {:.2}",
                beside(ratio),
                floor.summary(),
                to_best(&floor)
            );
            figure.beside(beside).goal("4x or more", ratio >= 4.0)
        });
        let [to_sdk, to_usual, to_one] =
            [&own, &usual, &one].map(|it| ratio(&saga.rates, &it.rates));
        figures.push(
            Figure::new(&format!("sagas of three calls, {at_once} at a time"), saga.summary())
                .beside(format!(
                    "ratio of rates to the workflow {to_sdk:.2}; to Restate {to_usual:.2}, with one partition {to_one:.2}"
                ))
                .goal("1x the workflow, 3x Restate", to_sdk >= 1.0 && to_usual.min(to_one) >= 3.0),
        );
    }
    Ok(figures)
}

/// `flow AT-ONCE SECONDS` and `saga AT-ONCE SECONDS`: runs only Outrigger, for profiling.
pub(crate) fn alone(arguments: &[String]) -> Result<()> {
    let [kind, at_once, seconds] = arguments else { bail!("usage: flow|saga AT-ONCE SECONDS") };
    let at_once = at_once.parse()?;
    let seconds = Duration::from_secs(seconds.parse()?);
    let (sample, cpu) = if kind == "saga" {
        let app = SagaApp::start()?;
        (app.load(at_once, seconds)?, app.server.cpu()?)
    } else {
        let app = WorkflowApp::start()?;
        (app.load(at_once, seconds)?, app.server.cpu()?)
    };
    let [server, sdk] = [cpu, own_cpu()?].map(|cpu| time(cpu * 1e9 / sample.count() as f64));
    println!(
        "{}, p50 {}, processor {server} + {sdk}",
        rate(sample.rate()),
        time(sample.quantile(0.5))
    );
    Ok(())
}

//! What does it cost to record counts and spans for the console?

use crate::{
    load::LoadTarget,
    process::{Folder, Server, bare, outrigger},
    report::{Figure, median, rate},
    wire::{Protocol, request},
};
use anyhow::Result;
use std::time::Duration;

/// Many short rounds, since the difference is smaller than the drift of a shared machine.
const ROUNDS: usize = 31;
const ROUND: Duration = Duration::from_millis(300);
const CONNECTIONS: usize = 32;

fn rate_of(server: &Server, path: &str) -> Result<f64> {
    let bytes = request("GET", path, &[], b"");
    let target = LoadTarget {
        port: server.port,
        protocol: Protocol::Http,
        connections: CONNECTIONS,
        request: &|_, _| bytes.clone(),
        statuses: &[200, 204],
    };
    Ok(target.closed(ROUND)?.rate())
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let homes = [Folder::new()?, Folder::new()?];
    let app = bare(&homes[0], "constant")?;
    let flags = ["--app-id", "callee", "--app-port", &app.port.to_string()];
    let recording = outrigger(&homes[0], &flags)?;
    let plain = outrigger(&homes[1], &[&flags[..], &["--history-size", "0"]].concat())?;
    let measure = |(what, path): (&str, &str)| {
        let round = |_| Ok((rate_of(&recording, path)?, rate_of(&plain, path)?));
        let rounds = (0..ROUNDS).map(round).collect::<Result<Vec<_>>>()?;
        let of = |pick: fn(&(f64, f64)) -> f64| median(rounds.iter().map(pick).collect());
        let ratio = of(|(with, without)| with / without);
        Ok(Figure::new(&format!("{what} while recording"), rate(of(|round| round.0)))
            .beside(format!("--history-size 0: {}; ratio {ratio:.2}", rate(of(|round| round.1))))
            .goal("0.95 or more", ratio >= 0.95))
    };
    [("calls", "/v1.0/invoke/callee/method/orders/17"), ("state reads", "/v1.0/state/statestore/k")]
        .map(measure)
        .into_iter()
        .collect()
}

//! How many attempts reach a dead service for each call, when three services in front of it retry?

use crate::{
    field::{Flood, SleepServer, nginx, relay, resiliency, seconds},
    process::{Folder, Server, outrigger},
    report::Figure,
};
use anyhow::Result;
use std::time::Duration;

const RATE: f64 = 100.0;
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// The attempts per call at a failing leaf behind three apps in a row. Each calls the next through the proxy that
/// `between` starts, and may forward the retry header.
fn attempts_at_leaf(
    home: &Folder,
    leaf: &SleepServer,
    passes_on: bool,
    mut between: impl FnMut(u16) -> Result<(Server, String)>,
) -> Result<f64> {
    let mut running = Vec::new();
    let mut next = leaf.port();
    for _ in 0..3 {
        let (proxy, url) = between(next)?;
        let app = relay(home, &url, passes_on)?;
        next = app.port;
        running.extend([proxy, app]);
    }
    let before = leaf.seen()?;
    let flood = Flood::new(next, "/work", TIME_LIMIT).then(RATE, seconds(10));
    let results = flood.run_alone()?;
    Ok((leaf.seen()? - before) / results.len())
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let leaf = || SleepServer::start(&home, 0, Duration::ZERO);
    let dead = leaf()?;
    let other = leaf()?;
    let mut number = 0;
    let plain = attempts_at_leaf(&home, &dead, false, |next| {
        number += 1;
        let upstream = format!("    server 127.0.0.1:{next} max_fails=0;\n").repeat(3);
        let location = "      proxy_next_upstream error timeout http_502 http_503 http_504;\n      \
                        proxy_next_upstream_tries 3;\n";
        let proxy = nginx(&home, &format!("hop{number}"), &upstream, location)?;
        let url = format!("http://127.0.0.1:{}/work", proxy.port);
        Ok((proxy, url))
    })?;
    let mut folders = Vec::new();
    let mut guarded = |policies: &str, target: &str, passes_on: bool| {
        attempts_at_leaf(&home, &other, passes_on, |next| {
            let folder = Folder::new()?;
            let resources = resiliency(&folder, policies, target)?;
            let next = next.to_string();
            let flags = ["--app-id", "app", "--app-port", &next, "--resources-path", &resources];
            let proxy = outrigger(&folder, &flags)?;
            let url = format!("http://127.0.0.1:{}/v1.0/invoke/app/method/work", proxy.port);
            folders.push(folder);
            Ok((proxy, url))
        })
    };
    let retries = "    retries:\n      two: {policy: exponential, jitter: full, maxRetries: 2}\n";
    let budget = guarded(retries, "{retry: two}", false)?;
    let with_header = guarded(retries, "{retry: two}", true)?;
    let breaker =
        format!("{retries}    circuitBreakers:\n      rates: {{window: {{time: 10s}}}}\n");
    let both = guarded(&breaker, "{retry: two, circuitBreaker: rates}", false)?;
    Ok(vec![
        Figure::new(
            "three services in a row, each with two retries, and a leaf that fails: attempts at the leaf for a call",
            format!("{both:.3}"),
        )
        .beside(format!(
            "without breakers {budget:.2}, and {with_header:.2} if the apps pass on `outrigger-retry`; nginx {plain:.2}"
        ))
        .goal("at most 1.1", both <= 1.1),
    ])
}

//! Does a system come back by itself after it was overloaded, or do its retries keep it down?

use crate::{
    field::{
        self, CAPACITY, CallResults, Flood, SleepServer, THROUGH, WORK, WORKERS, haproxy, nginx,
        seconds,
    },
    process::{Folder, Server},
    report::Figure,
};
use anyhow::Result;
use std::time::Duration;

const USUAL: f64 = 0.7 * CAPACITY;
const TWICE: f64 = 2.0 * CAPACITY;
/// The callers' timeout.
const TIME_LIMIT: Duration = Duration::from_secs(4);

/// A server each for nginx with retries, `HAProxy` with retries, `HAProxy` configured with the capacity, and Outrigger.
fn variants(home: &Folder) -> Result<(Vec<SleepServer>, [Server; 4])> {
    let servers: Vec<SleepServer> =
        (0..4).map(|_| SleepServer::start(home, WORKERS, WORK)).collect::<Result<_>>()?;
    let [plain, other, limited, guarded] = [0, 1, 2, 3].map(|index| servers[index].port());
    // Each attempt may take a second, and there are three retries.
    let same = format!("    server 127.0.0.1:{plain} max_fails=0;\n").repeat(4);
    let plain = nginx(
        home,
        "plain",
        &same,
        "      proxy_read_timeout 1s;\n      proxy_next_upstream error timeout http_502 http_503 http_504;\n      \
         proxy_next_upstream_tries 4;\n",
    )?;
    let other = haproxy(
        home,
        "other",
        &format!("  retries 3\n  retry-on all-retryable-errors\n  server app 127.0.0.1:{other}\n"),
    )?;
    let limited = haproxy(
        home,
        "told",
        &format!(
            "  retries 3\n  retry-on all-retryable-errors\n  timeout queue 100ms\n  server app 127.0.0.1:{limited} maxconn 10\n"
        ),
    )?;
    let policies = "    timeouts:\n      each: {attempt: 1s, overall: 4s}\n    \
        retries:\n      three: {policy: exponential, jitter: full, maxRetries: 3}\n    \
        circuitBreakers:\n      rates: {window: {time: 10s}, timeout: 1s, maxRequests: 3}\n    \
        bulkheads:\n      found: {}\n    throttles:\n      held: {}\n";
    let target =
        "{timeout: each, retry: three, circuitBreaker: rates, bulkhead: found, throttle: held}";
    let resources = field::resiliency(home, policies, target)?;
    let ours = field::ours(home, guarded, &resources)?;
    Ok((servers, [plain, other, limited, ours]))
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let (servers, [plain, other, limited, ours]) = variants(&home)?;
    let before = seconds(4);
    let trigger = seconds(30);
    let after = seconds(20);
    let flood = |port, path| {
        let flood = Flood::new(port, path, TIME_LIMIT).then(USUAL, before);
        flood.then(TWICE, trigger).then(USUAL, after)
    };
    let floods = vec![
        flood(plain.port, "/work"),
        flood(other.port, "/work"),
        flood(limited.port, "/work"),
        flood(ours.port, THROUGH),
    ];
    let results = Flood::run_all(floods)?;
    let end = before + trigger;
    let until = before + trigger + after;
    let back = |results: &CallResults| results.recovered(end, until, 0.95);
    let word = |back: Option<u64>| match back {
        Some(0) => "at once".to_owned(),
        Some(after) => format!("after {after} s"),
        None => format!("not within {} s", after.as_secs()),
    };
    let summary = |results: &CallResults, server: &SleepServer| -> Result<String> {
        let goodput = 100.0 * results.between(end, until).goodput();
        let during =
            100.0 * results.between(before, end).good() / (CAPACITY * trigger.as_secs_f64());
        let attempts = server.seen()? / results.len();
        Ok(format!(
            "{}; {goodput:.0} % answered in the {} s after it, {during:.0} % of what is possible during it, {attempts:.2} attempts a call",
            word(back(results)),
            after.as_secs()
        ))
    };
    let own = summary(&results[3], &servers[3])?;
    let beside = format!(
        "nginx with retries: {}. HAProxy with retries: {}. HAProxy told the server's capacity: {}",
        summary(&results[0], &servers[0])?,
        summary(&results[1], &servers[1])?,
        summary(&results[2], &servers[2])?
    );
    let reached = back(&results[3]).is_some_and(|after| after <= 10);
    let question = "30 s of twice what the server manages, then 70 % of it: 95 % answered again";
    Ok(vec![
        Figure::new(question, own)
            .beside(beside)
            .goal("within 10 s of its end, where plain retries stay down", reached),
    ])
}

//! What does an isolated namespace cost, and how much does a flood in one disturb another?

use crate::{
    load::{LoadTarget, Sample},
    process::{Folder, Server, bare, binary, outrigger},
    report::{Figure, median, rate, time},
    wire::{Protocol, request},
};
use anyhow::{Result, anyhow, ensure};
use std::{
    process::Command,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
    time::Duration,
};

/// Many short rounds, since the difference is smaller than the drift of a shared machine.
const COST_ROUNDS: usize = 31;
const COST_ROUND: Duration = Duration::from_millis(200);
const FLOOD_ROUNDS: usize = 5;
const FLOOD_ROUND: Duration = Duration::from_secs(2);
const FLOOD_VALUE_BYTES: usize = 16 << 10;
const QUIET_RATE: f64 = 200.0;
const IDLE_NAMESPACES: usize = 1_000;
const IDLE_TIME: Duration = Duration::from_secs(10);
const SUCCESS: &[u16] = &[200, 204];

type Requests<'a> = &'a (dyn Fn(usize, usize) -> Vec<u8> + Sync);

fn namespace(home: &Folder, line: &str) -> Result<()> {
    let mut command = Command::new(binary()?);
    let output = command
        .arg("namespace")
        .args(line.split(' '))
        .arg("--data-dir")
        .arg(home.path().join("data"))
        .output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn isolated(home: &Folder, name: &str, flags: &[&str]) -> Result<Server> {
    namespace(home, &format!("create {name}"))?;
    outrigger(home, &[flags, &["--namespace", name]].concat())
}

fn load<'a>(server: &Server, connections: usize, request: Requests<'a>) -> LoadTarget<'a> {
    LoadTarget {
        port: server.port,
        protocol: Protocol::Http,
        connections,
        request,
        statuses: SUCCESS,
    }
}

fn post(path: &str, body: &str) -> Vec<u8> {
    request("POST", path, &[("content-type", "application/json")], body.as_bytes())
}

fn save(key: u64, value: &str) -> Vec<u8> {
    post("/v1.0/state/statestore", &format!(r#"[{{"key":"{key}","value":"{value}"}}]"#))
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let mut figures = cost()?;
    figures.extend(floods()?);
    figures.push(idle()?);
    Ok(figures)
}

fn cost() -> Result<Vec<Figure>> {
    let homes = [Folder::new()?, Folder::new()?];
    let app = bare(&homes[0], "constant")?;
    let flags = ["--app-id", "shop", "--app-port", &app.port.to_string()];
    let inside = isolated(&homes[0], "live", &flags)?;
    namespace(&homes[0], "quota live --bytes 100Gi --commits-per-second 1000000")?;
    let plain = outrigger(&homes[1], &flags)?;
    let cases = [
        ("saves", save(0, "value")),
        ("reads", request("GET", "/v1.0/state/statestore/0", &[], b"")),
        ("calls", request("GET", "/v1.0/invoke/shop/method/orders", &[], b"")),
        ("publishes", post("/v1.0/publish/pubsub/orders", "{}")),
    ];
    let measure = |(what, bytes): (&str, Vec<u8>)| {
        let rate_of =
            |server| anyhow::Ok(load(server, 32, &|_, _| bytes.clone()).closed(COST_ROUND)?.rate());
        let rounds = (0..COST_ROUNDS)
            .map(|_| Ok((rate_of(&inside)?, rate_of(&plain)?)))
            .collect::<Result<Vec<_>>>()?;
        let ratio = median(rounds.iter().map(|(inside, plain)| inside / plain).collect());
        let figure = Figure::new(
            &format!("{what} in an isolated namespace with quotas"),
            rate(median(rounds.iter().map(|it| it.0).collect())),
        );
        Ok(figure
            .beside(format!("ratio to the default namespace {ratio:.2}"))
            .goal("0.95 or more", ratio >= 0.95))
    };
    cases.into_iter().map(measure).collect()
}

fn floods() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let _holder = outrigger(&home, &["--app-id", "node"])?;
    let quiet = isolated(&home, "quiet", &["--app-id", "shop"])?;
    let noisy = isolated(&home, "noisy", &["--app-id", "shop"])?;
    let value = "x".repeat(FLOOD_VALUE_BYTES);
    let keys = AtomicU64::new(0);
    let large = |_, _| save(keys.fetch_add(1, Relaxed), &value);
    let flood = LoadTarget { statuses: &[204, 429, 500, 503, 507], ..load(&noisy, 64, &large) };
    // Any status but a success ends the benchmark.
    let usual = load(&quiet, 8, &|connection, _| save(connection as u64, "value"));
    let p99 = || usual.open(QUIET_RATE, FLOOD_ROUND).map(|it: Sample| it.quantile(0.99));
    let round = || {
        let alone = p99()?;
        thread::scope(|scope| {
            let flooding = scope.spawn(|| flood.closed(FLOOD_ROUND));
            let beside = p99()?;
            flooding.join().map_err(|_| anyhow!("the flood has panicked"))??;
            Ok((beside, alone))
        })
    };
    let cases = [
        ("is at its quota of bytes", "--bytes 1Mi"),
        ("floods, with a quota of 200 commits a second", "--bytes none --commits-per-second 200"),
        ("floods without a quota", "--commits-per-second none"),
    ];
    let measure = |(what, quota)| {
        namespace(&home, &format!("quota noisy {quota}"))?;
        let rounds = (0..FLOOD_ROUNDS).map(|_| round()).collect::<Result<Vec<_>>>()?;
        let beside = median(rounds.iter().map(|it| it.0).collect());
        let alone = median(rounds.iter().map(|it| it.1).collect());
        let figure = Figure::new(
            &format!("p99 of saves while another namespace {what}"),
            format!("{}, none failed", time(beside)),
        );
        Ok(figure
            .beside(format!("alone: {}; ratio {:.2}", time(alone), beside / alone))
            .goal("2x or less", beside <= 2.0 * alone))
    };
    cases.into_iter().map(measure).collect()
}

fn idle() -> Result<Figure> {
    let home = Folder::new()?;
    let holder = outrigger(&home, &["--app-id", "node"])?;
    // A publish makes it follow the catalog.
    load(&holder, 1, &|_, _| post("/v1.0/publish/pubsub/orders", "{}")).closed(COST_ROUND)?;
    let rest = || {
        let before = holder.cpu()?;
        thread::sleep(IDLE_TIME);
        anyhow::Ok((holder.status("VmRSS")? as f64 / 1024.0, (holder.cpu()? - before) * 1e3))
    };
    let (mib_before, ms_before) = rest()?;
    (0..IDLE_NAMESPACES)
        .try_for_each(|number| namespace(&home, &format!("create team-{number}")))?;
    let (mib, ms) = rest()?;
    let figure = Figure::new(
        "a runtime with 1,000 idle namespaces",
        format!("{mib:.0} MiB, {ms:.0} ms of processor time in {IDLE_TIME:?}"),
    );
    Ok(figure
        .beside(format!("with none: {mib_before:.0} MiB, {ms_before:.0} ms"))
        .goal("at most 50 MB more", mib - mib_before <= 47.0))
}

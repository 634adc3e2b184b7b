//! What does a call through the runtime cost beside nginx as a plain proxy in front of the same app?
//!
//! nginx has one worker, as it takes no more of a machine with two cores, and keeps its connections to the app.

use crate::{
    field::nginx,
    load::{LoadTarget, Sample},
    measure::http::{Side, over_http_for},
    process::{Folder, Server, bare, binary, outrigger_from, port},
    report::{Figure, median, time},
    swarm::Script,
    wire::{Protocol, request},
};
use anyhow::{Result, bail};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

const ROUNDS: usize = 7;
const ROUND: Duration = Duration::from_secs(3);
const RATE: f64 = 1000.0;
const CONNECTIONS: usize = 4;
const FULL_LOAD: usize = 32;
const THROUGH: &str = "/v1.0/invoke/callee/method/work";

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let app = bare(&home, "constant")?;
    let ours = ours(&binary()?, home.path(), &app)?;
    let plain = plain(&home, &app)?;
    let mut through = Vec::new();
    let mut proxied = Vec::new();
    let mut direct = Vec::new();
    let mut full = Side::default();
    let mut plain_full = Side::default();
    for _ in 0..ROUNDS {
        through.push(steady(&ours, THROUGH)?);
        proxied.push(steady(&plain, "/work")?);
        direct.push(steady(&app, "/work")?);
        full.0.push(over_http_for(ROUND, &ours, &script(THROUGH, FULL_LOAD), &[200])?);
        plain_full.0.push(over_http_for(ROUND, &plain, &script("/work", FULL_LOAD), &[200])?);
    }
    let pick = |samples: &[Sample], share: f64| {
        median(samples.iter().map(|s| s.quantile(share)).collect())
    };
    let added = |share: f64| {
        let without = pick(&direct, share);
        let ours = pick(&through, share) - without;
        let plain = pick(&proxied, share) - without;
        let comparison =
            format!("nginx {}; {:.1}x; direct {}", time(plain), ours / plain, time(without));
        (ours, ours / plain, comparison)
    };
    let (p50, times, p50_comparison) = added(0.5);
    let (p99, _, p99_comparison) = added(0.99);
    let share = full.times(&plain_full).unwrap_or(f64::NAN);
    Ok(vec![
        Figure::new("invocation at 1,000/s: added p50", time(p50))
            .beside(p50_comparison)
            .goal("at most 1.3x nginx", times <= 1.3),
        Figure::new("invocation at 1,000/s: added p99", time(p99))
            .beside(p99_comparison)
            .goal("under 1 ms", p99 < 1e6),
        Figure::new(&format!("invocation, {FULL_LOAD} connections"), full.summary())
            .beside(format!("nginx {}; ratio {share:.2}", plain_full.summary()))
            .goal("0.9 of nginx or more", share >= 0.9),
    ])
}

/// What does a call between runtimes of two hosts cost, beside one between two processes that share a data folder?
pub(crate) fn between_runtimes() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let binary = binary()?;
    let app = bare(&home, "constant")?;
    let address = format!("127.0.0.1:{}", port()?);
    let app_port = app.port.to_string();
    let store = format!("outrigger://{address}");
    let start = |folder: &str, flags: &[&[&str]]| {
        outrigger_from(&binary, &home.path().join(folder), &flags.concat())
            .map(|(server, _)| server)
    };
    let callee = ["--app-id", "callee", "--app-port", &app_port];
    let caller = ["--app-id", "caller"];
    let secret = ["--cluster-secret", "a secret that is long enough for a benchmark"];
    let _node = start("node", &[&["--app-id", "node", "--cluster", &address], &secret])?;
    let remote = |folder, app| start(folder, &[app, &["--store", &store], &secret]);
    let _callees = (start("one", &[&callee])?, remote("north", &callee)?);
    let callers = [start("one", &[&caller])?, remote("south", &caller)?];
    let mut steadily = [(); 3].map(|()| Vec::new());
    let mut fully = [(); 2].map(|()| Side::default());
    for _ in 0..ROUNDS {
        for (at, caller) in callers.iter().enumerate() {
            steadily[at].push(steady(caller, THROUGH)?.quantile(0.5));
            fully[at].0.push(over_http_for(
                ROUND / 3,
                caller,
                &script(THROUGH, FULL_LOAD),
                &[200],
            )?);
        }
        steadily[2].push(steady(&app, "/work")?.quantile(0.5));
    }
    let [processes, hosts, direct] = steadily.map(median);
    let processes = processes - direct;
    let hosts = hosts - direct;
    Ok(vec![
        Figure::new("between hosts, at 1,000/s: added p50", time(hosts)).beside(format!(
            "between processes {}; {:.2}x",
            time(processes),
            hosts / processes
        )),
        Figure::new(&format!("between hosts, {FULL_LOAD} connections"), fully[1].summary())
            .beside(format!("between processes {}", fully[0].summary())),
    ])
}

/// `call CONNECTIONS SECONDS [BINARY..]`: runs only the full load, five times, for profiling; several binaries
/// alternate, to compare builds.
pub(crate) fn alone(arguments: &[String]) -> Result<()> {
    let [connections, seconds, binaries @ ..] = arguments else {
        bail!("call CONNECTIONS SECONDS [BINARY..]")
    };
    let connections = connections.parse()?;
    let round = Duration::from_secs_f64(seconds.parse()?);
    let binaries: Vec<PathBuf> = match binaries {
        [] => vec![binary()?],
        some => some.iter().map(PathBuf::from).collect(),
    };
    let home = Folder::new()?;
    let app = bare(&home, "constant")?;
    let mut servers = vec![("nginx".to_owned(), plain(&home, &app)?, "/work", Side::default())];
    for (number, binary) in binaries.iter().enumerate() {
        let server = ours(binary, &home.path().join(number.to_string()), &app)?;
        servers.push((binary.display().to_string(), server, THROUGH, Side::default()));
    }
    for _ in 0..5 {
        for (_, server, path, side) in &mut servers {
            side.0.push(over_http_for(round, server, &script(path, connections), &[200])?);
        }
    }
    for (name, .., side) in &servers {
        println!("{name}: {}", side.summary());
    }
    Ok(())
}

fn ours(binary: &Path, home: &Path, app: &Server) -> Result<Server> {
    let app_port = app.port.to_string();
    let flags = ["--app-id", "callee", "--app-port", &app_port];
    outrigger_from(binary, home, &flags).map(|(server, _)| server)
}

fn plain(home: &Folder, app: &Server) -> Result<Server> {
    nginx(home, "plain", &format!("    server 127.0.0.1:{};\n", app.port), "")
}

fn script(path: &str, connections: usize) -> Vec<Script> {
    vec![vec![request("GET", path, &[], b"")]; connections]
}

fn steady(server: &Server, path: &str) -> Result<Sample> {
    let bytes = request("GET", path, &[], b"");
    let make = |_, _| bytes.clone();
    let target = LoadTarget {
        port: server.port,
        protocol: Protocol::Http,
        connections: CONNECTIONS,
        request: &make,
        statuses: &[200],
    };
    target.open(RATE, ROUND)
}

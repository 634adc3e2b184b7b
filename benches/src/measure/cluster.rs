//! What does a cluster of three cost beside a single node, and how does it compare with three nodes of etcd?

use crate::{
    etcd::{self, PUT, RANGE},
    measure::http::{KEYS, Side, Turn, VALUE_BYTES, scripts, state_writes},
    process::{Folder, Server, outrigger, port},
    report::{Figure, median, time},
    swarm,
    wire::request,
};
use anyhow::{Context, Result};
use outrigger_tests::{
    Node, Start,
    cluster::{Member, addresses, formed, listed},
    http,
};
use std::{
    process::Command,
    thread,
    time::{Duration, Instant},
};

const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_millis(1_000);

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let members = [Member::new()?, Member::new()?, Member::new()?];
    let start = |member: &Member| {
        listed(member.place(Start::sidecar("bench")), &addresses(&members)).launch()
    };
    let mut nodes = members.iter().map(start).collect::<Result<Vec<_>>>()?;
    nodes.iter_mut().try_for_each(Node::wait_ready)?;
    let single = outrigger(&home, &["--app-id", "bench"])?;
    let etcd = etcd_cluster(&home)?;
    let reads =
        scripts(64, |key| request("GET", &format!("/v1.0/state/statestore/{key}"), &[], b""));
    let mut figures = Vec::new();
    for (what, scripts, method, goal) in [
        ("writes of 128 bytes", state_writes(1), PUT, 1.0),
        ("writes of 128 bytes", state_writes(64), PUT, 2.5),
        ("linearizable reads", reads, RANGE, 4.0),
    ] {
        let [mut leader, mut follower, mut alone, mut theirs] = <[Side; 4]>::default();
        let clients = scripts.len();
        let value = vec![b'x'; if method == PUT { VALUE_BYTES } else { 0 }];
        for _ in 0..ROUNDS {
            let at = formed(&members);
            let ports = [members[at].ports.http, members[(at + 1) % 3].ports.http, single.port];
            for (side, port) in [&mut leader, &mut follower, &mut alone].into_iter().zip(ports) {
                side.0.push(Turn::of(
                    &swarm::closed(port, &scripts, &[200, 204], ROUND)?,
                    0.0,
                    0.0,
                ));
            }
            theirs.0.push(Turn::of(
                &etcd::closed(etcd_leader(&etcd)?, method, clients, &value, KEYS, ROUND)?,
                0.0,
                0.0,
            ));
        }
        let ratio = |other| leader.times(other).unwrap_or_default();
        let ours = format!(
            "at the leader {}; at a follower {}",
            leader.summary_without_cpu(),
            follower.summary_without_cpu()
        );
        let beside = format!(
            "etcd's leader over gRPC: {}; ratio {:.2}. A single node of ours: {}; ratio {:.2}",
            theirs.summary_without_cpu(),
            ratio(&theirs),
            alone.summary_without_cpu(),
            ratio(&alone)
        );
        let figure = Figure::new(&format!("three nodes: {what}, {clients} connections"), ours)
            .beside(beside);
        figures.push(figure.goal(&format!("{goal:.1}x etcd or more"), ratio(&theirs) >= goal));
    }
    figures.push(hand_over(&members)?);
    Ok(figures)
}

/// A write that fails ends the benchmark.
fn hand_over(members: &[Member]) -> Result<Figure> {
    let mut longest = Vec::new();
    for member in members.iter().cycle().take(9) {
        let port = member.ports.http;
        let writing =
            thread::spawn(move || swarm::closed(port, &state_writes(8), &[204], ROUND / 2));
        thread::sleep(ROUND / 10);
        member.command(&["cluster", "hand-over"])?;
        longest.push(writing.join().ok().context("a panic")??.quantile(1.0));
    }
    let worst = longest.iter().copied().fold(0.0, f64::max);
    let figure = Figure::new("planned hand-over beside 8 writers: the longest write", time(worst));
    Ok(figure
        .beside(format!("longest of 9; median {}", time(median(longest))))
        .goal("none fails, under 100 ms", worst < 1e8))
}

fn etcd_cluster(home: &Folder) -> Result<Vec<Server>> {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let peers = [port()?, port()?, port()?];
    let mut servers = Vec::new();
    for peer in peers {
        let client = port()?;
        let mut command = Command::new("etcd");
        command.current_dir(home.path()).args(["--name", &peer.to_string(), "--log-level", "warn"]);
        command.args([
            "--listen-client-urls",
            &url(client),
            "--advertise-client-urls",
            &url(client),
        ]);
        command.args([
            "--listen-peer-urls",
            &url(peer),
            "--initial-advertise-peer-urls",
            &url(peer),
        ]);
        command.args([
            "--initial-cluster",
            &peers.map(|peer| format!("{peer}={}", url(peer))).join(","),
        ]);
        servers.push(Server::start(command, client, home.path())?);
    }
    servers
        .iter_mut()
        .try_for_each(|server| server.wait_http("/health", Instant::now()).map(drop))?;
    Ok(servers)
}

fn etcd_leader(servers: &[Server]) -> Result<u16> {
    let leads = |port: &u16| {
        http::send(*port, "GET", "/metrics", &[], b"")
            .is_ok_and(|answer| answer.text().contains("\netcd_server_is_leader 1"))
    };
    servers.iter().map(|server| server.port).find(leads).context("etcd has no leader")
}

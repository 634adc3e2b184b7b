//! Three nodes and two apps with two instances each, all on machines of their own, under faults of machines and networks.
//! Nothing acknowledged is lost, and every block works again within 15 seconds.
//!
//! `OUTRIGGER_OUTAGES` selects a long form: all faults of the `leader`, a `follower` or an `app`'s host, ten minutes without the
//! `store`, a `bystander` that reaches one follower only, hosts that need a `detour` through two nodes, or a rolling `restart`. That is an upgrade if `OUTRIGGER_OLD_BIN` names the binary to begin with.
//! `OUTRIGGER_FAULTS` lists the faults of a role, as in `Deaf,Unreachable`.

mod workload;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{
    App, Node, Start,
    cluster::{SECRET, listed},
    http,
    network::{Machine, Network},
    tools,
    wait::eventually,
};
use std::{
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    thread,
    time::Duration,
};
use workload::{APP_PORT, APPS, Instance, Ledger, PORTS, TIMEOUT};

const RECOVERED_WITHIN: Duration = Duration::from_secs(15);
/// How much of each runtime's log a failure shows.
const LOG_LINES: usize = 200;
const NODES: &str = "node0:50002,node1:50002,node2:50002";
/// The apps share their state and their lock.
const COMPONENTS: &str = "\
{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: statestore}, spec: {type: state.outrigger, version: v1, metadata: [{name: keyPrefix, value: none}]}}
---
{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: lockstore}, spec: {type: lock.outrigger, version: v1, metadata: [{name: keyPrefix, value: none}]}}
---
{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: pubsub}, spec: {type: pubsub.outrigger, version: v1}}
";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Leader,
    Follower,
    App,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// No connection is closed.
    PowerLoss,
    Paused,
    CutOff,
    /// It receives nothing, and what it sends arrives.
    Deaf,
    /// Connections to it hang, and its own work.
    Unreachable,
    CutFromNodes,
    CutFromOneNode,
    CutFromApps,
    FullDisk,
    NewAddress,
}

const FAULTS: [Fault; 10] = {
    use Fault::*;
    [
        PowerLoss,
        Paused,
        CutOff,
        Deaf,
        Unreachable,
        CutFromNodes,
        CutFromOneNode,
        CutFromApps,
        FullDisk,
        NewAddress,
    ]
};

/// A machine with its runtime, and with an app unless it is a node.
struct Host {
    machine: Machine,
    runtime: Option<Node>,
    app: Option<(Arc<Instance>, App)>,
}

impl Host {
    fn launch(&mut self, binary: &Path) -> Result<()> {
        let start = match &self.app {
            None => {
                listed(Start::sidecar("outrigger").flag("--cluster", &self.machine.name), NODES)
            }
            Some((instance, _)) => Start::sidecar(instance.app)
                .app_port(APP_PORT)
                .environment("OUTRIGGER_DIRECT_PORT", "50002")
                .resource("components.yaml", COMPONENTS)
                .flag("--store", &format!("outrigger://{NODES}"))
                .environment("OUTRIGGER_CLUSTER_SECRET", SECRET),
        };
        let start = start
            .flag("--log-format", "text")
            .ports(PORTS)
            .data(&self.machine.disk.join("data"))
            .binary(binary);
        self.runtime = Some(self.machine.run(|| start.launch())?);
        Ok(())
    }

    /// Waits until the runtime is ready, and lets the app use it.
    fn wait_ready(&mut self) -> Result<()> {
        let runtime = self.runtime.as_mut().context("no runtime")?;
        self.machine.run(|| runtime.wait_ready())?;
        self.set_active(true);
        Ok(())
    }

    fn set_active(&self, is_active: bool) {
        self.app.iter().for_each(|(it, _)| it.is_active.store(is_active, Ordering::Relaxed));
    }

    fn has_metric(&self, name: &str, value: f64) -> bool {
        let metrics = self.machine.run(|| http::send(PORTS.metrics, "GET", "/metrics", &[], b""));
        let is_it = |line: &str| {
            line.strip_prefix(name).is_some_and(|rest| rest.trim().parse() == Ok(value))
        };
        metrics.is_ok_and(|all| all.text().lines().any(is_it))
    }

    fn lose_power(&mut self) -> Result<()> {
        self.machine.set_connected(false)?;
        self.runtime.take().iter_mut().try_for_each(Node::kill)
    }

    /// Ends all faults, and starts the runtime if it has ended.
    fn repair(&mut self) -> Result<()> {
        self.machine.set_connected(true)?;
        self.machine.accept_all()?;
        self.machine.set_full(false)?;
        self.runtime.take_if(|runtime| runtime.wait(Duration::ZERO).is_ok());
        match &self.runtime {
            Some(runtime) => runtime.signal(Signal::SIGCONT),
            None => self.launch(&tools::binary()?),
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.app.iter().for_each(|(it, _)| it.is_over.store(true, Ordering::Relaxed));
        // Without the others a graceful stop takes long.
        drop(self.runtime.as_mut().map(Node::kill));
    }
}

/// The nodes, and then the hosts of the apps.
struct System<'a> {
    network: &'a Network,
    hosts: Vec<Host>,
    ledger: Arc<Ledger>,
    /// The last part of the newest address.
    number: u8,
}

impl<'a> System<'a> {
    fn start(network: &'a Network, binary: &Path) -> Result<Self> {
        let ledger = Ledger::new();
        let mut hosts = Vec::new();
        for number in 0..7 {
            let app = (number >= 3).then(|| APPS[usize::from(number % 2)]);
            let machine = network.add(&format!("{}{number}", app.unwrap_or("node")), number + 1)?;
            let instance = app.map(|app| Instance::new(&machine.name, app, &ledger));
            let app = instance.map(|it| machine.run(|| Ok((Arc::clone(&it), it.start()?))));
            hosts.push(Host { app: app.transpose()?, machine, runtime: None });
        }
        let mut system = Self { network, hosts, ledger, number: 7 };
        system.hosts[..3].iter_mut().try_for_each(|node| node.launch(binary))?;
        system.wait_for_cluster();
        system.hosts[3..].iter_mut().try_for_each(|host| host.launch(binary))?;
        // Nothing is published before both apps have subscribed: events are kept only for the groups that exist.
        for Host { machine, runtime, .. } in &mut system.hosts[3..] {
            machine.run(|| runtime.iter_mut().try_for_each(Node::wait_ready))?;
        }
        for host in &system.hosts[3..] {
            host.set_active(true);
            host.app.iter().try_for_each(|(app, _)| host.machine.run(|| app.schedule_job()))?;
        }
        system.wait_until_all_works("the start", None, Duration::ZERO)?;
        Ok(system)
    }

    fn wait_for_cluster(&self) {
        let is_member = |node: &Host| {
            node.has_metric("outrigger_cluster_voters", 3.0)
                && node.has_metric("outrigger_cluster_has_leader", 1.0)
        };
        eventually("three voters", || self.hosts[..3].iter().all(is_member).then_some(()));
    }

    fn find(&self, role: Role) -> usize {
        let leads = |node: &Host| node.has_metric("outrigger_cluster_is_leader", 1.0);
        let leader = eventually("a leader", || self.hosts[..3].iter().position(leads));
        match role {
            Role::Leader => leader,
            Role::Follower => (leader + 1) % 3,
            // Any of them, since one instance of each app dispatches its events.
            Role::App => 3 + self.ledger.now().subsec_micros() as usize % 4,
        }
    }

    /// Injects `fault`. Returns whether the host can still reach a majority.
    fn inject(&mut self, fault: Fault, at: usize) -> Result<bool> {
        let network = self.network;
        let host = &self.hosts[at];
        let cut = |others: std::ops::Range<usize>| {
            others.filter(|other| *other != at).try_for_each(|other| {
                network.drop_from(&host.machine, &self.hosts[other].machine)?;
                network.drop_from(&self.hosts[other].machine, &host.machine)
            })
        };
        match fault {
            Fault::PowerLoss => self.hosts[at].lose_power()?,
            Fault::Paused => host.runtime.iter().try_for_each(|it| it.signal(Signal::SIGSTOP))?,
            Fault::CutOff => host.machine.set_connected(false)?,
            Fault::Deaf => host.machine.drop_packets("from all")?,
            Fault::Unreachable => host.machine.drop_packets("ipproto tcp dport 50002")?,
            Fault::CutFromNodes => cut(0..3)?,
            Fault::CutFromOneNode => cut((at + 2) % 3..(at + 2) % 3 + 1)?,
            Fault::CutFromApps => cut(3..7)?,
            Fault::FullDisk => host.machine.set_full(true)?,
            Fault::NewAddress => {
                self.number += 1;
                network.set_address(&host.machine, self.number)?;
            }
        }
        use Fault::{CutFromNodes, CutOff, Deaf, Paused, PowerLoss};
        Ok(!matches!(fault, PowerLoss | Paused | CutOff | Deaf | CutFromNodes))
    }

    /// Waits for `time`, and until everything works at all hosts but the `lost` one. That must be so from
    /// [`RECOVERED_WITHIN`] on.
    fn wait_until_all_works(&self, after: &str, lost: Option<usize>, time: Duration) -> Result<()> {
        let hosts = self.hosts.iter().enumerate().skip(3).filter(|(at, _)| Some(*at) != lost);
        let names: Vec<&str> = hosts.map(|(_, host)| &*host.machine.name).collect();
        let begun = self.ledger.now();
        let mut last = (Duration::ZERO, Default::default());
        thread::sleep(TIMEOUT);
        loop {
            thread::sleep(Duration::from_millis(250));
            let since = self.ledger.now() - TIMEOUT;
            let troubles = self.ledger.troubles(&names, since);
            let waited = since - begun;
            let violations = self.ledger.records().violations.clone();
            ensure!(violations.is_empty(), "after {after}: {violations:#?}");
            if !troubles.is_empty() {
                ensure!(waited < RECOVERED_WITHIN, "after {after}: {troubles:#?}\n{}", self.logs());
                last = (waited, troubles);
            } else if waited + TIMEOUT >= time {
                eprintln!(
                    "{:4.1} s after {after}; last: {:?}",
                    last.0.as_secs_f64(),
                    last.1.first()
                );
                return Ok(());
            }
        }
    }

    fn repair(&mut self) -> Result<()> {
        self.hosts.iter_mut().try_for_each(Host::repair)?;
        self.hosts.iter_mut().try_for_each(Host::wait_ready)?;
        self.wait_for_cluster();
        self.wait_until_all_works("its repair", None, Duration::ZERO)
    }

    /// Fails if a request to one of the `blocks` that began `since` has failed.
    fn ensure_no_failure(&self, blocks: impl Fn(&str) -> bool, since: Duration) -> Result<()> {
        let mut failures = self.ledger.records().failures.clone();
        failures.retain(|(at, _, block, _)| *at >= since && blocks(block));
        ensure!(failures.is_empty(), "{failures:#?}\n{}", self.logs());
        Ok(())
    }

    /// The last lines of each runtime's log.
    fn logs(&self) -> String {
        let tail = |host: &Host| {
            let log = host.runtime.as_ref().map(Node::log).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            format!(
                "--- {}\n{}\n",
                host.machine.name,
                lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
            )
        };
        self.hosts.iter().map(tail).collect()
    }
}

impl System<'_> {
    /// Injects `fault` for at least `time`, and repairs it.
    fn outlast(&mut self, role: Role, fault: Fault, time: Duration) -> Result<()> {
        let at = self.find(role);
        let lost = (!self.inject(fault, at)?).then_some(at);
        let what = format!("{fault:?} of {role:?} {}", self.hosts[at].machine.name);
        self.wait_until_all_works(&what, lost, time)?;
        self.repair()
    }

    /// A host that reaches only one follower must not remove the runtimes that it misses from the registry.
    fn leave_one_follower(&mut self) -> Result<()> {
        let follower = self.find(Role::Follower);
        let host = &self.hosts[3];
        let removals =
            || host.runtime.as_ref().map(|it| it.log().matches("folder is gone").count());
        let before = removals();
        for other in (0..7).filter(|other| ![3, follower].contains(other)) {
            self.network.drop_from(&host.machine, &self.hosts[other].machine)?;
            self.network.drop_from(&self.hosts[other].machine, &host.machine)?;
        }
        self.wait_until_all_works("a host's cut from most", Some(3), Duration::from_secs(30))?;
        ensure!(removals() == before, "{}", self.logs());
        self.repair()
    }

    /// The app hosts reach neither each other nor the same nodes, so whatever passes between two of them needs two nodes.
    fn leave_detours(&mut self) -> Result<()> {
        for at in 3..7 {
            for other in (0..at).filter(|other| *other != at % 3) {
                self.network.drop_from(&self.hosts[at].machine, &self.hosts[other].machine)?;
                self.network.drop_from(&self.hosts[other].machine, &self.hosts[at].machine)?;
            }
        }
        self.wait_until_all_works("a cut from all but one node", None, Duration::from_secs(30))?;
        self.repair()
    }

    /// No call may fail while the store is unavailable for `time`, or returns.
    fn lose_store(&mut self, time: Duration) -> Result<()> {
        let begun = self.ledger.now();
        self.hosts[..3].iter_mut().try_for_each(Host::lose_power)?;
        thread::sleep(time);
        self.repair()?;
        self.ensure_no_failure(|block| block == "calls", begun)
    }

    /// No request may fail while the nodes, the leader last, and then the sidecars are replaced.
    fn restart_all(&mut self) -> Result<()> {
        let begun = self.ledger.now();
        let leader = self.find(Role::Leader);
        for at in (1..=3).map(|step| (leader + step) % 3).chain(3..7) {
            let host = &mut self.hosts[at];
            // A deploy stops the app before its sidecar.
            host.set_active(false);
            thread::sleep(Duration::from_secs(1));
            ensure!(host.runtime.as_mut().context("no runtime")?.stop()?.success());
            host.launch(&tools::binary()?)?;
            host.wait_ready()?;
            self.wait_for_cluster();
        }
        self.wait_until_all_works("the last restart", None, Duration::ZERO)?;
        self.ensure_no_failure(|_| true, begun)
    }
}

#[test]
fn every_block_outlasts_faults_of_machines_and_networks() -> Result<()> {
    let form = std::env::var("OUTRIGGER_OUTAGES").unwrap_or_default();
    let old =
        std::env::var_os("OUTRIGGER_OLD_BIN").filter(|_| form == "restart").map(PathBuf::from);
    let binary = old.map_or_else(tools::binary, Ok)?;
    Network::run(|network| {
        let mut system = System::start(network, &binary)?;
        let role = match &*form {
            "leader" => Role::Leader,
            "follower" => Role::Follower,
            "app" => Role::App,
            "store" => return system.lose_store(Duration::from_secs(600)),
            "bystander" => return system.leave_one_follower(),
            "detour" => return system.leave_detours(),
            "restart" => return system.restart_all(),
            _ => {
                system.outlast(Role::Leader, Fault::CutFromNodes, Duration::ZERO)?;
                system.outlast(Role::App, Fault::PowerLoss, Duration::ZERO)?;
                return system.lose_store(Duration::from_secs(12));
            }
        };
        let names = std::env::var("OUTRIGGER_FAULTS").ok();
        let named = |name| FAULTS.into_iter().find(|fault| format!("{fault:?}") == name);
        let faults =
            names.as_ref().map_or(Some(FAULTS.to_vec()), |it| it.split(',').map(named).collect());
        let faults = faults.with_context(|| format!("the faults are {FAULTS:?}"))?;
        faults
            .into_iter()
            .try_for_each(|fault| system.outlast(role, fault, Duration::from_secs(20)))
    })
}

//! The machines and processes, and what is done to them.

use super::{
    plan::{Disturbance, Plan},
    services::{Service, value},
};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    App, Node, Start,
    clock::Clock,
    cluster,
    network::{Machine, Network},
    node::Ports,
    ports, wait,
};
use serde_json::{Value, json};
use std::{fs, thread, time::Duration};

pub(super) const GATEWAY_PORT: u16 = 8080;
const NODES: &str = "node0:7400,node1:7400,node2:7400";
/// The time between two disturbances, and from a kill to the restart.
const PAUSE: Duration = Duration::from_millis(1_500);

pub(super) struct Machines {
    nodes: [Machine; 3],
    hosts: [Machine; 2],
    pub(super) edge: Machine,
}

impl Machines {
    pub(super) fn new(network: &Network) -> Result<Self> {
        Ok(Self {
            nodes: [network.add("node0", 1)?, network.add("node1", 2)?, network.add("node2", 3)?],
            hosts: [network.add("host0", 4)?, network.add("host1", 5)?],
            edge: network.add("edge", 6)?,
        })
    }
}

/// A runtime that can be started again.
struct Process<'a> {
    machine: &'a Machine,
    start: Box<dyn Fn() -> Start + Sync>,
    clock: Clock,
    node: Node,
}

impl<'a> Process<'a> {
    fn launch(machine: &'a Machine, start: impl Fn() -> Start + Sync + 'static) -> Result<Self> {
        let clock = Clock::ahead(0)?;
        let node = machine.run(|| clock.times(start()).launch())?;
        Ok(Self { machine, start: Box::new(start), clock, node })
    }

    fn until_ready(&mut self) -> Result<()> {
        self.machine.run(|| self.node.wait_ready())
    }

    fn crash(&mut self) -> Result<()> {
        self.node.kill()?;
        thread::sleep(PAUSE);
        self.node = self.machine.run(|| self.clock.times((self.start)()).ready())?;
        Ok(())
    }
}

pub(super) struct System<'a> {
    machines: &'a Machines,
    pub(super) plan: &'a Plan,
    nodes: Vec<Process<'a>>,
    /// `shop` and `pay` on each host, the gateway, and then the new version of `pay`.
    runtimes: Vec<Process<'a>>,
    apps: Vec<App>,
    edition: u32,
}

fn joined(start: Start) -> Start {
    start
        .flag("--store", &format!("outrigger://{NODES}"))
        .environment("OUTRIGGER_CLUSTER_SECRET", cluster::SECRET)
}

impl<'a> System<'a> {
    pub(super) fn start(machines: &'a Machines, plan: &'a Plan) -> Result<Self> {
        let node = |machine: &'a Machine| {
            let data = machine.disk.join("data");
            let address = format!("{}:7400", machine.name);
            Process::launch(machine, move || {
                cluster::listed(
                    Start::sidecar("node").data(&data).flag("--cluster", &address),
                    NODES,
                )
            })
        };
        let nodes = machines.nodes.iter().map(node).collect::<Result<_>>()?;
        let mut system =
            Self { machines, plan, nodes, runtimes: Vec::new(), apps: Vec::new(), edition: 1 };
        system.nodes.iter_mut().try_for_each(Process::until_ready)?;
        for host in &machines.hosts {
            system.deploy(host, "shop", "v1", true)?;
            system.deploy(host, "pay", "v1", true)?;
        }
        let routes = plan.routes();
        system.runtimes.push(Process::launch(&machines.edge, move || {
            joined(Start::gateway(GATEWAY_PORT, &routes))
        })?);
        system.runtimes.iter_mut().try_for_each(Process::until_ready)?;
        Ok(system)
    }

    /// A runtime that restarts has the documents of its deploy again, so editions also run side by side.
    fn deploy(
        &mut self,
        host: &'a Machine,
        id: &'static str,
        version: &'static str,
        is_good: bool,
    ) -> Result<()> {
        let ports = Ports { http: ports::free(), grpc: ports::free(), metrics: ports::free() };
        let service = Service { runtime: ports.http, plan: self.plan.clone() };
        let app = host.run(|| service.start(id, is_good))?;
        let port = app.port;
        let data = host.disk.join(format!("{id}-{version}"));
        let configuration = data.with_extension("yaml");
        fs::write(&configuration, self.plan.configuration())?;
        let resources = self.plan.resources(self.edition);
        let start = move || {
            let start = Start::sidecar(id)
                .app_port(port)
                .ports(ports)
                .data(&data)
                .flag("--app-version", version);
            joined(
                start
                    .flag("--config", &configuration.to_string_lossy())
                    .resource("all.yaml", &resources),
            )
        };
        self.runtimes.push(Process::launch(host, start)?);
        self.apps.push(app);
        Ok(())
    }

    pub(super) fn disturb(&mut self, disturbance: Disturbance) -> Result<()> {
        thread::sleep(PAUSE);
        match disturbance {
            Disturbance::Rollout { is_good } => {
                let rollout = json!({"version": "v2", "steps": self.plan.steps, "bake": "2s", "outcomes": 30});
                let start = || self.ask("pay", "POST", "/v1.0-alpha1/rollouts/pay", &rollout);
                wait::poll(wait::SOON * 2, || start().ok()).map_or_else(start, Ok)?;
                self.deploy(&self.machines.hosts[0], "pay", "v2", is_good)?;
                self.runtimes.last_mut().context("it was deployed")?.until_ready()
            }
            Disturbance::EditDocument => {
                self.edition += 1;
                let resources = self.plan.resources(self.edition);
                [0, 2].into_iter().try_for_each(|at| {
                    self.runtimes[at].node.home.write("resources/all.yaml", &resources).map(drop)
                })
            }
            Disturbance::KillNode(at) => self.nodes[at].crash(),
            Disturbance::KillRuntime(at) => self.runtimes[at].crash(),
            Disturbance::Cut { machine, seconds } => {
                let machine = self
                    .machines
                    .nodes
                    .iter()
                    .chain(&self.machines.hosts)
                    .nth(machine)
                    .context("no such machine")?;
                machine.set_connected(false)?;
                thread::sleep(Duration::from_secs(seconds));
                machine.set_connected(true)
            }
            Disturbance::WrongClock { clock: 0, seconds } => self.nodes[0].clock.set(seconds),
            Disturbance::WrongClock { clock, seconds } => {
                self.runtimes[clock - 1].clock.set(seconds)
            }
        }
    }

    /// Makes a request at the first runtime of `shop` or `pay`.
    pub(super) fn ask(&self, app: &str, method: &str, path: &str, body: &Value) -> Result<Value> {
        let Process { machine, node, .. } = &self.runtimes[usize::from(app == "pay")];
        let response = machine.run(|| node.send(method, path, &[], body.to_string().as_bytes()))?;
        ensure!(response.status < 300, "{path}: {}", response.text());
        Ok(value(&response))
    }

    pub(super) fn print_logs(&self) {
        for process in self.nodes.iter().chain(&self.runtimes) {
            eprintln!("--- {}\n{}", process.machine.name, process.node.log());
        }
    }
}

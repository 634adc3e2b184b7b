//! Simulated machines that run nodes: their disks, and the network between them.

use super::storage;
use crate::{
    Blocking, Cluster, Options, Transport,
    core::Route,
    found, is_new, join,
    messages::{Envelope, Reply, Request},
    records::{decode, encode},
};
use outrigger_kernel::{BoxFuture, Mono, World};
use outrigger_sim::{
    disk::{SimDisk, Survivors},
    simulation::{Node, Process, Simulation},
};
use parking_lot::{Mutex, MutexGuard};
use std::{
    io,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::mpsc;

#[derive(Clone)]
pub(super) struct Host {
    pub(super) machine: Node,
    pub(super) disk: SimDisk,
    /// The longest time that a disk job takes.
    pub(super) disk_time: Duration,
    /// While this is set, no disk job ends.
    pub(super) disk_hangs: bool,
    /// The hosts whose requests are dropped, as by a firewall. Their replies arrive.
    pub(super) closed_to: Vec<usize>,
    /// If its link is slow: the bytes that it sends in a second, and until when its queue is busy.
    pub(super) uplink: Option<(u32, Mono)>,
    /// Whether it refuses pieces, as 0.2 does.
    pub(super) refuses_pieces: bool,
    pub(super) node: Option<Arc<Cluster>>,
}

/// A host's address is its number.
pub(super) struct Hosts {
    pub(super) simulation: Simulation,
    all: Arc<Mutex<Vec<Host>>>,
    pub(super) cluster: Option<u64>,
}

pub(super) const FAST_DISK: Duration = Duration::from_millis(2);

impl Hosts {
    pub(super) fn new(seed: u64, count: usize) -> Self {
        let simulation = Simulation::new(seed);
        let host = |at: usize| {
            let machine = simulation.node(&at.to_string());
            machine.kill();
            Host {
                machine,
                disk: SimDisk::new(seed),
                disk_time: FAST_DISK,
                disk_hangs: false,
                closed_to: Vec::new(),
                uplink: None,
                refuses_pieces: false,
                node: None,
            }
        };
        let all = Arc::new(Mutex::new((0..count).map(host).collect()));
        Self { simulation, all, cluster: None }
    }

    pub(super) fn all(&self) -> MutexGuard<'_, Vec<Host>> {
        self.all.lock()
    }

    pub(super) fn host(&self, at: usize) -> Host {
        self.all()[at].clone()
    }

    pub(super) fn node(&self, at: usize) -> Arc<Cluster> {
        self.host(at).node.unwrap()
    }

    pub(super) fn nodes(&self) -> Vec<Arc<Cluster>> {
        self.all().iter().filter_map(|host| host.node.clone()).collect()
    }

    /// The host whose node leads in the latest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let term = |(at, host): (usize, &Host)| match host.node.as_ref()?.core.route() {
            Route::Here { term } => Some((term, at)),
            _ => None,
        };
        self.all().iter().enumerate().filter_map(term).max().map(|(_, at)| at)
    }

    /// Starts a node. On a new disk the first founds the cluster, and the others join.
    pub(super) fn start(&mut self, at: usize) -> Arc<Cluster> {
        let Host { machine, disk, .. } = self.host(at);
        let process = machine.start();
        let mut replica = storage(&disk, &*process).unwrap();
        let mut options = Options::at(at.to_string());
        options.seeds = (0..self.all().len()).map(|at| at.to_string()).collect();
        (options.checkpoint_bytes, options.log_bytes_kept) = (16 << 10, 4 << 10);
        match self.cluster {
            _ if !is_new(&replica).unwrap() => {}
            Some(cluster) => join(&mut replica, cluster).unwrap(),
            None => found(&mut replica, &options.address, &*process).map(drop).unwrap(),
        }

        let wire = Arc::new(Wire { from: process.clone(), hosts: Arc::downgrade(&self.all) });
        let world = process.clone();
        let hosts = Arc::downgrade(&self.all);
        let blocking = Blocking(Arc::new(move |job| {
            let longest = hosts.upgrade().unwrap().lock()[at].disk_time;
            let wait = world.sleep(longest / 100 * (world.random() % 100) as u32);
            let hosts = hosts.clone();
            let clock = world.clone();
            drop(world.spawn(
                "disk",
                Box::pin(async move {
                    wait.await;
                    while hosts.upgrade().unwrap().lock()[at].disk_hangs {
                        clock.sleep(Duration::from_millis(50)).await;
                    }
                    job()
                }),
            ));
        }));

        let node = self.run(at, Cluster::open(replica, options, wire, blocking, process)).unwrap();
        self.cluster.get_or_insert(node.core.network.cluster);
        self.all()[at].node = Some(node.clone());
        node
    }

    /// Cuts the power of a host.
    pub(super) fn crash(&self, at: usize, survivors: Survivors) {
        let Host { machine, disk, .. } = self.host(at);
        let image = disk.crash(survivors);
        machine.kill();
        let host = &mut self.all()[at];
        (host.disk, host.node, host.disk_hangs) = (image, None, false);
    }

    /// Runs `work` on a host while the simulation advances.
    #[track_caller]
    pub(super) fn run<T: Send + 'static>(
        &self,
        at: usize,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let (sender, mut receiver) = mpsc::channel(1);
        let task = async move { drop(sender.try_send(work.await)) };
        drop(self.host(at).machine.process().spawn("test", Box::pin(task)));
        assert!(
            self.simulation.run_until(Duration::from_secs(60), || !receiver.is_empty()),
            "no answer"
        );
        receiver.try_recv().unwrap()
    }

    #[track_caller]
    pub(super) fn wait(&self, what: &str, condition: impl Fn() -> bool) {
        for _ in 0..1_200 {
            if condition() {
                return;
            }
            self.simulation.run_for(Duration::from_millis(50));
        }
        panic!(
            "not within a minute: {what}; {:?}",
            self.nodes().iter().map(|node| node.node_status()).collect::<Vec<_>>()
        );
    }

    /// Whether all running nodes have applied a membership of exactly these nodes, with `voters` voters.
    pub(super) fn is_formed(&self, voters: usize) -> bool {
        let nodes = self.nodes();
        nodes.iter().all(|node| {
            let members = node.core.machine.applied().members;
            let is_listed = |node: &Arc<Cluster>| {
                members.addresses.contains(&(node.core.id, node.core.options.address.clone()))
            };
            matches!(&members.voters[..], [set] if set.len() == voters)
                && members.addresses.len() == nodes.len()
                && nodes.iter().all(is_listed)
                && matches!(node.core.route(), Route::Here { .. } | Route::To { .. })
        })
    }
}

struct Wire {
    from: Arc<Process>,
    hosts: Weak<Mutex<Vec<Host>>>,
}

impl Transport for Wire {
    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Vec<u8>,
    ) -> BoxFuture<'a, io::Result<Vec<u8>>> {
        let hosts = self.hosts.upgrade().unwrap();
        let now = self.from.mono();
        let from = self.from.node().name().parse::<usize>().unwrap();
        let sent = hosts.lock()[from].uplink.as_mut().map(|(rate, busy)| {
            *busy = now.max(*busy).plus(Duration::from_secs(request.len() as u64) / *rate);
            busy.since(now)
        });
        let Some(sent) = sent else { return self.deliver(address, request) };
        Box::pin(async move {
            self.from.sleep(sent).await;
            self.deliver(address, request).await
        })
    }
}

impl Wire {
    fn deliver(&self, address: &str, request: Vec<u8>) -> BoxFuture<'static, io::Result<Vec<u8>>> {
        let at = address.parse::<usize>().unwrap();
        let hosts = self.hosts.clone();
        let host = move || hosts.upgrade().unwrap().lock()[at].clone();
        let from = self.from.node();
        let (sender, mut receiver) = mpsc::channel(1);

        // A lost message causes no error: the reply just never arrives.
        let open = sender.clone();
        self.from.send(&host().machine, "request", move || {
            let Host { machine, node: Some(node), closed_to, refuses_pieces, .. } = host() else {
                return;
            };
            if closed_to.contains(&from.name().parse().unwrap()) {
                return;
            }

            let request = request.clone();
            let sender = sender.clone();
            let from = from.clone();
            let process = machine.process();
            let answering = async move {
                let is_piece = || {
                    matches!(decode(&request), Ok(Envelope { request: Request::Piece { .. }, .. }))
                };
                let reply = match refuses_pieces && is_piece() {
                    true => {
                        encode(&Reply::Refused { reason: "a request of a newer release".into() })
                    }
                    false => node.answer(request).await,
                };
                process.send(&from, "reply", move || drop(sender.try_send(reply.clone())));
            };
            drop(machine.process().spawn("answer", Box::pin(answering)));
        });
        Box::pin(async move {
            let _open = open;
            Ok(receiver.recv().await.unwrap())
        })
    }
}

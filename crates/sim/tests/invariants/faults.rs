//! The faults of a run: a task for each kind, all on a separate node that no other talks to. Killing that node ends
//! them; [`heal`] repairs their effects.

use crate::{
    cluster::Cluster,
    holder::{End, Holder},
    swarm::Swarm,
};
use outrigger_kernel::{BoxFuture, World};
use outrigger_sim::{
    Stream,
    simulation::{Network, Node, Process},
};
use std::{sync::Arc, time::Duration};

const MILLI: Duration = Duration::from_millis(1);

/// The context of one kind of fault.
struct Injector {
    world: Arc<Process>,
    random: Stream,
    /// The nodes that use the key space.
    nodes: Vec<Node>,
    holder: Arc<Holder>,
    network: Network,
    /// Restarts a node with its workload.
    start: Arc<dyn Fn(&Node) + Send + Sync>,
}

/// Starts the faults of `swarm`. `start` starts a node that was killed.
pub(crate) fn begin(cluster: &Cluster, swarm: &Swarm, start: &Arc<dyn Fn(&Node) + Send + Sync>) {
    let injector = |name: &str| Injector {
        world: cluster.faults.process(),
        random: cluster.run.stream(name),
        nodes: cluster.environment.nodes.clone(),
        holder: Arc::clone(&cluster.environment.holder),
        network: cluster.run.network(),
        start: Arc::clone(start),
    };

    let begin = |name, on: bool, fault: fn(Injector) -> BoxFuture<'static, ()>| {
        if on {
            drop(cluster.faults.process().spawn(name, fault(injector(name))));
        }
    };
    cluster.run.network().set_quality(swarm.quality);

    let mut random = cluster.run.stream("drift");
    for node in cluster.environment.nodes.iter().filter(|_| swarm.drift_ppm > 0) {
        let ppm = i64::try_from(random.below(2 * swarm.drift_ppm)).unwrap_or(0);
        node.set_drift(ppm.saturating_sub_unsigned(swarm.drift_ppm));
    }

    begin("pauses", swarm.pauses, |injector| Box::pin(pauses(injector)));
    begin("kills", swarm.kills, |injector| Box::pin(kills(injector)));
    begin("holder kills", swarm.holder_kills, |injector| Box::pin(holder_kills(injector)));
    begin("power cuts", swarm.power_cuts, |injector| Box::pin(power_cuts(injector)));
    begin("partitions", swarm.partitions, |injector| Box::pin(partitions(injector)));
    if let Some(furthest) = swarm.jumps {
        let task = jumps(injector("jumps"), furthest);
        drop(cluster.faults.process().spawn("jumps", Box::pin(task)));
    }
}

/// Ends all faults and repairs their effects, except for clock drift.
pub(crate) fn heal(cluster: &Cluster, start: &Arc<dyn Fn(&Node) + Send + Sync>) {
    cluster.faults.kill();
    cluster.run.network().heal();
    if !cluster.environment.holder.node.is_up() {
        cluster.environment.holder.start();
    }
    for node in &cluster.environment.nodes {
        node.set_wall_right();
        node.resume();
        if !node.is_up() {
            start(node);
        }
    }
}

impl Injector {
    async fn sleep_between(&mut self, least: Duration, most: Duration) {
        let time = self.random.between(least, most);
        self.world.sleep(time).await;
    }

    fn some_node(&mut self) -> Node {
        let at = self.random.below(self.nodes.len() as u64);
        self.nodes[usize::try_from(at).unwrap_or(0)].clone()
    }
}

async fn pauses(mut injector: Injector) {
    loop {
        injector.sleep_between(100 * MILLI, 4_000 * MILLI).await;
        let node = injector.some_node();
        node.pause();
        // Most pauses are short ones.
        let most = injector.random.pick(&[50, 500, 8_000]);
        injector.sleep_between(MILLI, most * MILLI).await;
        node.resume();
    }
}

async fn kills(mut injector: Injector) {
    loop {
        injector.sleep_between(500 * MILLI, 6_000 * MILLI).await;
        let node = injector.some_node();
        node.kill();
        injector.sleep_between(MILLI, 4_000 * MILLI).await;
        (injector.start)(&node);
    }
}

async fn holder_kills(mut injector: Injector) {
    loop {
        injector.sleep_between(500 * MILLI, 8_000 * MILLI).await;
        injector.holder.end(End::Kill);
        injector.sleep_between(MILLI, 1_500 * MILLI).await;
        injector.holder.start();
    }
}

/// All processes are on one machine, so a power cut ends them all, and the disk keeps a random part of the unflushed
/// data.
async fn power_cuts(mut injector: Injector) {
    loop {
        injector.sleep_between(500 * MILLI, 10_000 * MILLI).await;
        injector.nodes.iter().for_each(Node::kill);
        injector.holder.end(End::PowerCut(injector.random.draw()));
        injector.sleep_between(MILLI, 1_500 * MILLI).await;
        injector.holder.start();
        injector.nodes.iter().for_each(|node| (injector.start)(node));
    }
}

async fn partitions(mut injector: Injector) {
    loop {
        injector.sleep_between(200 * MILLI, 4_000 * MILLI).await;
        let node = injector.some_node();
        let holder = injector.holder.node.clone();
        let (out, back) = injector.random.pick(&[(true, true), (true, false), (false, true)]);
        let times = injector.random.pick(&[1, 1, 8]);
        for _ in 0..times {
            if out {
                injector.network.cut(&node, &holder);
            }
            if back {
                injector.network.cut(&holder, &node);
            }
            injector.sleep_between(10 * MILLI, 5_000 * MILLI / times).await;
            injector.network.reconnect(&node, &holder);
            injector.network.reconnect(&holder, &node);
            injector.sleep_between(MILLI, 200 * MILLI).await;
        }
    }
}

async fn jumps(mut injector: Injector, furthest: Duration) {
    let furthest = i64::try_from(furthest.as_millis()).unwrap_or(i64::MAX / 4);
    loop {
        injector.sleep_between(200 * MILLI, 5_000 * MILLI).await;
        let node = injector.some_node();
        // Reset first, so that no clock is ever off by more than `furthest`.
        node.set_wall_right();
        let by_ms = i64::try_from(injector.random.below(furthest.unsigned_abs() * 2)).unwrap_or(0);
        node.jump_wall(by_ms - furthest);
    }
}

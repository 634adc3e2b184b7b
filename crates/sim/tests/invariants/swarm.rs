//! Swarm testing: the number of nodes and the kinds of faults of a seed's run.
//!
//! Every fault is in some runs and not in others, because faults hide each other: where everything is lost all the time,
//! no process gets far enough to be killed at the wrong moment. Every fifth run has none at all.

use crate::remote::ClientSettings;
use outrigger_sim::{Stream, simulation::LinkQuality};
use std::time::Duration;

/// The settings of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Swarm {
    /// How many nodes use the key space, beside the one that holds it.
    pub(crate) nodes: usize,
    pub(crate) client: ClientSettings,
    /// The link quality during the fault phase.
    pub(crate) quality: LinkQuality,
    /// Nodes are paused for a while.
    pub(crate) pauses: bool,
    /// Nodes are killed, and started again after a while.
    pub(crate) kills: bool,
    /// The holder of the key space is killed and restarted.
    pub(crate) holder_kills: bool,
    /// The key space is on a disk; otherwise it is in memory, and treated as durable.
    pub(crate) disk: bool,
    /// Power cuts end all processes, and may lose unflushed data.
    pub(crate) power_cuts: bool,
    /// Nodes are partitioned: both ways, one way, or intermittently.
    pub(crate) partitions: bool,
    /// The largest jump of wall clocks, if they jump.
    pub(crate) jumps: Option<Duration>,
    /// The largest clock drift, in parts per million.
    pub(crate) drift_ppm: u64,
    /// The duration of the fault phase.
    pub(crate) faults_for: Duration,
}

const MILLI: Duration = Duration::from_millis(1);

impl Swarm {
    pub(crate) fn drawn(random: &mut Stream) -> Self {
        let calm = random.chance(200);
        let mut on = |per_mille| random.chance(per_mille) && !calm;
        let pauses = on(600);
        let kills = on(500);
        let holder_kills = on(250);
        let partitions = on(500);
        let jumps = on(500);
        let drifts = on(300);
        let lossy = on(400);
        let doubling = on(400);
        let late = on(400);
        let slow = on(300);
        let own_clocks = random.chance(500);

        // With their own clocks, nodes mismeasure lifetimes by the offset between the clocks.
        let furthest = if own_clocks { 2_000 * MILLI } else { 3_600_000 * MILLI };
        let latency = if slow { (MILLI, 80 * MILLI) } else { LinkQuality::RELIABLE.latency };
        let mut up_to = |most: u32, on: bool| {
            let drawn = u32::try_from(random.below(u64::from(most))).unwrap_or(0);
            if on { drawn } else { 0 }
        };
        let quality = LinkQuality {
            latency,
            loss: up_to(300, lossy),
            duplication: up_to(300, doubling),
            lateness: up_to(100, late),
            late_by: 3_000 * MILLI,
        };

        let disk = random.chance(500);
        let power_cuts = disk && random.chance(500) && !calm;
        Self {
            disk,
            power_cuts,
            nodes: 2 + usize::try_from(random.below(4)).unwrap_or(0),
            client: ClientSettings {
                retries: random.pick(&[0, 2, 10]),
                timeout: 600 * MILLI,
                service: random.pick(&[Duration::ZERO, MILLI, 10 * MILLI]),
                own_clocks,
            },
            quality,
            pauses,
            kills,
            holder_kills,
            partitions,
            jumps: jumps.then_some(furthest),
            drift_ppm: if drifts { 50_000 } else { 0 },
            faults_for: random.between(5_000 * MILLI, 20_000 * MILLI),
        }
    }
}

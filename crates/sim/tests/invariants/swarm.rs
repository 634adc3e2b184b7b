//! What a seed's run is like: how many nodes, and which faults.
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
    /// What the network is like while there are faults.
    pub(crate) quality: LinkQuality,
    /// Nodes get nothing for a while.
    pub(crate) pauses: bool,
    /// Nodes are killed, and started again after a while.
    pub(crate) kills: bool,
    /// So is the holder of the key space.
    pub(crate) holder_kills: bool,
    /// The key space is on a disk; else it is in memory, and taken for durable.
    pub(crate) disk: bool,
    /// The power goes, and with it all processes and what was not flushed.
    pub(crate) power_cuts: bool,
    /// Nodes are cut off: both ways, one way, or now and again.
    pub(crate) partitions: bool,
    /// Wall clocks jump, by so much at most.
    pub(crate) jumps: Option<Duration>,
    /// Clocks run too fast or too slow by so many parts in a million at most.
    pub(crate) drift_ppm: u64,
    /// For how long there are faults.
    pub(crate) faults_for: Duration,
}

const MILLI: Duration = Duration::from_millis(1);

impl Swarm {
    pub(crate) fn drawn(dice: &mut Stream) -> Self {
        let calm = dice.chance(200);
        let mut on = |per_mille| dice.chance(per_mille) && !calm;
        let (pauses, kills, holder_kills) = (on(600), on(500), on(250));
        let (partitions, jumps, drifts) = (on(500), on(500), on(300));
        let (lossy, doubling, late, slow) = (on(400), on(400), on(400), on(300));
        let own_clocks = dice.chance(500);
        // By their own clocks, nodes count lifetimes wrong by as much as these differ.
        let furthest = if own_clocks { 2_000 * MILLI } else { 3_600_000 * MILLI };
        let latency = if slow { (MILLI, 80 * MILLI) } else { LinkQuality::RELIABLE.latency };
        let mut up_to = |most: u32, on: bool| {
            let drawn = u32::try_from(dice.below(u64::from(most))).unwrap_or(0);
            if on { drawn } else { 0 }
        };
        let quality = LinkQuality {
            latency,
            loss: up_to(300, lossy),
            duplication: up_to(300, doubling),
            lateness: up_to(100, late),
            late_by: 3_000 * MILLI,
        };
        let disk = dice.chance(500);
        let power_cuts = disk && dice.chance(500) && !calm;
        Self {
            disk,
            power_cuts,
            nodes: 2 + usize::try_from(dice.below(4)).unwrap_or(0),
            client: ClientSettings {
                again: dice.pick(&[0, 2, 10]),
                timeout: 600 * MILLI,
                service: dice.pick(&[Duration::ZERO, MILLI, 10 * MILLI]),
                own_clocks,
            },
            quality,
            pauses,
            kills,
            holder_kills,
            partitions,
            jumps: jumps.then_some(furthest),
            drift_ppm: if drifts { 50_000 } else { 0 },
            faults_for: dice.between(5_000 * MILLI, 20_000 * MILLI),
        }
    }
}

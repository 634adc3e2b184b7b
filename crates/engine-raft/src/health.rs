//! A leader gives way to a voter that serves better.
//!
//! Raft replaces a leader only when its heartbeats stop. They go on while it accepts no connections, reaches only some of the
//! nodes, or has a disk that is full or hangs. So in every round each node asks all others for their status, and reports in its
//! own what it found ([`Observer`]). The leader ranks the reports ([`fitter_voter`]).

use crate::{
    core::{Core, Route},
    fitness::{FitterVoter, fitter_voter},
    leadership::Leadership,
    observer::{LASTING_ROUNDS, Observer},
};
use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

/// The length of a round in ticks. A probe may take one election timeout, which is less.
const ROUND_TICKS: u32 = 5;

/// On the leader: whether a commit that finds no room here will find it at the next leader.
pub(crate) fn will_give_way_for_room(core: &Core, observer: &Observer) -> bool {
    core.is_full()
        && !core.machine.are_others_full.load(Ordering::Relaxed)
        && fitter_voter(core, observer).is_some()
}

/// Probes the other nodes and, on the leader, gives way.
pub(crate) async fn watch(
    core: Arc<Core>,
    observer: Arc<Observer>,
    leadership: Arc<Leadership>,
) -> io::Result<()> {
    let mut outranked_rounds = 0;
    loop {
        let round = core.world.sleep(core.tick() * ROUND_TICKS);
        observer.probe().await;
        core.network.reassembly().forget_idle(core.world.mono());

        let leads = matches!(core.route(), Route::Here { .. });
        let fitter = if leads { fitter_voter(&core, &observer) } else { None };
        outranked_rounds = if fitter.is_some() { outranked_rounds + 1 } else { 0 };
        if outranked_rounds >= LASTING_ROUNDS
            && let Some(FitterVoter { node, reason }) = fitter
        {
            tracing::warn!("this node passes leadership to node {node:016x}: {reason}");
            outranked_rounds = 0;
            // A node that accepts no connections does not hear of its successor.
            drop(leadership.hand_over(Some(node)).await);
        }
        round.await;
    }
}

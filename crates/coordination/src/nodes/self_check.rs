//! Self-checks of a node: it detects its own pauses, clock jumps and isolation before it acts.
//!
//! A process that was stopped for ten seconds wakes up as if no time had passed. The others have sent its traffic
//! elsewhere by then, its leases may have expired, and from its viewpoint it is *they* who were silent. So at each of
//! its own heartbeats a node first checks itself: did it sleep longer than planned, did its clock jump, and does any
//! other node receive its heartbeats?

use outrigger_kernel::{Mono, Wall};
use std::time::Duration;

/// A fault of this node itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    /// It did not run for this long: it was stopped or swapped out, or the machine slept.
    Paused(Duration),
    /// Its wall clock jumped by this many milliseconds.
    ClockJumped(i64),
    /// There are other nodes, and none has received its heartbeats for this long.
    Unheard(Duration),
}

impl NodeFault {
    /// A short name for the fault.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Paused(_) => "paused",
            Self::ClockJumped(_) => "clock-jumped",
            Self::Unheard(_) => "unheard",
        }
    }
}

/// Compares the two clocks of this node from one check to the next.
#[derive(Clone, Copy, Debug)]
pub struct ClockCheck {
    interval: Duration,
    last: Option<(Mono, Wall)>,
}

/// The smallest jump, in milliseconds, between two checks that counts: a clock that is only slewed moves by 0.05 %.
const JUMP_MIN: i64 = 250;

impl ClockCheck {
    /// For a node that checks every `interval`, or more often.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        Self { interval, last: None }
    }

    /// Compares the clocks. A check that is more than one interval late is a pause.
    pub fn check(&mut self, wall: Wall, now: Mono) -> Option<NodeFault> {
        let (then, wall_then) = self.last.replace((now, wall))?;
        let passed = now.since(then);
        let by_wall = i64::try_from(wall.0).ok()?.checked_sub(i64::try_from(wall_then.0).ok()?)?;
        let jumped = by_wall.checked_sub(i64::try_from(passed.as_millis()).ok()?)?;
        if passed > self.interval * 2 {
            return Some(NodeFault::Paused(passed.saturating_sub(self.interval)));
        }
        // This also catches a machine that slept, whose monotonic clock may have stopped as well.
        (jumped.abs() >= JUMP_MIN).then_some(NodeFault::ClockJumped(jumped))
    }

    /// Forgets the last check, after a period without checks.
    pub fn reset(&mut self) {
        self.last = None;
    }
}

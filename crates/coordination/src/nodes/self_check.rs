//! Self-checks of a node: it detects its own pauses, clock jumps and isolation before it acts.
//!
//! A process that was stopped for ten seconds wakes up believing that no time has passed. The others have sent its traffic
//! elsewhere by then, perhaps its leases have ended, and seen from inside it is *they* who were silent. So a node looks at
//! itself first, at each of its own heartbeats: did I sleep longer than I wanted, did my clock jump, does any other node
//! hear me?

use outrigger_kernel::{Mono, Wall};
use std::time::Duration;

/// What is wrong with this node itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    /// It did not run for so long: stopped, swapped out, a machine that slept.
    Paused(Duration),
    /// Its wall clock was set by so many milliseconds.
    ClockJumped(i64),
    /// Others are there, and none of them has heard it for so long.
    Unheard(Duration),
}

impl NodeFault {
    /// One word for it.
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

/// A clock that is slewed moves by 0.05 %; one that moves so far from one check to the next was set.
const JUMP_MIN: i64 = 250;

impl ClockCheck {
    /// For a node that means to look every `interval`, or more often.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        Self { interval, last: None }
    }

    /// Compares the clocks. A pause is more than one interval longer than meant.
    pub fn check(&mut self, wall: Wall, now: Mono) -> Option<NodeFault> {
        let (then, wall_then) = self.last.replace((now, wall))?;
        let passed = now.since(then);
        let by_wall = i64::try_from(wall.0).ok()?.checked_sub(i64::try_from(wall_then.0).ok()?)?;
        let jumped = by_wall.checked_sub(i64::try_from(passed.as_millis()).ok()?)?;
        if passed > self.interval * 2 {
            return Some(NodeFault::Paused(passed.saturating_sub(self.interval)));
        }
        // A machine that slept: its monotonic clock may have slept as well.
        (jumped.abs() >= JUMP_MIN).then_some(NodeFault::ClockJumped(jumped))
    }

    /// There was no need to look for a while.
    pub fn rest(&mut self) {
        self.last = None;
    }
}

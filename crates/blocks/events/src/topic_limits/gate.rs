//! Admits the publishers of one bounded topic in this process, makes them wait, or refuses them.
//!
//! The gate knows the last measurement, and what it has admitted that this may lack. Their sum is too high if consumers have gone on
//! meanwhile. So only a measurement refuses a publisher, and the sum only makes it wait for the next one.

use super::rules::{Bound, Load, Usage};
use crate::{
    error::PublishError,
    tables::limits::{TopicLimit, WhenFull},
};
use outrigger_kernel::{Deadline, World, within};
use parking_lot::Mutex;
use std::{fmt, sync::Arc};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Most publishers that wait for one topic, and most bytes of their messages. They hold connections and memory that other topics need.
const WAITING_PUBLISHERS_MAX: usize = 256;
const WAITING_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Whether a publisher waits for a full topic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// If the limit says so.
    AsChosen,
    /// In any case, as a transaction does.
    Waits,
}

pub(super) struct Gate {
    pub(super) limit: TopicLimit,
    /// Cancelled when the limit is changed or removed.
    pub(super) replaced: CancellationToken,
    /// Asks the monitor for a measurement.
    pub(super) measurement_wanted: Notify,
    measured: Notify,
    /// Held by the first of the waiting publishers. Tokio's lock is fair, so they go on in the order of their arrival.
    turn: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` until the first measurement.
    usage: Option<Usage>,
    /// What was admitted, and may be missing from `usage`.
    unmeasured: Load,
    /// The part of that whose commit has ended, so that a measurement which begins now has it.
    ended: Load,
    waiting_publishers: usize,
    waiting_bytes: u64,
}

/// Why a publisher is not admitted now.
#[derive(Clone, Copy)]
enum Obstacle {
    /// The topic was measured at this limit.
    Full(Bound),
    /// It may have reached this limit since.
    MayBeFull(Bound),
    /// It has not been measured yet.
    Unmeasured,
    /// Others have come first.
    Queue,
}

impl From<Obstacle> for PublishError {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::Full(bound) | Obstacle::MayBeFull(bound) => {
                Self::TopicFull(format!("the topic has reached its limit {bound}"))
            }
            Obstacle::Queue => Self::TopicFull("other publishers wait for room in it".to_owned()),
            Obstacle::Unmeasured => {
                Self::TopicFull("the topic has a limit, and is still being measured".to_owned())
            }
        }
    }
}

impl Gate {
    pub(super) fn new(limit: TopicLimit, replaced: CancellationToken) -> Self {
        Self {
            limit,
            replaced,
            measurement_wanted: Notify::new(),
            measured: Notify::new(),
            turn: tokio::sync::Mutex::new(()),
            state: Mutex::default(),
        }
    }

    /// Admits `load` as soon as there is room, but not after `until`.
    ///
    /// A topic below its limit admits a load of any size, or a large bulk could wait for ever.
    pub(super) async fn admit(
        self: &Arc<Self>,
        world: &dyn World,
        load: Load,
        patience: Patience,
        until: Deadline,
    ) -> Result<Admission, PublishError> {
        let waits = patience == Patience::Waits || self.limit.when_full() == WhenFull::Wait;
        let _place = {
            let mut state = self.state.lock();
            let obstacle = match self.obstacle(&state) {
                Some(obstacle) => obstacle,
                None if state.waiting_publishers > 0 => Obstacle::Queue,
                None => return Ok(self.enter(&mut state, load)),
            };

            let is_refused = matches!(obstacle, Obstacle::Full(_)) && !waits;
            let is_crowded = state.waiting_publishers >= WAITING_PUBLISHERS_MAX
                || state.waiting_bytes >= WAITING_BYTES_MAX;
            if is_refused || is_crowded {
                return Err(obstacle.into());
            }
            state.waiting_publishers += 1;
            state.waiting_bytes += load.bytes;
            PlaceInQueue { gate: self, bytes: load.bytes }
        };

        match within(world, until, self.wait_for_room(load, waits)).await {
            Ok(admitted) => admitted,
            Err(_) => Err(self.obstacle(&self.state.lock()).unwrap_or(Obstacle::Queue).into()),
        }
    }

    async fn wait_for_room(
        self: &Arc<Self>,
        load: Load,
        waits: bool,
    ) -> Result<Admission, PublishError> {
        let _turn = self.turn.lock().await;
        loop {
            // Before the check, so that no measurement after it is missed.
            let measured = self.measured.notified();
            {
                let mut state = self.state.lock();
                match self.obstacle(&state) {
                    None => return Ok(self.enter(&mut state, load)),
                    Some(full @ Obstacle::Full(_)) if !waits => return Err(full.into()),
                    // The monitor measures when a consumer has gone on.
                    Some(Obstacle::Full(_)) => {}
                    Some(_) => self.measurement_wanted.notify_one(),
                }
            }
            measured.await;
        }
    }

    fn obstacle(&self, state: &State) -> Option<Obstacle> {
        let Some(usage) = state.usage else { return Some(Obstacle::Unmeasured) };
        if let Some(bound) = self.limit.reached_by(usage) {
            return Some(Obstacle::Full(bound));
        }
        let estimate = Usage { load: usage.load + state.unmeasured, ..usage };
        self.limit.reached_by(estimate).map(Obstacle::MayBeFull)
    }

    fn enter(self: &Arc<Self>, state: &mut State, load: Load) -> Admission {
        state.unmeasured = state.unmeasured + load;
        Admission { gate: Arc::clone(self), load }
    }

    pub(super) fn has_waiting_publishers(&self) -> bool {
        self.state.lock().waiting_publishers > 0
    }

    /// The admitted load that a measurement includes if it begins now.
    pub(super) fn ended(&self) -> Load {
        self.state.lock().ended
    }

    /// Takes a measurement that has begun when [`Gate::ended`] was `included`.
    pub(super) fn set_usage(&self, usage: Usage, included: Load) {
        let mut state = self.state.lock();
        state.usage = Some(usage);
        state.unmeasured = state.unmeasured - included;
        state.ended = state.ended - included;
        self.measured.notify_waiters();
    }
}

/// Counts a publisher as waiting until it is dropped.
struct PlaceInQueue<'a> {
    gate: &'a Gate,
    bytes: u64,
}

impl Drop for PlaceInQueue<'_> {
    fn drop(&mut self) {
        let mut state = self.gate.state.lock();
        state.waiting_publishers -= 1;
        state.waiting_bytes -= self.bytes;
    }
}

/// Room for some messages in a topic with a limit. It is to be kept until their commit has ended.
#[must_use]
pub struct Admission {
    gate: Arc<Gate>,
    load: Load,
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut state = self.gate.state.lock();
        state.ended = state.ended + self.load;
    }
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Admission({:?})", self.load)
    }
}

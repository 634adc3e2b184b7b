//! The wait queue of a bulkhead: priority by criticality, CoDel and adaptive LIFO, as a pure state machine.
//!
//! Each criticality has eight lanes, by cohort; the highest criticality that has a waiter is served first. Within it:
//!
//! * usually the call that has waited longest is next, whatever its cohort;
//! * *under pressure*, when the queue has not been empty for a whole `interval`, the newest call of the highest lane is
//!   next, and no call but critical-plus waits longer than `target`, or than a call takes. A queue that never empties
//!   only adds delay, and serving it in order serves exactly the calls that are about to time out;
//! * while calls are being *shed* on arrival the same holds, but of the calls with that wait limit the oldest of the
//!   highest lane is next: hardly more calls arrive than can be served, and an overtaken call would be lost.
//!
//! A full queue evicts the oldest call of the lowest lane below the new call's criticality; under pressure, of the
//! lowest lane up to the new call's own.
//!
//! Everything is decided under the queue's lock, so a waiter that leaves is either still queued or has its result.
//!
//! Source: CoDel (Nichols and Jacobson 2012) in the form for servers with adaptive last-in-first-out of Maurer, "Fail at
//! Scale", ACM Queue 2015.

use super::RefusalReason;
use crate::{Criticality, Rank};
use futures_channel::oneshot::{Receiver, Sender, channel};
use outrigger_kernel::Mono;
use std::{collections::VecDeque, ops::Range, time::Duration};

/// The number of lanes per criticality.
const LANES_PER_CLASS: usize = 8;
const LANES: usize = Criticality::COUNT * LANES_PER_CLASS;

/// The result of waiting: a permit, or the reason for the rejection.
pub(super) type Answer = Result<(), RefusalReason>;

/// A queued call. A cancelled call stays in its lane and is skipped.
#[derive(Debug)]
struct Waiting {
    since: Mono,
    until: Mono,
    answer: Sender<Answer>,
}

#[derive(Debug)]
pub(super) struct Queue {
    lanes: [VecDeque<Waiting>; LANES],
    waiting: usize,
    /// Since when the queue has not been empty.
    busy_since: Option<Mono>,
    max: usize,
    target: Duration,
    interval: Duration,
}

impl Waiting {
    fn is_waiting(&self) -> bool {
        !self.answer.is_canceled()
    }
}

/// The lanes of a criticality.
fn lanes(class: usize) -> Range<usize> {
    class * LANES_PER_CLASS..(class + 1) * LANES_PER_CLASS
}

/// The result of [`Queue::grant`].
pub(super) struct GrantOutcome {
    /// Whether a call got the permit.
    pub(super) granted: bool,
    /// How many calls were rejected on the way.
    pub(super) refused: usize,
}

/// Which call of a criticality is served next.
#[derive(Clone, Copy)]
enum Order {
    /// The oldest of all lanes, while there is no pressure.
    Arrival,
    OldestOfHighestLane,
    NewestOfHighestLane,
}

impl Queue {
    pub(super) fn new(max: u32, target: Duration, interval: Duration) -> Self {
        Self {
            lanes: Default::default(),
            waiting: 0,
            busy_since: None,
            max: usize::try_from(max).unwrap_or(usize::MAX),
            target,
            interval,
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    fn under_pressure(&self, now: Mono) -> bool {
        self.busy_since.is_some_and(|since| now.since(since) >= self.interval)
    }

    /// Queues a call until `until` at most. Returns its receiver and the number of evicted calls, or `None` if there is
    /// no room.
    pub(super) fn push(
        &mut self,
        rank: Rank,
        now: Mono,
        until: Mono,
    ) -> Option<(Receiver<Answer>, usize)> {
        let lane = rank.index() * LANES / Rank::COUNT;
        let mut evicted = 0;
        if self.waiting >= self.max {
            let evictable_lanes =
                if self.under_pressure(now) { lane + 1 } else { lane - lane % LANES_PER_CLASS };
            let victim = self.oldest_below(evictable_lanes)?;
            self.settle(victim, Err(RefusalReason::Full));
            evicted = 1;
        }

        if self.waiting == 0 {
            self.busy_since = Some(now);
        }
        self.waiting += 1;
        let (answer, result) = channel();
        let queued = &mut self.lanes[lane];
        if queued.len() >= self.max.saturating_mul(2).max(16) {
            queued.retain(Waiting::is_waiting);
        }
        queued.push_back(Waiting { since: now, until, answer });
        Some((result, evicted))
    }

    /// Removes the oldest call of the lowest non-empty lane below `lanes`.
    fn oldest_below(&mut self, lanes: usize) -> Option<Waiting> {
        let mut below = self.lanes[..lanes.min(LANES)].iter_mut();
        below.find_map(|lane| std::iter::from_fn(|| lane.pop_front()).find(Waiting::is_waiting))
    }

    /// Grants a permit to the next call and rejects expired calls on the way. `shedding` counts as pressure;
    /// `service` is the typical duration of a call.
    pub(super) fn grant(&mut self, now: Mono, shedding: bool, service: Duration) -> GrantOutcome {
        let pressure_limit =
            (shedding || self.under_pressure(now)).then(|| self.target.max(service));
        let mut refused = 0;
        for class in (0..Criticality::COUNT).rev() {
            // Critical-plus is served before all others, so its wait is not caused by a standing queue.
            let exempt = class == Criticality::CriticalPlus.index() || self.target.is_zero();
            let longest =
                if exempt { Duration::MAX } else { pressure_limit.unwrap_or(self.interval) };
            let is_late = |call: &Waiting| now >= call.until || now.since(call.since) >= longest;

            // Under pressure the oldest calls would otherwise stay at the front until their callers give up.
            for lane in lanes(class) {
                let is_over = |call: &mut Waiting| !call.is_waiting() || is_late(call);
                while let Some(call) = self.lanes[lane].pop_front_if(is_over) {
                    refused += usize::from(call.is_waiting());
                    self.settle(call, Err(RefusalReason::Waited));
                }
            }

            let order = match pressure_limit {
                None => Order::Arrival,
                Some(_) if shedding && !exempt => Order::OldestOfHighestLane,
                Some(_) => Order::NewestOfHighestLane,
            };
            while let Some(call) = self.take(class, order) {
                if !call.is_waiting() {
                    continue;
                }
                let late = is_late(&call);
                self.settle(call, if late { Err(RefusalReason::Waited) } else { Ok(()) });
                if !late {
                    return GrantOutcome { granted: true, refused };
                }
                refused += 1;
            }
        }
        GrantOutcome { granted: false, refused }
    }

    /// Removes the next call of a criticality.
    fn take(&mut self, class: usize, order: Order) -> Option<Waiting> {
        let lanes = self.lanes[lanes(class)].iter_mut();
        match order {
            Order::OldestOfHighestLane => lanes.rev().find_map(VecDeque::pop_front),
            Order::NewestOfHighestLane => lanes.rev().find_map(VecDeque::pop_back),
            Order::Arrival => {
                let queued = lanes.filter(|lane| !lane.is_empty());
                queued.min_by_key(|lane| lane.front().map(|call| call.since))?.pop_front()
            }
        }
    }

    /// Sends a dequeued call its result. A cancelled call was already counted when it left.
    fn settle(&mut self, call: Waiting, answer: Answer) {
        if call.answer.send(answer).is_ok() {
            self.left();
        }
    }

    /// Counts that a call has stopped waiting.
    pub(super) fn left(&mut self) {
        self.waiting = self.waiting.saturating_sub(1);
        if self.waiting == 0 {
            self.busy_since = None;
        }
    }
}

//! The wait queue of a bulkhead: priority by criticality, CoDel and adaptive LIFO, as a pure state machine.
//!
//! Eight lines for each criticality, by cohort; the highest criticality that has a waiter is served first. Within it:
//!
//! * usually the one that has waited longest is next, whatever the cohort;
//! * *under pressure*, when the queue has not been empty for a whole `interval`, the newest of the highest line is next, and
//!   no call but critical-plus waits longer than `target`, or than a call takes. A queue that never empties gives nothing
//!   but delay, and serving it in order means to serve exactly those whose time is nearly over;
//! * while calls are being *shed* on arrival the same holds, but of those who may wait no longer than that the oldest of the
//!   highest line is next: hardly more come in than can be served, and a call that a newer one overtakes is lost.
//!
//! When it is full, room is made by the oldest of the lowest line below the newcomer's criticality, and under pressure below
//! its cohort or beside it.
//!
//! All is decided under the lock of the queue, so a waiter that leaves is either still in line or has its answer.
//!
//! Source: CoDel (Nichols and Jacobson 2012) in the form for servers with adaptive last-in-first-out of Maurer, "Fail at
//! Scale", ACM Queue 2015.

use super::Why;
use crate::{Criticality, Rank};
use futures_channel::oneshot::{Receiver, Sender, channel};
use outrigger_kernel::Mono;
use std::{collections::VecDeque, ops::Range, time::Duration};

/// How many lines a class has.
const BANDS: usize = 8;
const LINES: usize = Criticality::COUNT * BANDS;

/// What becomes of a call that waits: a permit, or none.
pub(super) type Answer = Result<(), Why>;

/// A call in line. One that has left still stands there and is passed over.
#[derive(Debug)]
struct Waiting {
    since: Mono,
    until: Mono,
    answer: Sender<Answer>,
}

#[derive(Debug)]
pub(super) struct Queue {
    lines: [VecDeque<Waiting>; LINES],
    waiting: usize,
    /// Since when there has been a call waiting.
    busy_since: Option<Mono>,
    max: usize,
    target: Duration,
    interval: Duration,
}

impl Waiting {
    fn is_there(&self) -> bool {
        !self.answer.is_canceled()
    }
}

/// The lines of a class.
fn lines(class: usize) -> Range<usize> {
    class * BANDS..(class + 1) * BANDS
}

impl Queue {
    pub(super) fn new(max: u32, target: Duration, interval: Duration) -> Self {
        Self {
            lines: Default::default(),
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

    fn pressed(&self, now: Mono) -> bool {
        self.busy_since.is_some_and(|since| now.since(since) >= self.interval)
    }

    /// Lines a call up until `until` at most. How many had to make room, or `None` when there was none to be made.
    pub(super) fn push(
        &mut self,
        rank: Rank,
        now: Mono,
        until: Mono,
    ) -> Option<(Receiver<Answer>, usize)> {
        let line = rank.index() * LINES / Rank::COUNT;
        let mut evicted = 0;
        if self.waiting >= self.max {
            let own = if self.pressed(now) { line + 1 } else { line - line % BANDS };
            let victim = self.oldest_below(own)?;
            self.settle(victim, Err(Why::Full));
            evicted = 1;
        }
        if self.waiting == 0 {
            self.busy_since = Some(now);
        }
        self.waiting += 1;
        let (answer, answered) = channel();
        let standing = &mut self.lines[line];
        if standing.len() >= self.max.saturating_mul(2).max(16) {
            standing.retain(Waiting::is_there);
        }
        standing.push_back(Waiting { since: now, until, answer });
        Some((answered, evicted))
    }

    /// The first in the lowest of these lines.
    fn oldest_below(&mut self, lines: usize) -> Option<Waiting> {
        let mut below = self.lines[..lines.min(LINES)].iter_mut();
        below.find_map(|line| std::iter::from_fn(|| line.pop_front()).find(Waiting::is_there))
    }

    /// Grants the next one its permit. Those whose time is up on the way there are refused; their number comes with it.
    /// `shedding` is as good as pressure; `service` is what a call takes.
    pub(super) fn grant(&mut self, now: Mono, shedding: bool, service: Duration) -> (bool, usize) {
        let pressed = (shedding || self.pressed(now)).then(|| self.target.max(service));
        let mut refused = 0;
        for class in (0..Criticality::COUNT).rev() {
            // The first class is served before all others; what keeps it waiting is not a queue of its own making.
            let spared = class == Criticality::CriticalPlus.index() || self.target.is_zero();
            let longest = if spared { Duration::MAX } else { pressed.unwrap_or(self.interval) };
            let is_late = |one: &Waiting| now >= one.until || now.since(one.since) >= longest;
            // Under pressure the oldest would otherwise stand at the front until their callers give up.
            for line in lines(class) {
                let is_over = |one: &mut Waiting| !one.is_there() || is_late(one);
                while let Some(one) = self.lines[line].pop_front_if(is_over) {
                    refused += usize::from(one.is_there());
                    self.settle(one, Err(Why::Waited));
                }
            }
            while let Some(one) = self.take(class, shedding && !spared, pressed.is_some()) {
                if !one.is_there() {
                    continue;
                }
                let late = is_late(&one);
                self.settle(one, if late { Err(Why::Waited) } else { Ok(()) });
                if !late {
                    return (true, refused);
                }
                refused += 1;
            }
        }
        (false, refused)
    }

    /// Under pressure the newest of the highest line of a class that has any, or `in_order` the oldest of it; otherwise the
    /// oldest of all its lines.
    fn take(&mut self, class: usize, in_order: bool, pressed: bool) -> Option<Waiting> {
        let lines = &mut self.lines[lines(class)];
        if pressed {
            let next = if in_order { VecDeque::pop_front } else { VecDeque::pop_back };
            return lines.iter_mut().rev().find_map(next);
        }
        let standing = lines.iter_mut().filter(|line| !line.is_empty());
        standing.min_by_key(|line| line.front().map(|one| one.since))?.pop_front()
    }

    /// Tells a call that is no longer in line what became of it. One that has left was counted then.
    fn settle(&mut self, one: Waiting, answer: Answer) {
        if one.answer.send(answer).is_ok() {
            self.left();
        }
    }

    /// A call waits no longer.
    pub(super) fn left(&mut self) {
        self.waiting = self.waiting.saturating_sub(1);
        if self.waiting == 0 {
            self.busy_since = None;
        }
    }
}

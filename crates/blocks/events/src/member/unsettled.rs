//! A consumer's deliveries from their start until their verdicts are committed, kept for the next dispatcher to adopt.

use crate::{
    StartOrder,
    consumer::{Consumer, Delivery, Offer, Survivor, Verdict},
    delivery::outcome_of,
};
use bytes::Bytes;
use foldhash::fast::FixedState;
use futures_util::{
    FutureExt,
    future::{Shared, join_all},
};
use outrigger_kernel::{BoxFuture, Wall, World};
use outrigger_keyspace::Stamp;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Wraps a consumer. A delivery is cancelled when neither its dispatcher nor this has it any more.
pub(crate) struct Unsettled {
    id: u64,
    consumer: Arc<dyn Consumer>,
    timeout: Duration,
    world: Arc<dyn World>,
    /// No delivery is dropped under this lock, since that runs code of the consumer.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// See [`Offer`]; `None` unless the dispatcher reports its commits, which releases before 0.3 do not. Nothing is kept then.
    reads_since: Option<Wall>,
    /// The seed is fixed, so that a simulation is repeatable. Clients do not choose stamps.
    attempts: HashMap<Stamp, Attempt, FixedState>,
    /// Ends the task that runs the deliveries between two dispatchers.
    carrying: Option<DropGuard>,
}

impl State {
    /// The attempts in the order of the topic.
    fn in_order(&self) -> impl Iterator<Item = (&Stamp, &Attempt)> {
        let mut attempts: Vec<_> = self.attempts.iter().collect();
        attempts.sort_unstable_by_key(|(stamp, _)| **stamp);
        attempts.into_iter()
    }
}

struct Attempt {
    number: u32,
    /// The delivery, and the place of the message in it.
    verdicts: Shared<BoxFuture<'static, Arc<[Verdict]>>>,
    index: usize,
}

impl Unsettled {
    /// For a `consumer` that has `timeout` for each delivery.
    pub(super) fn new(
        consumer: Arc<dyn Consumer>,
        timeout: Duration,
        world: Arc<dyn World>,
    ) -> Self {
        Self { id: world.random(), consumer, timeout, world, state: Mutex::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.lock().attempts.is_empty()
    }

    /// Runs the deliveries, whose dispatcher has ended, until the next one answers the offer.
    pub(super) fn carry_on(&self) {
        let mut state = self.state.lock();
        let answered = CancellationToken::new();
        let all_verdicts = join_all(state.in_order().map(|(_, attempt)| attempt.verdicts.clone()));
        state.carrying = Some(answered.clone().drop_guard());
        let carrying = answered.run_until_cancelled_owned(all_verdicts).map(drop);
        drop(self.world.spawn("events without a dispatcher", Box::pin(carrying)));
    }

    /// Gives up all deliveries, and keeps no more until the next dispatcher.
    pub(super) fn clear(&self) {
        let _cancelled = std::mem::take(&mut *self.state.lock());
    }
}

impl Consumer for Unsettled {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        let consumer = Arc::clone(&self.consumer);
        let world = Arc::clone(&self.world);
        let attempts: Vec<_> =
            batch.iter().map(|delivery| (delivery.stamp, delivery.attempt)).collect();
        let timeout = self.timeout;
        let count = batch.len();
        let work = async move {
            let Some(deadline) = batch.first().map(|delivery| delivery.deadline) else {
                return Arc::default();
            };
            outcome_of(&*world, &*consumer, timeout, deadline, batch).await.verdicts(count).into()
        };

        let verdicts = work.boxed().shared();
        let mut state = self.state.lock();
        if state.reads_since.is_some() {
            for (index, (stamp, number)) in attempts.into_iter().enumerate() {
                state.attempts.insert(stamp, Attempt { number, verdicts: verdicts.clone(), index });
            }
        }
        Box::pin(verdicts.map(|verdicts| verdicts.to_vec()))
    }

    fn start_order(&self) -> Option<&StartOrder> {
        self.consumer.start_order()
    }

    fn record_expired(&self, data: &Bytes) -> bool {
        self.consumer.record_expired(data)
    }
}

impl Survivor for Unsettled {
    fn id(&self) -> u64 {
        self.id
    }

    fn process(&self) -> Option<&str> {
        None
    }

    fn offer(&self) -> Option<Offer> {
        let state = self.state.lock();
        // A released message may have gone to another consumer since.
        let is_released = |attempt: &Attempt| {
            attempt
                .verdicts
                .peek()
                .is_some_and(|verdicts| verdicts[attempt.index] == Verdict::Release)
        };
        let attempts = state.in_order().filter(|(_, attempt)| !is_released(attempt));
        let attempts = attempts.map(|(stamp, attempt)| (*stamp, attempt.number)).collect();
        let reads_since = state.reads_since.unwrap_or_default();
        state.carrying.is_some().then_some(Offer { reads_since, attempts })
    }

    fn adopt(&self, reads_since: Wall, stamps: Vec<Stamp>) -> Vec<BoxFuture<'static, Verdict>> {
        let mut offered = std::mem::take(&mut *self.state.lock());
        let mut state = self.state.lock();
        state.reads_since = Some(reads_since);

        let verdict = |stamp| {
            let Some(attempt) = offered.attempts.remove(&stamp) else {
                return std::future::ready(Verdict::Release).boxed();
            };
            let verdicts = attempt.verdicts.clone();
            let index = attempt.index;
            state.attempts.insert(stamp, attempt);
            verdicts.map(move |verdicts| verdicts[index].clone()).boxed()
        };
        stamps.into_iter().map(verdict).collect()
    }

    fn forget(&self, stamps: Vec<Stamp>) {
        let mut state = self.state.lock();
        let _over: Vec<_> = stamps.iter().map(|stamp| state.attempts.remove(stamp)).collect();
        drop(state);
    }
}

#[cfg(test)]
mod tests {
    use super::{Attempt, State};
    use futures_util::FutureExt;
    use outrigger_keyspace::Stamp;
    use proptest::prelude::*;

    fn ascending_stamps() -> Vec<Stamp> {
        (250..270).flat_map(|revision| (0..3).map(move |index| Stamp { revision, index })).collect()
    }

    proptest! {
        #[test]
        fn attempts_are_listed_in_the_order_of_the_topic(stamps in Just(ascending_stamps()).prop_shuffle()) {
            let mut state = State::default();
            for stamp in stamps {
                let verdicts = std::future::pending().boxed().shared();
                state.attempts.insert(stamp, Attempt { number: 1, verdicts, index: 0 });
            }
            let listed: Vec<_> = state.in_order().map(|(stamp, _)| *stamp).collect();
            prop_assert_eq!(listed, ascending_stamps());
        }
    }
}

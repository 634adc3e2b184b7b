//! The runner, the task that drives one instance: it collects new events, has a worker run the turn, and commits the
//! result.
//!
//! ```text
//!   signals, inbox --> ticket --> turn by a worker --> conclude (pure) --> one commit --> activities, messages
//!        ^                                                                                     |
//!        '-------------------------------------------------------------------------------------'
//! ```
//!
//! A runner exits when its instance waits, for whatever reason, and the next signal starts another. So a waiting
//! instance takes no memory.
//!
//! Any process may have a runner for an instance, to create it, apply a control event or store an activity's result.
//! Only the owner of the slot runs turns and starts activities, unless it has offered them to the others.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | the main loop |
//! | `state.rs`, `loaded.rs` | what a runner knows |
//! | `load.rs` | reading an instance, its history and its inbox |
//! | `start.rs` | creating an instance |
//! | `flow.rs` | queueing it for the limits of its key |
//! | `summary.rs` | what a search needs to know of a turn |
//! | `control.rs` | terminating, suspending and resuming; what follows the end |
//! | `turns.rs` | a turn, from its events to its commit |
//! | `dispatch.rs` | finding a worker that can run a turn |
//! | `activities.rs` | claiming and starting the instance's activities |
//! | `declines.rs` | work that the workers lack the code for |
//! | `remote.rs` | an activity that another app has requested |
//! | `unawaited.rs` | activities that outlive their run |
//! | `repairs.rs` | what a retry needs before and after it |
//! | `save.rs`, `announce.rs` | what is stored with a turn |
//! | `commit.rs` | commits |
//! | `attempt.rs`, `queues.rs` | the tasks that signal runners: an activity on a worker; a queue for tickets |

mod activities;
mod announce;
mod attempt;
mod commit;
mod control;
mod declines;
mod dispatch;
mod flow;
mod load;
mod loaded;
mod queues;
mod remote;
mod repairs;
mod save;
mod start;
mod state;
mod summary;
mod turns;
mod unawaited;

use crate::{
    hub::{Hub, Mailbox},
    record::{Instance, Sealed},
    vault::Lack,
    workers::SMALL_BYTES,
};
use outrigger_kernel::{Deadline, sandbox::InFlight, within};
use outrigger_keyspace::StoreFault;
use outrigger_work::LoopBackoff;
use state::{Next, Runner};
use std::{sync::Arc, time::Duration};

/// How long a waiting instance stays in memory, if the cache has room for it.
const LINGER: Duration = Duration::from_secs(1);
/// The same for a durable function with a long history. Reading that again would be most of the cost of its next step.
const LONG_LINGER: Duration = Duration::from_secs(60);
/// The size of a runner apart from its events, for the cache.
const RUNNER_BYTES: usize = 16 << 10;
/// The delay before a retry after a store error.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// What that grows to while one of several stores is down.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// Starts the runner of `instance`.
pub(crate) fn spawn_runner(hub: &Arc<Hub>, instance: &str, mailbox: Mailbox) {
    let mut runner = Runner::new(Arc::clone(hub), instance, mailbox);
    // An `async fn` that took the runner by value would have room for it twice.
    drop(hub.world().spawn("workflow", Box::pin(async move { runner.run().await })));
}

impl Runner {
    async fn run(&mut self) {
        loop {
            while let Ok(signal) = self.signals.try_recv() {
                self.handle(*signal);
            }

            let in_flight = InFlight::new(&**self.hub.world(), "a turn of a workflow");
            let next = self.step().await;
            drop(in_flight);
            self.reading = None;
            self.pace = None;
            self.failures = if next.is_ok() { 0 } else { self.failures.saturating_add(1) };
            match next {
                Ok(Next::Again) => {}
                Ok(Next::Wait) if self.wait().await => return,
                Ok(Next::Wait) => {}
                // Results of activities exist only here, so they keep the runner.
                Err(fault) if Lack::of(&fault).is_some() && self.results.is_empty() => {
                    if self.give_up(&fault) {
                        return;
                    }
                }
                Err(fault) => self.recover(fault).await,
            }
        }
    }

    /// Its rare branches are boxed, since the future of every runner has room for the largest one.
    async fn step(&mut self) -> Result<Next, StoreFault> {
        if self.is_stale {
            self.refresh().await?;
        }
        if self.loaded.is_none() && self.inbox.request.is_some() {
            return Box::pin(self.serve()).await;
        }
        self.pass_on_reports().await?;
        if self.creating.is_none() && self.has_start_request() {
            return Box::pin(self.begin()).await;
        }

        Sealed::refuse(self.record().and_then(|record| record.sealed.as_deref()))?;
        self.screen_inbox().await?;
        if self.record().is_none_or(Instance::has_ended) {
            return Box::pin(self.after_end()).await;
        }
        self.terminate_if_cancelled();
        if !self.inbox.controls.is_empty()
            && let Some(next) = Box::pin(self.apply_control()).await?
        {
            return Ok(next);
        }
        if let Some(next) = self.enter_flow().await? {
            return Ok(next);
        }
        if self.record().is_some_and(|record| !record.unsent().is_empty())
            && let Some(next) = Box::pin(self.send_requests()).await?
        {
            return Ok(next);
        }
        if self.results.iter().any(|result| result.is_unknown)
            && let Some(next) = Box::pin(self.decline_activity()).await?
        {
            return Ok(next);
        }
        if self.record().is_some_and(|record| !record.gaps().is_empty())
            && let Some(next) = Box::pin(self.fill_gaps()).await?
        {
            return Ok(next);
        }
        if let Some(next) = self.turn().await? {
            return Ok(next);
        }
        if self.creating.is_some() {
            return self.create_without_turn().await;
        }
        if !self.results.is_empty() {
            return Box::pin(self.store_results()).await;
        }
        if !self.are_activities_settled
            && let Some(next) = Box::pin(self.start_activities()).await?
        {
            return Ok(next);
        }
        self.tidy().await
    }

    /// Waits for a signal. Returns whether the runner must exit.
    async fn wait(&mut self) -> bool {
        self.tickets.clear();
        self.overflowing.clear();
        self.losses.clear();
        self.ended_sessions.clear();

        let world = Arc::clone(self.hub.world());
        let goes_on = self.record().is_some_and(|record| !record.has_ended()) && self.is_owner();
        let cached =
            if goes_on { self.hub.cache.try_take(RUNNER_BYTES + self.bytes()) } else { None };
        let is_long_function =
            self.bytes() > SMALL_BYTES && self.record().is_some_and(|record| record.is_function);
        let linger = if is_long_function { LONG_LINGER } else { LINGER };
        let mut until = cached.as_ref().map(|_| Deadline::after(&*world, linger));
        if goes_on && let Some(reconnected) = self.reconnects_until() {
            // The runner stays, so that the worker's reconnection does not count as a new worker.
            self.invalidate();
            until = Some(reconnected);
        }

        if let Some(until) = until
            && let Ok(Some(signal)) = within(&*world, until, self.signals.recv()).await
        {
            self.handle(*signal);
            return false;
        }
        self.hub.mailboxes.retire(&self.keys.instance, &self.signals)
    }

    /// Leaves an instance that this process cannot read until it can. Returns whether the runner must exit.
    fn give_up(&mut self, fault: &StoreFault) -> bool {
        self.tickets.clear();
        self.invalidate();
        self.refuse_starts(&fault.clone().into());
        self.hub.vault.keys.add_waiting(&self.keys.engine, &self.keys.instance, fault);
        self.hub.mailboxes.retire(&self.keys.instance, &self.signals)
    }

    /// Recovers from a store error, after which the state in memory cannot be trusted.
    async fn recover(&mut self, fault: StoreFault) {
        self.tickets.clear();
        self.invalidate();
        if self.refuse_starts(&fault.clone().into()) {
            return;
        }

        // The instances of a store that is down must leave the process and its log to those of the others.
        let hub = &self.hub;
        let has_stores = hub.directory().is_mapped(hub.engine.app());
        if !has_stores || hub.share_of(&self.keys.instance).may_warn(hub.world().mono()) {
            tracing::warn!(instance = self.keys.instance, error = %fault, "the store failed for a workflow; retrying");
        }
        let longest = if has_stores { RETRY_DELAY_MAX } else { RETRY_DELAY };
        hub.world().sleep(LoopBackoff::new(RETRY_DELAY, longest).after(self.failures)).await;
    }
}

#[cfg(test)]
#[test]
fn the_future_of_a_runner_is_small() {
    fn size_of_future<'a, F>(_: impl FnOnce(&'a mut Runner) -> F) -> usize {
        size_of::<F>()
    }
    // It is copied whenever an instance wakes up.
    let bytes = size_of::<Runner>() + size_of_future(Runner::run);
    assert!(bytes < 8_000, "{bytes}");
}

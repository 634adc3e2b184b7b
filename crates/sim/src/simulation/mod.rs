//! Deterministic simulation of several nodes on one thread: time, network and scheduling follow from one seed.
//!
//! ```text
//!   Simulation --node("a")--> Node: pause, resume, kill, start, jump_wall, set_drift
//!       |                       +--process()--> Process: the World of the code under test; send to other nodes
//!       +--network()--> Network: link quality, cut, reconnect, heal
//!       +--run_for, run_until: nothing happens but in these
//! ```
//!
//! | file | what |
//! |---|---|
//! | `executor.rs` | the executor: which tasks are ready, what happens next |
//! | `node.rs` | [`Node`], and [`Process`] with its clocks, timers and tasks |
//! | `clock.rs` | clocks that drift and jump |
//! | `links.rs` | what happens to a message: [`LinkQuality`], and cut links |
//! | `network.rs` | [`Network`], which changes the links |
//! | `trace.rs` | what happened, as a number and as lines |
//!
//! The code under test needs no async runtime: it waits through wakers only, and its time and tasks come from its
//! [`outrigger_kernel::World`].
//!
//! The invariant: the same seed and the same code give the same run, step by step; [`Simulation::hash`] is then the same.
//! Code under test can break that, by iterating over a map whose order is random, or by asking another clock.

mod clock;
mod executor;
mod links;
mod network;
mod node;
#[cfg(test)]
mod tests;
mod trace;

pub use links::LinkQuality;
pub use network::Network;
pub use node::{Node, Process};

use crate::random::Stream;
use executor::Executor;
use outrigger_kernel::whole_nanos;
use std::{sync::Arc, time::Duration};

/// A simulation run. Dropping it ends all its tasks.
#[derive(Debug)]
pub struct Simulation(Arc<Executor>);

impl Simulation {
    /// Creates the run for `seed`. It begins on 2026-01-01T00:00:00Z.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Executor::new(seed))
    }

    /// Adds a machine whose first process runs at once.
    #[must_use]
    pub fn node(&self, name: &str) -> Node {
        let stream = self.stream(name);
        let index = self.0.state().add(name, stream);
        Node { core: Arc::clone(&self.0), index }
    }

    /// Controls the network.
    #[must_use]
    pub fn network(&self) -> Network {
        Network(Arc::clone(&self.0))
    }

    /// The random stream called `name`, from its start.
    #[must_use]
    pub fn stream(&self, name: &str) -> Stream {
        Stream::named(self.0.seed, name)
    }

    /// The simulated time since the start.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.0.state().now)
    }

    /// Runs the simulation for `time`.
    pub fn run_for(&self, time: Duration) {
        let _never = self.run_until(time, || false);
    }

    /// Runs until `done` returns `true`, for at most `time`. Returns whether it did.
    pub fn run_until(&self, time: Duration, mut done: impl FnMut() -> bool) -> bool {
        let time = whole_nanos(time);
        let limit = self.0.state().now.saturating_add(time);
        loop {
            if done() {
                return true;
            }
            if !self.0.step(limit) {
                return done();
            }
        }
    }

    /// Records readable trace lines from now on.
    pub fn keep_trace(&self) {
        self.0.state().trace.keep();
    }

    /// The lines since the last call.
    #[must_use]
    pub fn take_trace(&self) -> String {
        self.0.state().trace.take()
    }

    /// A hash of all events so far, in their order.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.0.state().trace.hash()
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        let mut state = self.0.state();
        // Undelivered messages refer to this world, and would keep it alive.
        let undelivered: Vec<_> = state.nodes.iter_mut().map(executor::NodeState::close).collect();
        drop(state);
        drop(undelivered);
        self.0.end_tasks(None);
    }
}

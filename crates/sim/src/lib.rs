//! # Deterministic simulation for tests: clocks, disks and networks
//!
//! | what | for |
//! |---|---|
//! | [`SimWorld`] | unit tests on tokio: its clocks follow tokio's, so that `#[tokio::test(start_paused = true)]` makes hours pass in milliseconds |
//! | [`simulation`] | several nodes on one thread, with a network between them; each may be paused, killed or have a
//! wrong clock |
//! | [`disk::SimDisk`] | a disk that loses, tears and fails writes as a real one may |
//!
//! The invariants that must hold under all faults are in `tests/invariants`, one file for each.
//!
//! The invariant: two runs with the same seed see the same random numbers.
#![forbid(unsafe_code)]

pub mod disk;
mod random;
pub mod simulation;

pub use random::Stream;

use outrigger_kernel::{
    BoxFuture, Mono, TaskHandle, Wall, World, logical::SharedClock, whole_millis, whole_nanos,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

/// A world over tokio's clock (pausable) and a seeded random stream.
#[derive(Debug)]
pub struct SimWorld {
    started: tokio::time::Instant,
    wall_start_ms: u64,
    wall_shift_ms: AtomicI64,
    stream: AtomicU64,
    hybrid: SharedClock,
}

impl SimWorld {
    /// A world that begins on 2026-01-01T00:00:00Z. Must be called inside a tokio runtime.
    #[must_use]
    pub fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self {
            started: tokio::time::Instant::now(),
            wall_start_ms: 1_767_225_600_000,
            wall_shift_ms: AtomicI64::new(0),
            stream: AtomicU64::new(seed),
            hybrid: SharedClock::new(),
        })
    }

    /// Makes the wall clock jump by `by_ms`; the monotonic clock is not affected.
    pub fn jump_wall(&self, by_ms: i64) {
        self.wall_shift_ms.fetch_add(by_ms, Ordering::SeqCst);
    }
}

impl World for SimWorld {
    fn wall(&self) -> Wall {
        let elapsed_ms = whole_millis(self.started.elapsed());
        let shift = self.wall_shift_ms.load(Ordering::SeqCst);
        Wall((self.wall_start_ms + elapsed_ms).saturating_add_signed(shift))
    }

    fn mono(&self) -> Mono {
        Mono(whole_nanos(self.started.elapsed()))
    }

    fn hybrid(&self) -> Option<&SharedClock> {
        Some(&self.hybrid)
    }

    fn random(&self) -> u64 {
        // SplitMix64 (Steele, Lea, Flood 2014): one addition per number, so concurrent draws need no lock.
        random::mix(
            self.stream.fetch_add(random::STEP, Ordering::SeqCst).wrapping_add(random::STEP),
        )
    }

    #[expect(clippy::disallowed_methods, reason = "this is a world: it is where sleeping is done")]
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    #[expect(clippy::disallowed_methods, reason = "this is a world: it is where tasks start")]
    fn spawn(&self, _name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        let handle = tokio::spawn(task).abort_handle();
        TaskHandle::new(move || handle.abort())
    }
}

//! Bulkhead settings and their defaults.

use crate::LimitSettings;
use std::time::Duration;

/// The maximum number of permits of a bulkhead.
const PERMITS_MAX: u32 = 1_000_000;
/// The maximum number of waiters of a bulkhead.
const QUEUE_MAX: u32 = 65_536;

/// The limit on calls in flight.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Concurrency {
    /// A fixed limit; clamped to 1..=1 000 000.
    Fixed(u32),
    /// A limit that adapts to the target's capacity, within bounds.
    Adaptive(LimitSettings),
}

/// Bulkhead settings.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BulkheadSettings {
    /// The limit on calls in flight.
    pub seats: Concurrency,
    /// The maximum number of waiting calls; 0 disables the queue, at most 65 536.
    pub queue_max: u32,
    /// The maximum wait of a call.
    pub wait_max: Duration,
    /// The maximum wait as a percentage of the call's remaining time; at most 100.
    pub wait_percent: u32,
    /// The maximum wait under pressure or while calls are shed, or the typical call duration if that is longer; zero
    /// disables this limit. Critical-plus calls are exempt.
    pub pressure_target: Duration,
    /// For how long the queue must not have been empty to be under pressure.
    pub pressure_interval: Duration,
    /// Whether calls of low rank are shed under overload. For servers: a client that limits itself does better with
    /// [`crate::Throttle`].
    pub sheds: bool,
}

impl Default for BulkheadSettings {
    fn default() -> Self {
        Self {
            seats: Concurrency::Adaptive(LimitSettings::default()),
            queue_max: 100,
            wait_max: Duration::from_millis(50),
            wait_percent: 10,
            pressure_target: Duration::from_millis(5),
            pressure_interval: Duration::from_millis(100),
            sheds: false,
        }
    }
}

impl BulkheadSettings {
    /// The settings for a server's incoming calls: adaptive, and shedding by rank.
    #[must_use]
    pub fn for_server() -> Self {
        Self { sheds: true, ..Self::default() }
    }

    pub(super) fn bounded(mut self) -> Self {
        if let Concurrency::Fixed(seats) = &mut self.seats {
            *seats = (*seats).clamp(1, PERMITS_MAX);
        }
        self.queue_max = self.queue_max.min(QUEUE_MAX);
        self.wait_percent = self.wait_percent.min(100);
        self
    }
}

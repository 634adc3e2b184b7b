//! [`LoopBackoff`]: the backoff of the runtime's own retry loops. The retries that users configure are [policies](crate::Retry).

use crate::Backoff;
use outrigger_kernel::{BoxFuture, World};
use std::time::Duration;

/// A backoff that doubles from one failure to the next, up to a limit. A loop names its own as a constant, and works on a copy.
///
/// Unlike a [`Backoff`], which is only the formula of a policy, it counts the failures.
#[derive(Clone, Copy, Debug)]
pub struct LoopBackoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl LoopBackoff {
    /// From `first` to `longest`.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, failures: 0 }
    }

    /// The pause after so many `failures` in a row, for a caller that counts them itself.
    #[must_use]
    pub fn after(&self, failures: u32) -> Duration {
        self.first
            .saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1)))
            .min(self.longest)
    }

    /// Counts a failure, and returns the pause after it.
    pub fn fail(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.after(self.failures)
    }

    /// Counts a failure, and waits. The wait is up to half shorter than the pause, so that loops which have failed together drift apart.
    pub fn wait(&mut self, world: &dyn World) -> BoxFuture<'static, ()> {
        let pause = self.fail();
        world.sleep(Backoff::EqualJitter { base: pause, max: pause }.delay(1, world.random()))
    }

    /// How many failures have been counted.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Begins again with the first pause.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
#[test]
fn the_backoff_doubles_up_to_its_limit() {
    let mut backoff = LoopBackoff::new(Duration::from_secs(1), Duration::from_secs(5));
    assert_eq!([(); 5].map(|()| backoff.fail().as_secs()), [1, 2, 4, 5, 5]);
    assert_eq!(backoff.after(u32::MAX).as_secs(), 5);
    backoff.reset();
    assert_eq!(backoff.fail().as_secs(), 1);
}

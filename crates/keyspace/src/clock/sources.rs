//! The time of a store on one machine, and that of a runtime. Both are the host's clock for as long as that is right.

use super::{Reading, STEP_GRACE_PERIOD, TOLERANCE, TrackedClock, gate::Gate};
use crate::{KeySpace, Space};
use outrigger_kernel::{Mono, Retimed, TimeSource, Wall, World};
use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

/// How long a reference is used without a new reading. In between, telling the time takes no lock.
const REFRESH_INTERVAL: Duration = Duration::from_millis(50);

/// A clock against which the host's is checked.
#[derive(Debug, Default)]
struct Reference {
    clock: TrackedClock,
    /// An uptime.
    fresh_until_ns: AtomicU64,
}

impl Reference {
    fn now_us(&self, host: &dyn World, refresh: impl FnOnce(&TrackedClock, Mono)) -> u64 {
        let uptime = host.uptime();
        if uptime.0 >= self.fresh_until_ns.load(Relaxed) || !self.clock.is_known() {
            refresh(&self.clock, uptime);
            self.fresh_until_ns.store(uptime.plus(REFRESH_INTERVAL).0, Relaxed);
        }
        let own_us = host.wall_us();
        match self.clock.now(uptime) {
            Some(time) if time.distance(Wall(own_us / 1_000)) > TOLERANCE => time.now_us(host),
            _ => own_us,
        }
    }
}

/// The host's clock, without the steps that last less than [`STEP_GRACE_PERIOD`].
#[derive(Debug, Default)]
pub struct StepFilter(Reference);

impl TimeSource for StepFilter {
    fn now_us(&self, host: &dyn World) -> u64 {
        self.0
            .now_us(host, |clock, uptime| clock.steer(Reading::of(host), uptime, STEP_GRACE_PERIOD))
    }
}

/// The time of a store. It goes on while the store is unreachable; before the first contact it is the host's.
#[derive(Debug, Default)]
pub struct StoreTime {
    engine: OnceLock<Weak<dyn KeySpace>>,
    reference: Reference,
}

impl StoreTime {
    /// Has `world` go by the time of `engine`, and returns their space. The engine must have another world.
    pub fn attach(world: &Arc<Retimed<Self>>, mut engine: Arc<dyn KeySpace>) -> Space {
        world.source().engine.get_or_init(|| Arc::downgrade(&engine));
        if !engine.knows_time() {
            engine = Arc::new(Gate::new(engine, world.clone()));
        }
        Space::new(engine, world.clone())
    }
}

impl TimeSource for StoreTime {
    fn now_us(&self, host: &dyn World) -> u64 {
        self.reference.now_us(host, |clock, asked| {
            if let Some(engine) = self.engine.get().and_then(Weak::upgrade)
                && engine.knows_time()
            {
                let time = engine.now();
                clock.follow(Reading::between(asked, time, host.uptime()));
            }
        })
    }

    /// Without a store, there is no better time than the host's.
    fn is_known(&self) -> bool {
        self.reference.clock.is_known() || self.engine.get().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::{STEP_GRACE_PERIOD, StepFilter};
    use outrigger_kernel::{Retimed, World};
    use outrigger_sim::SimWorld;

    #[tokio::test(start_paused = true)]
    async fn only_a_step_that_lasts_is_followed() {
        let right = SimWorld::new(1);
        let host = SimWorld::new(1);
        let filtered = Retimed::new(host.clone(), StepFilter::default());
        for step_ms in [0, 86_400_000, -86_400_000, -5_000, 5_000, 86_400_000] {
            host.jump_wall(step_ms);
            for _ in 0..4 {
                assert_eq!(filtered.wall(), right.wall());
                host.sleep(STEP_GRACE_PERIOD / 4).await;
            }
        }
        assert_eq!(filtered.wall(), host.wall());
    }
}

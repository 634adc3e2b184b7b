//! Slow start for many subscriptions that open together.
//!
//! With a backlog, each fills its window at once: thousands of connections to an app that has just started, which also starve the
//! subscriptions that are still opening. So they share a limit, which doubles for a few seconds and then ends.

use crate::{Consumer, Delivery, Verdict};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, World};
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Concurrent deliveries at first. Up to as many subscriptions start without a limit.
const INITIAL: usize = 32;
const STEPS: u32 = 8;
const STEP: Duration = Duration::from_millis(500);

/// The shared limit for this number of `subscriptions` that open now, if they need one.
pub(super) fn limit(world: &Arc<dyn World>, subscriptions: usize) -> Option<Arc<Semaphore>> {
    let limit = (subscriptions > INITIAL).then(|| Arc::new(Semaphore::new(0)))?;
    let growing = Arc::clone(&limit);
    let clock = Arc::clone(world);
    let grow = async move {
        for round in 0..STEPS {
            growing.add_permits(INITIAL << round.saturating_sub(1));
            clock.sleep(STEP).await;
        }
        growing.close();
    };
    drop(world.spawn("events slow start", Box::pin(grow)));
    Some(limit)
}

/// A consumer under a [`limit`].
pub(super) struct SlowStart {
    pub(super) limit: Arc<Semaphore>,
    pub(super) leaving: CancellationToken,
    pub(super) consumer: Arc<dyn Consumer>,
}

impl Consumer for SlowStart {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        if self.limit.is_closed() {
            return self.consumer.deliver(batch);
        }
        Box::pin(async move {
            tokio::select! {
                biased;
                () = self.leaving.cancelled() => vec![Verdict::Release; batch.len()],
                // An error means that the limit has ended.
                _permit = self.limit.acquire() => self.consumer.deliver(batch).await,
            }
        })
    }

    fn record_expired(&self, data: &Bytes) -> bool {
        self.consumer.record_expired(data)
    }

    fn may_receive(&self, topic: &str) -> bool {
        self.consumer.may_receive(topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use outrigger_sim::SimWorld;
    use std::sync::atomic::{AtomicUsize, Ordering};

    struct Stuck(AtomicUsize);

    impl Consumer for Stuck {
        fn deliver(&self, _: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_doubles_then_ends_and_a_stop_delivers_nothing() {
        let world: Arc<dyn World> = SimWorld::new(1);
        assert!(limit(&world, INITIAL).is_none());
        for (stops, total) in [(false, 5_000), (true, 64)] {
            let app = Arc::new(Stuck(0.into()));
            let leaving = CancellationToken::new();
            let limit = limit(&world, 1_000).unwrap();
            let slow = Arc::new(SlowStart { limit, leaving, consumer: app.clone() });
            for slow in vec![slow.clone(); 5_000] {
                drop(
                    world.spawn("test", Box::pin(async move { drop(slow.deliver(vec![]).await) })),
                );
            }

            for expected in [32, 64] {
                world.sleep(STEP * 3 / 4).await;
                assert_eq!(app.0.load(Ordering::Relaxed), expected);
            }
            if stops {
                slow.leaving.cancel();
            }
            world.sleep(STEP * STEPS).await;
            assert_eq!(app.0.load(Ordering::Relaxed), total);
        }
    }
}

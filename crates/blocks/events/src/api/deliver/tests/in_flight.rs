//! When a delivery keeps a test runtime from counting as settled.

use super::{Fixture, event, subscription};
use crate::{
    Delivery, Verdict,
    api::deliver::{
        DeliveryTarget,
        app_consumer::AppConsumer,
        delivery::{Context, NotSent, Transport},
        event::Event,
    },
};
use outrigger_kernel::{
    BoxFuture, Deadline, Mono, TaskHandle, Wall, World, sandbox::Sandbox, within,
};
use outrigger_server::trace::Trace;
use outrigger_sim::SimWorld;
use std::{net::SocketAddr, sync::Arc, time::Duration};

/// How long an attempt takes. The pause after it is several times as long.
const ATTEMPT: Duration = Duration::from_millis(10);

/// A world that counts the work in flight, as that of a test runtime does.
struct Counting {
    inner: Arc<SimWorld>,
    /// Each further reference stands for one piece of work.
    work: Arc<()>,
}

impl Counting {
    fn work_in_flight(&self) -> usize {
        Arc::strong_count(&self.work) - 1
    }
}

impl World for Counting {
    fn wall(&self) -> Wall {
        self.inner.wall()
    }

    fn mono(&self) -> Mono {
        self.inner.mono()
    }

    fn random(&self) -> u64 {
        self.inner.random()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.inner.sleep(duration)
    }

    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        self.inner.spawn(name, task)
    }

    fn sandbox(&self) -> Option<&dyn Sandbox> {
        Some(self)
    }
}

impl Sandbox for Counting {
    fn skipped(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep_until_due(&self, wait: Duration, at_most: Duration) -> BoxFuture<'static, ()> {
        self.inner.sleep(wait.min(at_most))
    }

    fn in_flight(&self, _: &'static str) -> Arc<()> {
        Arc::clone(&self.work)
    }

    fn stub_address(&self, _: &str) -> Option<SocketAddr> {
        None
    }
}

/// An app that each attempt finds unreachable.
struct Unreachable;

impl Transport for Unreachable {
    async fn send(
        &self,
        context: &Context,
        _: &[Event],
        _: &Trace,
        _: Deadline,
    ) -> Result<Vec<Verdict>, NotSent> {
        context.world().sleep(ATTEMPT).await;
        Err(NotSent("it refuses connections".to_owned()))
    }
}

#[tokio::test(start_paused = true)]
async fn an_attempt_is_in_flight_but_not_the_wait_for_an_unreachable_app() {
    let fixture = Fixture::new();
    let world = Arc::new(Counting { inner: Arc::clone(&fixture.world), work: Arc::default() });
    let target = DeliveryTarget { world: Arc::clone(&world) as _, ..fixture.target(None) };
    let context = Context::new(target, &fixture.component, &subscription("/o"), true).unwrap();
    let consumer = AppConsumer { context, transport: Unreachable };

    // Without a policy and a deadline, the first attempt skips the policy stack.
    let never = Deadline(Mono(u64::MAX));
    let delivery = Delivery { deadline: never, ..fixture.delivery(1, event("1", "x")) };
    let mut delivering = Box::pin(consumer.deliver_one(delivery));

    let during_attempt = Deadline::after(&*world, ATTEMPT / 2);
    let during_pause = Deadline::after(&*world, ATTEMPT * 2);
    assert!(within(&*world, during_attempt, &mut delivering).await.is_err());
    assert_eq!(world.work_in_flight(), 1, "during the attempt");
    assert!(within(&*world, during_pause, &mut delivering).await.is_err());
    assert_eq!(world.work_in_flight(), 0, "during the pause");
}

//! Cron bindings on a simulated clock, with an app that is slow, unavailable, or behind a limit or an open breaker.

use super::Cron;
use crate::{Event, Handler, Input, IsWanted};
use bytes::Bytes;
use outrigger_jobs::Jobs;
use outrigger_kernel::{BoxFuture, Deadline, Mono, StorageName, TaskHandle, World};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_resilience::{BreakerSettings, Class, Policy, PolicyState};
use outrigger_sim::SimWorld;
use outrigger_work::{Caller, Unavailable};
use parking_lot::Mutex;
use std::{future::ready, sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// One instance of an app. Times are seconds since the start.
struct App {
    space: Space,
    start: Mono,
    calls: Mutex<Vec<u64>>,
    /// Until when it refuses connections, and whether a call has found that out.
    unavailable: watch::Sender<(u64, bool)>,
    /// Until when its concurrency limit is full.
    full_until: Mutex<u64>,
    policy: Policy,
    state: PolicyState,
}

impl App {
    fn new() -> Arc<Self> {
        let world: Arc<dyn World> = SimWorld::new(1);
        Self::on(Space::new(Memory::new(Arc::clone(&world)), Arc::clone(&world)), world.mono())
    }

    fn on(space: Space, start: Mono) -> Arc<Self> {
        let policy = Policy { breaker: Some(BreakerSettings::default()), ..Policy::default() };
        let state = PolicyState::new(&policy);
        let (calls, unavailable, full_until) = Default::default();
        Arc::new(Self { space, start, calls, unavailable, full_until, policy, state })
    }

    fn other(&self) -> Arc<Self> {
        Self::on(self.space.clone(), self.start)
    }

    fn now(&self) -> u64 {
        self.space.world().mono().since(self.start).as_secs()
    }

    async fn until(&self, second: u64) {
        let world = self.space.world();
        let time = self.start.plus(Duration::from_secs(second));
        world.sleep(time.since(world.mono())).await;
    }

    fn cron(&self, schedule: &str) -> Cron {
        let jobs = Jobs::new(self.space.clone(), &StorageName::from_text("app/clock"));
        Cron::new(jobs, "clock", schedule, Arc::clone(self.space.world())).unwrap()
    }

    fn run(self: &Arc<Self>, cron: Cron) -> TaskHandle {
        let app = Arc::clone(self);
        self.space.world().spawn("cron", Box::pin(async move { drop(cron.run(app).await) }))
    }

    fn start(self: &Arc<Self>, schedule: &str) -> TaskHandle {
        self.run(self.cron(schedule))
    }

    /// Takes the times of the calls until `second`.
    async fn calls_until(&self, second: u64) -> Vec<u64> {
        self.until(second).await;
        std::mem::take(&mut *self.calls.lock())
    }

    fn caller<'a>(&'a self, leaving: &'a CancellationToken) -> (Caller<'a>, Deadline) {
        let world = &**self.space.world();
        let Self { policy, state, .. } = self;
        (
            Caller { world, policy, state, leaving },
            Deadline::after(world, Duration::from_secs(3_600)),
        )
    }

    /// Opens the breaker, for a minute.
    async fn trip(&self) {
        let leaving = CancellationToken::new();
        let (caller, due) = self.caller(&leaving);
        while caller.try_call(due, |()| Class::Failure, |_| ready(Ok(()))).await.is_ok() {}
    }

    async fn attempt(&self, is_wanted: IsWanted<'_>) -> Result<(), Unavailable> {
        let full_until = *self.full_until.lock();
        self.until(full_until).await;
        let is_refused = |(until, is_found): &mut (u64, bool)| {
            *is_found = self.now() < *until;
            *is_found
        };
        if !is_wanted() || self.unavailable.send_if_modified(is_refused) {
            return Err(Unavailable(String::new()));
        }
        self.calls.lock().push(self.now());
        self.until(self.now() + 5).await;
        Ok(())
    }
}

impl Handler for App {
    fn handle(&self, _: Event) -> BoxFuture<'_, Result<Option<Bytes>, crate::Unhandled>> {
        panic!("a tick must not wait for an app that is away")
    }

    fn handle_unless_away<'a>(
        &'a self,
        event: Event,
        is_wanted: IsWanted<'a>,
    ) -> BoxFuture<'a, bool> {
        assert!(event.metadata["readTimeUTC"].ends_with(" +0000 UTC"));
        Box::pin(async move {
            let leaving = CancellationToken::new();
            let (caller, due) = self.caller(&leaving);
            let attempt = |_| self.attempt(is_wanted);
            caller.call_waiting(false, due, |()| Class::Success, attempt).await.is_ok()
        })
    }

    fn until_ready(&self) -> BoxFuture<'_, ()> {
        let (until, is_found) = *self.unavailable.borrow();
        Box::pin(async move {
            if is_found {
                self.until(until).await;
                self.unavailable.send_replace((0, false));
            }
        })
    }

    fn until_unready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            drop(self.unavailable.subscribe().wait_for(|(_, is_found)| *is_found).await)
        })
    }
}

#[tokio::test(start_paused = true)]
async fn fires_on_time_while_the_app_is_busy() {
    let app = App::new();
    let _running = app.start("@every 2s");
    assert_eq!(app.calls_until(7).await, [2, 4, 6]);
}

#[tokio::test(start_paused = true)]
async fn one_of_several_instances_is_called() {
    let app = App::new();
    let _running = [0; 3].map(|_| app.start("*/20 * * * * *"));
    assert_eq!(app.calls_until(61).await.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_tick_that_finds_its_app_unavailable_goes_to_another_instance() {
    let app = App::new();
    app.unavailable.send_replace((1_000, false));
    let _first = app.start("@every 1m");
    app.until(65).await;
    let other = app.other();
    let _second = other.start("@every 1m");
    assert_eq!(other.calls_until(130).await, [65, 120]);
}

#[tokio::test(start_paused = true)]
async fn one_call_stands_for_the_ticks_while_the_app_is_unavailable() {
    let app = App::new();
    app.unavailable.send_replace((27, false));
    let _running = app.start("@every 5s");
    assert_eq!(app.calls_until(36).await, [27, 30, 35]);
}

#[tokio::test(start_paused = true)]
async fn one_call_waits_for_a_limit_or_an_open_breaker_unless_it_is_too_late() {
    // The wait ends at 150 seconds.
    for (schedule, expected) in
        [("@every 20s", &[150, 160][..]), ("@every 130s", &[150]), ("@every 100s", &[])]
    {
        for is_breaker in [false, true] {
            let app = App::new();
            let _running = app.start(schedule);
            app.calls_until(90).await;
            if is_breaker {
                app.trip().await;
            } else {
                *app.full_until.lock() = 150;
            }
            assert_eq!(app.calls_until(170).await, expected, "{schedule}, breaker: {is_breaker}");
            assert_ne!(app.calls_until(270).await, [0; 0], "the schedule goes on");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_tick_behind_an_open_breaker_goes_to_another_instance_if_its_app_is_then_unavailable() {
    let app = App::new();
    let _first = app.start("@every 50s");
    app.trip().await;
    app.unavailable.send_replace((1_000, false));
    app.until(10).await;
    let other = app.other();
    let _second = other.start("@every 50s");
    assert_eq!(other.calls_until(110).await, [60, 100]);
}

#[tokio::test(start_paused = true)]
async fn a_long_interval_continues_across_restarts() {
    let app = App::new();
    // A changed schedule starts over.
    for (schedule, until, expected) in [
        ("@every 1h", 1_500, &[][..]),
        ("@every 1h", 3_000, &[]),
        ("@every 1h", 4_500, &[3_600]),
        ("@every 30m", 6_400, &[6_300]),
    ] {
        let running = app.start(schedule);
        assert_eq!(app.calls_until(until).await, expected);
        running.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn the_schedule_of_an_instance_ends_with_it() {
    for is_canary_owner in [false, true] {
        let app = App::new();
        let canary = app.other();
        let schedules = ["@every 10s", "@every 1h"];
        let early = is_canary_owner.then(|| canary.start(schedules[1]));
        app.until(2).await;
        let _stays = app.start(schedules[0]);
        app.until(4).await;
        let running = early.unwrap_or_else(|| canary.start(schedules[1]));
        app.until(7).await;
        running.abort();
        assert_eq!(app.calls_until(30).await, if is_canary_owner { [17, 27] } else { [12, 22] });
    }
}

#[tokio::test(start_paused = true)]
async fn a_missed_tick_is_made_up_for_after_a_restart_but_not_by_a_binding_that_is_added_again() {
    for (is_added, expected) in [(false, &[25, 30][..]), (true, &[30])] {
        let app = App::new();
        let running = app.start("@every 10s");
        assert_eq!(app.calls_until(15).await, [10]);
        running.abort();
        app.until(25).await;
        let cron = app.cron("@every 10s");
        let _running = app.run(if is_added { cron.starting_now() } else { cron });
        assert_eq!(app.calls_until(35).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_binding_that_ran_under_a_clock_that_was_ahead_begins_anew_at_the_next_start() {
    let world = SimWorld::new(1);
    let space = Space::new(Memory::new(Arc::clone(&world) as _), Arc::clone(&world) as _);
    let app = App::on(space, world.mono());
    world.jump_wall(86_400_000);
    let wrong = app.start("@every 10s");
    assert!(!app.calls_until(30).await.is_empty());
    wrong.abort();
    app.until(40).await;
    world.jump_wall(-86_400_000);
    let _right = app.start("@every 10s");
    assert!(app.calls_until(80).await.len() >= 3);
}

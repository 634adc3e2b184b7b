//! One host on the memory engine, with a simulated clock. Several hosts are in the simulations.

#![cfg(test)]

use crate::{
    ActorError, Actors, App, Call, Cause, Message, Peers, Reply, Request, Response, Setting, Timer,
    TypeSettings, api::problems,
};
use futures_util::future::join_all;
use outrigger_jobs::{Job, NewJob};
use outrigger_kernel::{AppName, BoxFuture, Deadline, StorageName, World, within};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_server::problems::Apps;
use outrigger_sim::SimWorld;
use outrigger_work::LEASE;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

const SECOND: Duration = Duration::from_secs(1);
const CART: (&str, &str) = ("Cart", "7");

struct Alone;

impl Peers for Alone {
    fn send<'a>(
        &'a self,
        _: &'a str,
        _: &'a Message,
    ) -> BoxFuture<'a, Result<Response, ActorError>> {
        Box::pin(async { Err(ActorError::moved()) })
    }

    fn is_silent(&self, _: &str) -> bool {
        true
    }
}

/// An app whose methods, reminders and timers do what their names say.
struct Shop {
    own: Weak<Self>,
    actors: Actors,
    seen: Mutex<Vec<String>>,
    has_ended: AtomicBool,
}

impl App for Shop {
    fn call<'a>(
        &'a self,
        (_, id): (&'a str, &'a str),
        request: Request<'a>,
        chain: &'a str,
    ) -> BoxFuture<'a, Result<Reply, ActorError>> {
        let name = match request {
            Request::Method(call) => &call.method,
            Request::Reminder(name, _) => name,
            Request::Timer(timer) => &timer.name,
            Request::Deactivate { .. } => "deactivate",
        };
        self.seen.lock().push(name.to_owned());
        Box::pin(async move {
            match name {
                "recurse" => {
                    return self
                        .actors
                        .call(CART, Call { chain: chain.to_owned(), ..call(name) })
                        .await;
                }
                "deactivate" if id == "fatal" => {
                    self.has_ended.store(true, Relaxed);
                    return Err(Cause::Unanswered.because("reset"));
                }
                "deactivate" if id == "stuck" => self.pass(70).await,
                "deactivate" if id == "hung" => self.pass(9_999).await,
                "outrigger-activate" if id == "curt" => {
                    return Err(Cause::Unanswered.because("reset"));
                }
                "nest" => {
                    self.pass(3).await;
                    return self.actors.call(("Cart", "other"), call("0")).await;
                }
                "fail" => return Err(Cause::Failed.because("no")),
                "crash" => return Err(Cause::Unanswered.because("reset")),
                "renew" => _ = self.remind(name, None).await,
                _ => self.pass(name.parse().unwrap_or(0)).await,
            }
            Ok(Reply { cancels: name == "cancel", ..Reply::default() })
        })
    }

    fn has_ended(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.has_ended.load(Relaxed) })
    }
}

fn call(method: &str) -> Call {
    Call { method: method.to_owned(), patience_ms: 60_000, ..Call::default() }
}

impl Shop {
    fn new(space: Option<&Space>) -> Arc<Self> {
        let world: Arc<dyn World> = SimWorld::new(1);
        let space =
            space.cloned().unwrap_or_else(|| Space::new(Memory::new(Arc::clone(&world)), world));
        let member = format!("{} shop", space.world().random());
        let actors = Actors::new(space, AppName::new("", "shop"), (member, Arc::new(Alone)), LEASE);
        Arc::new_cyclic(|own| Self {
            own: own.clone(),
            actors,
            seen: Mutex::default(),
            has_ended: false.into(),
        })
    }

    fn host(&self, settings: TypeSettings) -> CancellationToken {
        let own = self.own.upgrade().unwrap();
        let stop = CancellationToken::new();
        let types = [(CART.0.to_owned(), settings)].into();
        let stopped = stop.clone();
        self.actors.shared.spawn("host", async move {
            own.actors.host((Arc::clone(&own) as _, "here"), types, stopped).await
        });
        stop
    }

    fn started(settings: TypeSettings) -> Arc<Self> {
        let shop = Self::new(None);
        shop.host(settings);
        shop
    }

    async fn pass(&self, seconds: u32) {
        self.actors.shared.world().sleep(seconds * SECOND).await;
    }

    async fn ask(&self, method: &str) -> Result<(), Cause> {
        self.actors.call(CART, call(method)).await.map(drop).map_err(|error| error.cause())
    }

    async fn write(&self, result: Result<(), bool>) -> Result<Result<(), bool>, Cause> {
        self.actors
            .write(CART, async |_| result, (|is_uncertain| *is_uncertain, 5 * SECOND))
            .await
            .map_err(|error| error.cause())
    }

    /// A job that is due in ten seconds.
    fn job(&self, schedule: Option<&str>) -> Job {
        let now = self.actors.shared.world().wall();
        Job::planned(
            NewJob {
                due: Some(now.plus(10 * SECOND)),
                schedule: schedule.map(str::to_owned),
                ..NewJob::default()
            },
            now,
        )
        .unwrap()
    }

    async fn remind(&self, name: &str, schedule: Option<&str>) -> Setting {
        self.actors.set_reminder(CART, name, Some(&self.job(schedule)), true).await.unwrap()
    }

    /// Takes what the app has been asked.
    fn seen(&self) -> String {
        std::mem::take(&mut *self.seen.lock()).join(" ")
    }
}

#[tokio::test(start_paused = true)]
async fn a_cycle_needs_reentrancy_and_has_a_depth() {
    let shop = Shop::started(TypeSettings::default());
    let error = shop.actors.call(CART, call("recurse")).await.unwrap_err();
    assert!(
        error.cause() == Cause::Blocked && error.text.contains("the method recurse"),
        "{error}"
    );
    let shop = Shop::started(TypeSettings { depth_max: Some(3), ..TypeSettings::default() });
    assert_eq!((shop.ask("recurse").await, shop.ask("0").await), (Err(Cause::TooDeep), Ok(())));
    assert_eq!(shop.seen(), "recurse recurse recurse 0");
}

#[tokio::test(start_paused = true)]
async fn calls_wait_in_order_for_as_long_as_turns_end_and_the_queue_is_bounded() {
    let shop = Shop::started(TypeSettings::default());
    shop.ask("0").await.unwrap();
    let results = join_all((0..1_030).map(|at| shop.ask(if at < 5 { "50" } else { "0" }))).await;
    assert_eq!(
        (
            results.iter().filter(|it| it.is_ok()).count(),
            results.iter().filter(|it| **it == Err(Cause::Full)).count()
        ),
        (1_025, 5)
    );
}

#[tokio::test(start_paused = true)]
async fn a_turn_outlasts_its_caller_by_ten_minutes() {
    let shop = Shop::started(TypeSettings::default());
    let world = shop.actors.shared.world();
    assert!(
        within(world, Deadline::after(world, 5 * SECOND), Box::pin(shop.ask("9999")))
            .await
            .is_err()
    );

    shop.pass(500).await;
    assert_eq!((shop.ask("0").await, shop.write(Ok(())).await), (Err(Cause::Blocked), Ok(Ok(()))));
    assert_eq!(
        (shop.ask("0").await, shop.seen()),
        (Ok(()), "9999 outrigger-activate deactivate 0".to_owned())
    );
}

#[tokio::test(start_paused = true)]
async fn an_actor_is_reset_after_a_failed_write_and_an_uncertain_one_is_waited_for() {
    let shop = Shop::started(TypeSettings::default());
    assert_eq!(shop.write(Ok(())).await, Err(Cause::NotActive));
    shop.ask("0").await.unwrap();
    for (is_uncertain, seconds) in [(false, 0), (true, 5)] {
        let world = shop.actors.shared.world();
        drop(shop.seen());
        let start = world.mono();
        assert_eq!(
            (shop.write(Err(is_uncertain)).await, shop.ask("0").await),
            (Ok(Err(is_uncertain)), Ok(()))
        );
        assert_eq!((&*shop.seen(), world.mono().since(start).as_secs()), ("deactivate 0", seconds));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_actor_loses_its_timers_and_is_called_first_if_the_app_may_have_lost_it() {
    let shop = Shop::started(TypeSettings { idle: 20 * SECOND, ..TypeSettings::default() });
    shop.ask("30").await.unwrap();
    let timer = Timer {
        name: "tick".to_owned(),
        job: Some(shop.job(Some("@every 1m"))),
        ..Timer::default()
    };
    shop.actors.set_timer(CART, timer).await.unwrap();
    shop.pass(29).await;
    assert_eq!(shop.seen(), "30 tick");

    shop.pass(200).await;
    assert_eq!((&*shop.seen(), shop.write(Ok(())).await), ("deactivate", Err(Cause::NotActive)));
    shop.ask("0").await.unwrap();
    shop.actors.call(("Cart", "other"), call("crash")).await.unwrap_err();
    shop.pass(30).await;
    assert_eq!(shop.seen().matches("outrigger-activate").count(), 2);
    assert_eq!(shop.actors.hosted(CART.0).unwrap().report(9).actors, []);
}

#[tokio::test(start_paused = true)]
async fn a_deactivation_that_ends_the_app_is_not_repeated() {
    let shop = Shop::started(TypeSettings { idle: 5 * SECOND, ..TypeSettings::default() });
    shop.actors.call(("Cart", "fatal"), call("0")).await.unwrap();
    shop.pass(30).await;
    assert_eq!(shop.seen(), "0 deactivate");
}

#[tokio::test(start_paused = true)]
async fn the_last_host_serves_the_calls_of_its_last_turns() {
    let shop = Shop::new(None);
    let stop = shop.host(TypeSettings::default());
    let stopping = async {
        shop.pass(1).await;
        stop.cancel();
        shop.pass(1).await;
        let types = [(CART.0.to_owned(), TypeSettings::default())].into();
        shop.actors.finish_turns((Arc::clone(&shop) as _, "here"), types, || false).await;
    };
    assert_eq!(tokio::join!(biased; shop.ask("nest"), stopping).0, Ok(()));

    let world = shop.actors.shared.world();
    let late = within(world, Deadline::after(world, 2 * SECOND), Box::pin(shop.ask("0"))).await;
    assert_eq!(late, Ok(Err(Cause::Moved)));
}

#[tokio::test(start_paused = true)]
async fn a_runtime_that_restarts_resets_the_actors_of_its_app_unless_that_is_new() {
    for (is_new, expected) in [(false, "outrigger-activate deactivate 0"), (true, "0")] {
        let first = Shop::started(TypeSettings::default());
        first.ask("0").await.unwrap();
        first.actors.drain(Duration::ZERO).await;
        let second = Shop::new(Some(&first.actors.shared.space));
        if is_new {
            second.actors.forget_app();
        }
        second.host(TypeSettings::default());
        assert_eq!((second.ask("0").await, &*second.seen()), (Ok(()), expected));
        // A save between turns may be that of a handler from before the restart.
        assert_eq!(second.write(Ok(())).await.is_ok(), is_new);
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_keeps_its_actor_for_the_drain_time() {
    for (drain, seconds, can_write) in [(None, 100, true), (Some(20 * SECOND), 20, false)] {
        let first = Shop::new(None);
        let stop = first.host(TypeSettings { drain, ..TypeSettings::default() });
        let second = Shop::new(Some(&first.actors.shared.space));
        first.ask("0").await.unwrap();

        let world = first.actors.shared.world();
        let start = first.actors.shared.world().mono();
        let moving = async {
            stop.cancel();
            second.host(TypeSettings::default());
            second.actors.call(CART, Call { patience_ms: 999_000, ..call("0") }).await.unwrap();
            world.mono().since(start).as_secs()
        };

        let writing = async {
            first.pass(50).await;
            let owned = async |it: crate::Ownership| {
                let holds = async |tx| it.holds::<()>(&tx).await;
                first
                    .actors
                    .shared
                    .space
                    .transact(first.actors.shared.deadline(), holds)
                    .await
                    .unwrap()
                    .0
                    .then_some(())
                    .ok_or(())
            };

            let timer = first.actors.set_timer(CART, Timer::default());
            let timer = within(world, Deadline::after(world, SECOND), Box::pin(timer)).await;
            [
                first.actors.write(CART, owned, (|()| false, SECOND)).await == Ok(Ok(())),
                first.remind("0", None).await == Setting::Done,
                timer != Ok(Err(ActorError::replaced())),
            ]
        };
        assert_eq!(
            tokio::join!(biased; first.ask("100"), Box::pin(moving), Box::pin(writing)),
            (Ok(()), seconds, [can_write; 3])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn reminders_are_retried_cancelled_and_renewed_and_their_failures_are_named() {
    let shop = Shop::new(None);
    let stop = shop.host(TypeSettings::default());
    let running = ["shop".to_owned()].into();
    let found = async || {
        let found = problems::problems(&shop.actors.shared.space, &Apps::default(), &running)
            .await
            .unwrap();
        found.into_iter().map(|it| it.kind).collect::<Vec<_>>().join(" ")
    };
    shop.remind("cancel", Some("@every 1s")).await;
    shop.remind("fail", Some("@every 1h")).await;
    shop.pass(30).await;
    assert_eq!(
        (&*shop.seen(), &*found().await),
        ("cancel fail fail fail fail", "reminder-failing")
    );

    shop.remind("fail", None).await;
    assert_eq!(
        shop.actors.set_reminder(CART, "fail", Some(&shop.job(None)), false).await,
        Ok(Setting::Exists)
    );
    shop.remind("renew", None).await;
    shop.pass(35).await;
    assert_eq!((shop.seen().matches("renew").count(), &*found().await), (3, "reminder-failed"));

    shop.actors.set_reminder(CART, "fail", None, true).await.unwrap();
    stop.cancel();
    shop.pass(100).await;
    assert_eq!(
        (
            &*found().await,
            problems::backlog(&shop.actors.shared.space, &StorageName::from_text("shop")).await
        ),
        ("reminder-overdue", Ok(Some(1)))
    );
}

#[tokio::test(start_paused = true)]
async fn times_count_as_one_only_if_they_are_over_a_second_late() {
    // The times are at 10.0, 10.3, 10.6 and 10.9 seconds, and a call has the actor until `free`.
    for (free, calls) in [("2", 4), ("3", 1)] {
        let shop = Shop::started(TypeSettings::default());
        shop.ask("0").await.unwrap();
        let job = shop.job(Some("@every 300ms"));
        let job = Job { ends_ms: job.next_ms + 1_199, ..job };
        shop.actors.set_reminder(CART, "remind", Some(&job), true).await.unwrap();
        let timer = Timer { name: "tick".to_owned(), job: Some(job), ..Timer::default() };
        shop.actors.set_timer(CART, timer).await.unwrap();
        shop.actors.shared.world().sleep(Duration::from_millis(8_950)).await;
        shop.ask(free).await.unwrap();
        shop.pass(5).await;
        let seen = shop.seen();
        assert_eq!(["remind", "tick"].map(|it| seen.matches(it).count()), [calls; 2], "{seen}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_type_that_no_app_hosts_is_refused_soon() {
    let shop = Shop::new(None);
    let start = shop.actors.shared.world().mono();
    let error = shop.actors.call(CART, call("0")).await.unwrap_err();
    assert!(
        error.text.contains("'Cart/7'")
            && shop.actors.shared.world().mono().since(start) < 6 * SECOND,
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_reset_ends_the_timers_that_have_no_name_of_their_own() {
    let shop = Shop::started(TypeSettings::default());
    shop.ask("0").await.unwrap();
    for name in ["7_Timer_a1", "tick"] {
        let timer = Timer { name: name.to_owned(), job: Some(shop.job(None)), ..Timer::default() };
        shop.actors.set_timer(CART, timer).await.unwrap();
    }
    assert_eq!((shop.write(Err(false)).await, shop.ask("0").await), (Ok(Err(false)), Ok(())));
    shop.pass(20).await;
    assert_eq!(shop.seen(), "0 deactivate 0 tick");
}

#[tokio::test(start_paused = true)]
async fn a_slow_deactivation_is_waited_for_and_not_repeated() {
    let shop = Shop::started(TypeSettings::default());
    let stuck = ("Cart", "stuck");
    shop.actors.call(stuck, call("0")).await.unwrap();
    shop.actors.note_refused_write(stuck);
    let start = shop.actors.shared.world().mono();
    let result = shop.actors.call(stuck, call("0")).await;
    assert_eq!(
        (result.is_ok(), shop.actors.shared.world().mono().since(start).as_secs()),
        (true, 70)
    );
    assert_eq!(shop.seen(), "0 deactivate 0");
}

#[tokio::test(start_paused = true)]
async fn a_deactivation_that_hangs_is_given_up_after_ten_minutes_and_tried_again() {
    let shop = Shop::started(TypeSettings { idle: 5 * SECOND, ..TypeSettings::default() });
    shop.actors.call(("Cart", "hung"), call("0")).await.unwrap();
    shop.pass(600).await;
    assert_eq!(shop.seen(), "0 deactivate");
    shop.pass(30).await;
    assert_eq!(shop.seen(), "outrigger-activate deactivate");
}

#[tokio::test(start_paused = true)]
async fn an_app_that_closes_the_connection_for_unknown_methods_keeps_its_actors() {
    let shop = Shop::started(TypeSettings::default());
    let curt = ("Cart", "curt");
    shop.actors.call(curt, call("crash")).await.unwrap_err();
    shop.actors.call(curt, call("0")).await.unwrap();
    assert_eq!(shop.seen(), "crash outrigger-activate outrigger-activate deactivate 0");
}

#[tokio::test(start_paused = true)]
async fn a_reminder_that_fails_does_not_make_up_for_times() {
    let shop = Shop::started(TypeSettings::default());
    let job = shop.job(Some("@every 100ms"));
    let job = Job { ends_ms: job.next_ms + 1_150, ..job };
    shop.actors.set_reminder(CART, "fail", Some(&job), true).await.unwrap();
    shop.pass(20).await;
    // The first time, its retry, one call for the times until then, and the last time.
    assert_eq!(shop.seen(), "fail fail fail fail");
}

/// Sets a named and an unnamed timer, and stops the app before they are due.
async fn stopped_with_timers() -> Arc<Shop> {
    let shop = Shop::new(None);
    let stay = shop.host(TypeSettings::default());
    for name in ["7_Timer_a1", "tick"] {
        let timer = Timer { name: name.to_owned(), job: Some(shop.job(None)), ..Timer::default() };
        shop.actors.set_timer(CART, timer).await.unwrap();
    }
    stay.cancel();
    shop
}

#[tokio::test(start_paused = true)]
async fn named_timers_outlast_a_restart_of_the_app_unless_it_takes_long() {
    for (down_for, fired) in [(2, "tick"), (60, "tick"), (400, "")] {
        let shop = stopped_with_timers().await;
        shop.pass(down_for).await;
        assert_eq!(shop.seen(), "");
        shop.actors.forget_app();
        shop.host(TypeSettings::default());
        shop.pass(30).await;
        assert_eq!(shop.seen(), fired, "down for {down_for} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_timer_that_was_removed_at_another_host_does_not_return_after_a_restart() {
    let shop = stopped_with_timers().await;
    shop.pass(2).await;
    let other = Shop::new(Some(&shop.actors.shared.space));
    let stay = other.host(TypeSettings::default());
    let removal = Timer { name: "tick".to_owned(), ..Timer::default() };
    other.actors.set_timer(CART, removal).await.unwrap();
    stay.cancel();
    shop.pass(2).await;
    shop.host(TypeSettings::default());
    shop.pass(30).await;
    shop.ask("0").await.unwrap();
    assert_eq!(shop.seen(), "0");
}

#[tokio::test(start_paused = true)]
async fn a_timer_that_the_last_turn_of_a_stopping_app_removes_does_not_resume() {
    let shop = Shop::new(None);
    let stay = shop.host(TypeSettings::default());
    let timer = |job| Timer { name: "tick".to_owned(), job, ..Timer::default() };
    shop.actors.set_timer(CART, timer(Some(shop.job(None)))).await.unwrap();

    let stopping = async {
        shop.pass(1).await;
        stay.cancel();
        shop.pass(2).await;
        let world = shop.actors.shared.world();
        let removal = Box::pin(shop.actors.set_timer(CART, timer(None)));
        drop(within(world, Deadline::after(world, SECOND), removal).await);
    };

    let (turn, ()) = tokio::join!(Box::pin(shop.ask("6")), Box::pin(stopping));
    turn.unwrap();
    shop.host(TypeSettings::default());
    shop.pass(30).await;
    assert!(!shop.seen().contains("tick"));
}

//! Tests of the stack in simulated time: hedges, budgets, pushback and deadlines.

use super::Stack;
use crate::{
    AdaptiveTimeout, Attempt, Backoff, BalanceSettings, Balanced, Balancer, BreakerSettings,
    BudgetSettings, BulkheadSettings, CallContext, Called, Class, Concurrency, Endpoint, GaveUp,
    HedgeSettings, Idempotency, Matching, Phase, Policy, PolicyState, Pushback, Rates, Reach,
    Report, Restraint, Retry, Trip, reason,
};
use outrigger_kernel::{Deadline, Mono, World, within};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use proptest::prelude::*;
use std::{
    cell::{Cell, RefCell},
    sync::Arc,
    time::Duration,
};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn http(status: &u16) -> Class {
    if (200..400).contains(status) { Class::Success } else { Class::Http(*status) }
}

fn get(world: &dyn World) -> CallContext {
    CallContext::until(Deadline::after(world, 60 * SECOND)).idempotent(Idempotency::Method)
}

fn retry(max_retries: u32, delay: Duration) -> Option<Retry> {
    let backoff = Backoff::Constant { delay };
    let matching = Matching::parse("500-599", "").unwrap();
    Some(Retry { backoff, max_retries: Some(max_retries), matching })
}

fn hedging(after: Duration) -> Policy {
    Policy {
        hedge: Some(HedgeSettings {
            fixed_delay: Some(after),
            max_extra: 0.5,
            ..HedgeSettings::default()
        }),
        ..Policy::default()
    }
}

/// A state whose hedge budget has tokens.
fn filled(world: &dyn World, policy: &Policy) -> PolicyState {
    let state = PolicyState::new(policy);
    for _ in 0..20 {
        state.hedges().unwrap().deposit(world.mono());
    }
    state
}

/// Makes one call whose n-th attempt has the duration and status of the script's n-th entry; the last entry repeats.
async fn scripted(
    world: &Arc<SimWorld>,
    (policy, state): (&Policy, &PolicyState),
    context: CallContext,
    script: &[(Duration, u16)],
) -> (Called<u16>, Vec<Attempt>) {
    let made = Mutex::new(Vec::new());
    let stack = Stack::new(&**world, policy, state);
    let called = stack.call(context, &(), http, |attempt, ()| {
        made.lock().push(attempt);
        let (takes, answer) = script[(attempt.number as usize - 1).min(script.len() - 1)];
        let sleep = world.sleep(takes);
        async move {
            if !takes.is_zero() {
                sleep.await;
            }
            answer
        }
    });
    let called = called.await;
    (called, made.into_inner())
}

#[tokio::test(start_paused = true)]
async fn the_hedge_of_a_slow_attempt_wins() {
    let world = SimWorld::new(1);
    let policy = Policy { breaker: Some(BreakerSettings::default()), ..hedging(20 * MS) };
    let state = filled(&*world, &policy);
    world.sleep(SECOND).await;
    let begun = world.mono();
    let script = [(10 * SECOND, 200), (5 * MS, 201)];
    let (called, made) = scripted(&world, (&policy, &state), get(&*world), &script).await;
    assert_eq!((called.result, called.attempts, called.hedged), (Ok(201), 2, true));
    assert_eq!(world.mono().since(begun), 25 * MS);
    assert!(!made[0].hedge && made[1].hedge);

    let counts = state.breaker().unwrap().status(world.mono()).counts;
    // The loser's permit is released without an outcome.
    assert_eq!((counts.total_successes, counts.total_failures), (1, 0));
    assert_eq!(state.latencies().unwrap().seen().count(world.mono()), 2, "the loser's time counts");
}

#[tokio::test(start_paused = true)]
async fn the_first_attempt_can_win_against_its_hedge() {
    let world = SimWorld::new(1);
    let policy = hedging(20 * MS);
    let state = filled(&*world, &policy);
    world.sleep(SECOND).await;
    let script = [(30 * MS, 200), (SECOND, 201)];
    let (called, _) = scripted(&world, (&policy, &state), get(&*world), &script).await;
    assert_eq!((called.result, called.attempts), (Ok(200), 2));
}

#[tokio::test(start_paused = true)]
async fn a_failed_attempt_does_not_cancel_the_other() {
    let world = SimWorld::new(1);
    let cases = [
        // The first attempt fails while the hedge is in flight, and the other way round.
        ([(30 * MS, 503), (50 * MS, 201)], Ok(201)),
        ([(90 * MS, 200), (5 * MS, 503)], Ok(200)),
        // Both fail: the later response is returned.
        ([(30 * MS, 503), (50 * MS, 500)], Ok(500)),
    ];

    for retry in [None, retry(1, 10 * MS)] {
        let policy = Policy { retry, ..hedging(20 * MS) };
        let state = filled(&*world, &policy);
        world.sleep(SECOND).await;
        for (script, expected) in cases {
            let (called, _) = scripted(&world, (&policy, &state), get(&*world), &script).await;
            assert_eq!((called.result, called.attempts), (expected, 2));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_hanging_hedge_does_not_hide_the_first_response() {
    let world = SimWorld::new(1);
    let policy = Policy { timeout: Some(100 * MS), ..hedging(20 * MS) };
    let state = filled(&*world, &policy);
    world.sleep(SECOND).await;
    // The first fails, its hedge never answers.
    let script = [(30 * MS, 503), (SECOND, 200)];
    let (called, _) = scripted(&world, (&policy, &state), get(&*world), &script).await;
    assert_eq!(called.result, Ok(503));
}

#[tokio::test(start_paused = true)]
async fn a_non_idempotent_call_is_not_hedged() {
    let world = SimWorld::new(1);
    let policy = hedging(20 * MS);
    let state = filled(&*world, &policy);
    world.sleep(SECOND).await;
    let order = get(&*world).idempotent(Idempotency::Unknown);
    let (called, _) = scripted(&world, (&policy, &state), order, &[(SECOND, 200)]).await;
    assert_eq!((called.result, called.attempts), (Ok(200), 1));
}

#[tokio::test(start_paused = true)]
async fn without_a_token_the_first_attempt_goes_on_undisturbed() {
    let world = SimWorld::new(1);
    let policy = hedging(20 * MS);
    let state = PolicyState::new(&policy);
    let (called, _) =
        scripted(&world, (&policy, &state), get(&*world), &[(SECOND, 200), (MS, 201)]).await;
    assert_eq!((called.result, called.attempts), (Ok(200), 1));
}

#[tokio::test(start_paused = true)]
async fn no_hedge_for_a_breaker_that_is_not_closed_nor_without_a_permit() {
    let world = SimWorld::new(1);
    let one = BulkheadSettings { seats: Concurrency::Fixed(1), ..BulkheadSettings::default() };
    let policy = Policy { bulkhead: Some(one), ..hedging(20 * MS) };
    let state = filled(&*world, &policy);
    world.sleep(SECOND).await;
    let before = state.hedges().unwrap().tokens(world.mono());
    let (called, _) =
        scripted(&world, (&policy, &state), get(&*world), &[(SECOND, 200), (MS, 201)]).await;
    assert_eq!((called.result, called.attempts), (Ok(200), 1));
    assert!(before > 5 && state.hedges().unwrap().tokens(world.mono()) >= before - 2, "put back");
}

#[tokio::test(start_paused = true)]
async fn a_hedge_and_a_retry_go_elsewhere() {
    let world = SimWorld::new(1);
    let policy = Policy { retry: retry(2, 10 * MS), ..hedging(20 * MS) };
    let state = filled(&*world, &policy);
    world.sleep(SECOND).await;

    let balancer = Balancer::new(BalanceSettings { outliers: None, ..BalanceSettings::default() });
    balancer.update(["a", "b", "c"].map(|name| Endpoint::new(name, name)), world.mono());
    for _ in 0..20 {
        let endpoints = RefCell::new(Vec::new());
        let stack = Stack::new(&*world, &policy, &state);
        let balanced = Balanced { balancer: &balancer, key: None };
        let called = stack.call(get(&*world), &balanced, http, |attempt, endpoint| {
            endpoints.borrow_mut().push(*endpoint.value());
            let sleep = world.sleep(if attempt.hedge { 5 * MS } else { 30 * MS });
            async move {
                sleep.await;
                503
            }
        });

        let called = called.await;
        let mut endpoints = endpoints.into_inner();
        endpoints.sort_unstable();
        if called.attempts == 3 {
            assert_eq!(endpoints, ["a", "b", "c"]);
        } else {
            // The hedge budget may be used up; then there are only retries.
            assert!(endpoints.windows(2).all(|two| two[0] != two[1]), "{endpoints:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_target_costs_a_tenth_more_and_not_twice_as_much() {
    let world = SimWorld::new(1);
    let mut policy = Policy { breaker: None, ..Policy::recommended() };
    for (budget, most) in [(policy.budget, 1.12), (None, 3.0)] {
        policy.budget = budget;
        let state = PolicyState::new(&policy);
        let mut attempts = 0;
        for _ in 0..5_000 {
            let (called, _) = scripted(&world, (&policy, &state), get(&*world), &[(MS, 500)]).await;
            attempts += called.attempts;
            assert_eq!(called.pushback, Pushback::No);
        }
        let each = f64::from(attempts) / 5_000.0;
        assert!(each <= most && each > most - 0.05, "{each}");
    }
}

#[tokio::test(start_paused = true)]
async fn do_not_retry_is_obeyed_and_propagated() {
    let world = SimWorld::new(1);
    let policy = Policy { restraint: Some(Restraint::default()), ..Policy::default() };
    let policy = Policy { retry: retry(3, MS), ..policy };
    let state = PolicyState::new(&policy);
    let refused = |_: &u16| Report { pushback: Pushback::No, ..Class::Http(503).into() };
    let stack = Stack::new(&*world, &policy, &state);
    let called = stack.call(get(&*world), &(), refused, |_, ()| async { 503 }).await;
    assert_eq!((called.attempts, called.reason), (1, Some(reason::RETRY_REFUSED)));
    assert_eq!(called.pushback, Pushback::No, "and passed on");

    for (status, pushback) in [(200, Pushback::None), (404, Pushback::None), (500, Pushback::No)] {
        let (called, _) = scripted(&world, (&policy, &state), get(&*world), &[(MS, status)]).await;
        assert_eq!(called.pushback, pushback, "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_gets_calls_past_a_restart_though_there_is_a_breaker() {
    let world = SimWorld::new(1);
    let breaker = Some(BreakerSettings::default());
    let policy = Policy { retry: retry(3, 10 * MS), breaker, ..Policy::default() };
    let state = PolicyState::new(&policy);
    let stack = Stack::new(&*world, &policy, &state);
    let found = |there: &bool| match there {
        true => Class::Success.into(),
        false => Report { reach: Reach::NotSent, ..Class::Failure.into() },
    };
    let phase = || state.breaker().unwrap().status(world.mono()).phase;
    for (calls, back_at, is_back, after) in
        [(10, 4, true, Phase::Closed), (6, 5, false, Phase::Open)]
    {
        for _ in 0..calls {
            let call = stack.call(get(&*world), &(), found, |attempt, ()| async move {
                attempt.number >= back_at
            });
            assert_eq!(call.await.result, Ok(is_back));
        }
        assert_eq!(phase(), after);
    }
}

#[tokio::test(start_paused = true)]
async fn the_call_ends_at_the_overall_timeout() {
    let world = SimWorld::new(1);
    let policy = Policy { overall: Some(SECOND), ..Policy::default() };
    let state = PolicyState::new(&policy);
    let (called, _) = scripted(&world, (&policy, &state), get(&*world), &[(9 * SECOND, 200)]).await;
    assert_eq!(called.result, Err(GaveUp::DeadlinePassed { attempts: 1 }));
    assert_eq!(world.mono(), Mono(0).plus(SECOND));
}

#[tokio::test(start_paused = true)]
async fn an_attempt_gets_its_part_of_the_time_and_no_more() {
    let world = SimWorld::new(1);
    let policy = Policy {
        overall: Some(9 * SECOND),
        progressive: true,
        retry: retry(2, MS),
        ..Policy::default()
    };
    let state = PolicyState::new(&policy);
    let (called, made) =
        scripted(&world, (&policy, &state), get(&*world), &[(60 * SECOND, 200)]).await;
    assert_eq!(called.attempts, 3);

    let limits: Vec<u64> = made.iter().map(|attempt| attempt.limit.as_secs()).collect();
    assert_eq!(limits, [3, 2, 2], "a third of nine seconds, and then of what the waits leave");
    assert!(world.mono().since(Mono(0)) <= 9 * SECOND + MS);
}

#[tokio::test(start_paused = true)]
async fn no_attempt_with_less_time_left_than_the_median_latency() {
    let world = SimWorld::new(1);
    let policy = Policy { adaptive: Some(AdaptiveTimeout::default()), ..Policy::default() };
    let state = PolicyState::new(&policy);
    for _ in 0..30 {
        state.latencies().unwrap().seen().record(100 * MS, world.mono());
    }
    let context = CallContext { deadline: Deadline::after(&*world, 50 * MS), ..get(&*world) };
    let (called, made) = scripted(&world, (&policy, &state), context, &[(MS, 200)]).await;
    assert_eq!(called.result, Err(GaveUp::DeadlinePassed { attempts: 0 }));
    assert!(made.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_recovered_target_is_tried_after_many_timeouts() {
    let world = SimWorld::new(1);
    let restraint = Some(Restraint::default());
    let policy = Policy { overall: Some(SECOND), restraint, ..Policy::default() };
    let state = PolicyState::new(&policy);
    for _ in 0..100 {
        let hung = scripted(&world, (&policy, &state), get(&*world), &[(60 * SECOND, 200)]).await;
        assert_eq!(hung.0.attempts, 1);
    }
    let (called, _) = scripted(&world, (&policy, &state), get(&*world), &[(MS, 200)]).await;
    assert_eq!(called.result, Ok(200));
}

#[tokio::test(start_paused = true)]
async fn client_errors_open_only_a_breaker_that_counts_consecutive_failures() {
    let world = SimWorld::new(1);
    let breaker = |trip| Policy {
        breaker: Some(BreakerSettings { trip, ..Default::default() }),
        ..Policy::default()
    };
    let by_rates = breaker(Trip::Rates(Rates::default()));
    let by_counts = breaker(Trip::ConsecutiveFailures(5));
    for (policy, answer, phase) in [
        (&by_rates, 404, Phase::Closed),
        (&by_rates, 503, Phase::Open),
        (&by_counts, 404, Phase::Open),
    ] {
        let state = PolicyState::new(policy);
        for _ in 0..20 {
            scripted(&world, (policy, &state), get(&*world), &[(MS, answer)]).await;
        }
        let status = state.breaker().unwrap().status(world.mono());
        assert_eq!(status.phase, phase, "{answer} {policy:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_adaptive_timeout_follows_the_latency() {
    let world = SimWorld::new(1);
    let adaptive = AdaptiveTimeout { max: 10 * SECOND, ..AdaptiveTimeout::default() };
    let policy =
        Policy { adaptive: Some(adaptive), timeout: Some(5 * SECOND), ..Policy::default() };
    let state = PolicyState::new(&policy);
    let call = |takes| {
        let world = world.clone();
        let policy = policy.clone();
        let state = state.clone();
        async move { scripted(&world, (&policy, &state), get(&*world), &[(takes, 200)]).await.0 }
    };
    assert_eq!(call(SECOND).await.result, Ok(200), "not warm: the fixed timeout holds");

    for _ in 0..1_000 {
        call(20 * MS).await;
    }

    let hung = call(SECOND).await.result;
    let Err(GaveUp::TimedOut { after, .. }) = hung else { panic!("{hung:?}") };
    assert!(after >= 40 * MS && after <= 2_200 * MS, "{after:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_call_is_a_failure_only_without_restraint() {
    let world = SimWorld::new(1);
    let trip = Trip::ConsecutiveFailures(0);
    let breaker = Some(BreakerSettings { trip, ..BreakerSettings::default() });
    for (restraint, phase) in [(None, Phase::Open), (Some(Restraint::default()), Phase::Closed)] {
        let policy = Policy { breaker: breaker.clone(), restraint, ..Policy::default() };
        let state = PolicyState::new(&policy);
        let soon = Deadline::after(&*world, 5 * MS);
        let hang = scripted(&world, (&policy, &state), get(&*world), &[(SECOND, 200)]);
        assert!(within(&*world, soon, hang).await.is_err());
        assert_eq!(state.breaker().unwrap().status(world.mono()).phase, phase);
    }
}

#[tokio::test(start_paused = true)]
async fn a_permit_is_held_on_the_wire_and_not_while_waiting() {
    let world = SimWorld::new(1);
    let one = BulkheadSettings {
        seats: Concurrency::Fixed(1),
        queue_max: 0,
        ..BulkheadSettings::default()
    };
    let policy = Policy { bulkhead: Some(one), retry: retry(1, 100 * MS), ..Policy::default() };
    let state = PolicyState::new(&policy);
    let done = Arc::new(Mutex::new(Vec::new()));

    // The second call comes while the first one waits for its retry, the third while the second is on the wire.
    for (name, comes) in [("first", 0), ("second", 50), ("third", 60)] {
        let world = world.clone();
        let done = done.clone();
        let policy = policy.clone();
        let state = state.clone();
        let _task = world.clone().spawn(
            "call",
            Box::pin(async move {
                world.sleep(comes * MS).await;
                let script = [(10 * MS, if name == "first" { 503 } else { 200 }), (20 * MS, 200)];
                let takes = if name == "second" { [(30 * MS, 200); 2] } else { script };
                let (called, _) = scripted(&world, (&policy, &state), get(&*world), &takes).await;
                done.lock().push((name, called.result));
            }),
        );
    }
    world.sleep(SECOND).await;

    let full = |result: &Result<u16, GaveUp>| {
        matches!(result, Err(GaveUp::NotAdmitted { reason: reason::BULKHEAD_FULL, .. }))
    };
    let done = std::mem::take(&mut *done.lock());
    let find = |name| done.iter().find(|(known, _)| *known == name).unwrap().1;
    assert_eq!((find("first"), find("second")), (Ok(200), Ok(200)));
    assert!(full(&find("third")), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn a_retry_without_a_permit_is_refunded() {
    let world = SimWorld::new(1);
    let policy = Policy {
        retry: retry(1, 100 * MS),
        budget: Some(BudgetSettings::default()),
        bulkhead: Some(BulkheadSettings {
            seats: Concurrency::Fixed(1),
            queue_max: 0,
            ..BulkheadSettings::default()
        }),
        ..Policy::default()
    };

    let state = PolicyState::new(&policy);
    let stack = Stack::new(&*world, &policy, &state);
    let taken = Cell::new(None);
    let before = state.budget().unwrap().tokens(world.mono());
    let call = stack.call(get(&*world), &(), http, |_, ()| async { 503 });
    let other_caller = async {
        world.sleep(50 * MS).await;
        taken.set(state.bulkhead().unwrap().try_acquire());
    };
    let (called, ()) = tokio::join!(call, other_caller);
    let full = GaveUp::NotAdmitted { reason: reason::BULKHEAD_FULL, retry_after: Some(SECOND) };
    assert_eq!((called.result, called.attempts), (Err(full), 1));
    assert_eq!(state.budget().unwrap().tokens(world.mono()), before);
}

#[tokio::test(start_paused = true)]
async fn a_call_can_be_spawned() {
    fn spawnable<T: Send>(future: T) -> T {
        future
    }
    let world = SimWorld::new(1);
    let policy = Policy::recommended();
    let state = PolicyState::default();
    let stack = Stack::new(&*world, &policy, &state);
    let call = stack.call(get(&*world), &(), |_| Class::Success, |_, ()| async { Cell::new(1) });
    assert_eq!(spawnable(call).await.result, Ok(Cell::new(1)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// For any target: a call ends by its deadline, no attempt begins at or past it, there are no more attempts than
    /// allowed and at most two in flight, and all permits are released.
    #[test]
    fn a_call_keeps_its_bounds(
        script in proptest::collection::vec((0_u32..400, prop_oneof![Just(200_u16), Just(503), Just(404)]), 1..6),
        overall_ms in 1_u32..2_000,
        timeout_ms in proptest::option::of(1_u32..300),
        hedge_ms in proptest::option::of(1_u32..200),
        max_retries in 0_u32..4,
        budget: bool,
        seed: u64,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let world = SimWorld::new(seed);
            let hedge = hedge_ms.map(|ms| hedging(ms * MS).hedge.unwrap());
            let bulkhead = BulkheadSettings { seats: Concurrency::Fixed(2), ..BulkheadSettings::default() };
            let policy = Policy {
                timeout: timeout_ms.map(|ms| ms * MS),
                overall: Some(overall_ms * MS),
                retry: retry(max_retries, 20 * MS),
                hedge,
                budget: budget.then(BudgetSettings::default),
                bulkhead: Some(bulkhead),
                progressive: seed.is_multiple_of(2),
                ..Policy::default()
            };
            let state = if hedge.is_some() { filled(&*world, &policy) } else { PolicyState::new(&policy) };
            world.sleep(SECOND).await;
            let end = world.mono().plus(overall_ms * MS);
            let script: Vec<_> = script.into_iter().map(|(ms, answer)| (ms * MS, answer)).collect();
            let running = Arc::new(());
            let starts = RefCell::new(Vec::new());
            let most = Cell::new(0);
            let stack = Stack::new(&*world, &policy, &state);
            let called = stack.call(get(&*world), &(), http, |attempt, ()| {
                starts.borrow_mut().push(world.mono());
                let held = Arc::clone(&running);
                most.set(most.get().max(Arc::strong_count(&running) - 1));
                let (takes, answer) = script[(attempt.number as usize - 1) % script.len()];
                let sleep = world.sleep(takes);
                async move { sleep.await; drop(held); answer }
            }).await;
            prop_assert!(starts.borrow().iter().all(|start| *start < end));
            prop_assert!(world.mono().since(end) <= MS, "{:?} too late", world.mono().since(end));
            prop_assert!(starts.borrow().len() <= max_retries as usize + 1);
            prop_assert_eq!(called.attempts as usize, starts.borrow().len());
            prop_assert!(most.get() <= 2);
            prop_assert_eq!(Arc::strong_count(&running), 1, "nothing runs on");
            let bulkhead = state.bulkhead().unwrap();
            let seats = (bulkhead.try_acquire(), bulkhead.try_acquire());
            prop_assert!(seats.0.is_some() && seats.1.is_some(), "all permits are free");
            drop(seats);
            if let Some(budget) = state.budget() {
                let in_flight = format!("{budget:?}");
                prop_assert_eq!(in_flight, "Budget(0 of 0 under way are extra)");
            }
            Ok(())
        })?;
    }
}

//! The cost of a decision of breaker, bulkhead, limits and throttle, in nanoseconds.
//!
//! ```text
//! cargo run --release -p outrigger-resilience --example guard_nanoseconds [part of a name]
//! ```
//!
//! `measure/` describes the method. A case marked "time given" reads no clock, as in a stack, which reads it twice for
//! all machines.

mod measure;

use measure::{Bench, instant};
use outrigger_kernel::Mono;
use outrigger_resilience::{
    AdaptiveLimit, Algorithm, Breaker, BreakerSettings, Bulkhead, BulkheadSettings, CellBulkhead,
    CellBulkheadSettings, Concurrency, Criticality, Ended, Entry, Grant, KeyedRateLimiter,
    LimitSettings, OnLoss, Outcome, PermitRequest, Quota, Rank, RateLimiter, Rates, ShareHolder,
    ShareTerms, ShuffleShard, Throttle, ThrottleSettings, TokenBucket, Trip, Window,
};
use std::{hint::black_box, time::Duration};

fn main() {
    let bench = Bench::new();
    breakers(&bench);
    bulkheads(&bench);
    rates(&bench);
    others(&bench);
}

fn breakers(bench: &Bench) {
    let of = |trip| Breaker::new(BreakerSettings { trip, ..BreakerSettings::recommended() });
    let rates = |window| Trip::Rates(Rates { window, ..Rates::default() });
    let pass = |breaker: &Breaker, now: Mono| {
        if let Ok(pass) = breaker.enter(now) {
            pass.report(Outcome::Success, now);
        }
    };
    let breaker = Breaker::new(BreakerSettings::default());
    bench.case("breaker, compatible, success, time given", |n| pass(black_box(&breaker), Mono(n)));
    bench.case("breaker, compatible, success, owned permit", |n| {
        if let Ok(permit) = black_box(&breaker).admit(Mono(n)) {
            permit.record(true, Mono(n));
        }
    });

    let epoch = instant();
    let clock = || Mono(u64::try_from(epoch.elapsed().as_nanos()).unwrap_or(u64::MAX));
    bench.case("breaker, compatible, success, own clock read twice", |_| {
        if let Ok(pass) = black_box(&breaker).enter(clock()) {
            pass.report(Outcome::Success, clock());
        }
    });

    let calls = of(rates(Window::Calls(100)));
    bench.case("breaker, last 100 calls, success", |n| pass(black_box(&calls), Mono(n)));
    for (name, filled) in [("1", 1_u64), ("50 000", 50_000), ("1 000 000", 1_000_000)] {
        // A window of ten minutes with `filled` calls in it; time hardly moves during the measurement.
        let breaker = of(rates(Window::Time(Duration::from_secs(600))));
        for n in 0..filled {
            pass(&breaker, Mono(600_000_000_000 / filled * n));
        }

        let name = format!("breaker, last 10 min, {name} calls in it, success");
        bench.case(&name, |n| pass(black_box(&breaker), Mono(600_000_000_000 + n)));
        let breaker = of(Trip::Rates(Rates {
            window: Window::Time(Duration::from_secs(600)),
            consecutive: 0,
            calls_min: u32::MAX,
            ..Rates::default()
        }));
        for n in 0..filled {
            pass(&breaker, Mono(600_000_000_000 / filled * n));
        }

        let name = name.replace("success", "failure");
        bench.case(&name, |n| {
            if let Ok(pass) = black_box(&breaker).enter(Mono(600_000_000_000 + n)) {
                pass.report(Outcome::FAILURE, Mono(600_000_000_000 + n));
            }
        });
    }

    let open = of(Trip::ConsecutiveFailures(0));
    if let Ok(pass) = open.enter(Mono(0)) {
        pass.report(Outcome::FAILURE, Mono(0));
    }
    bench.case("breaker, open, refused", |n| {
        let _refused = black_box(black_box(&open).enter(Mono(n)).is_err());
    });
}

fn bulkheads(bench: &Bench) {
    let fixed = Bulkhead::new(BulkheadSettings {
        seats: Concurrency::Fixed(10),
        ..BulkheadSettings::default()
    });
    bench.case("bulkhead, try and give back", |_| drop(black_box(&fixed).try_acquire()));
    bench.case("bulkhead, enter and finish, measured", |n| {
        if let Ok(Entry::Seated(permit)) =
            black_box(&fixed).enter(&PermitRequest::default(), Mono(n))
        {
            permit.finish(Ended::Answered, Mono(n));
        }
    });

    let adaptive = Bulkhead::new(BulkheadSettings::default());
    bench.case("bulkhead, adaptive, enter and finish", |n| {
        if let Ok(Entry::Seated(permit)) =
            black_box(&adaptive).enter(&PermitRequest::default(), Mono(n * 100))
        {
            permit.finish(Ended::Answered, Mono(n * 100));
        }
    });

    let server = Bulkhead::new(BulkheadSettings::for_server());
    bench.case("bulkhead, server (sheds), enter and finish", |n| {
        if let Ok(Entry::Seated(permit)) =
            black_box(&server).enter(&PermitRequest::default(), Mono(n * 100))
        {
            permit.finish(Ended::Answered, Mono(n * 100));
        }
    });

    let server = Bulkhead::new(BulkheadSettings {
        seats: Concurrency::Fixed(1),
        queue_max: 0,
        ..BulkheadSettings::for_server()
    });
    let _held = server.enter(&PermitRequest::default(), Mono(0));
    let important = PermitRequest {
        rank: Rank::new(Criticality::CriticalPlus, 100),
        ..PermitRequest::default()
    };
    for ms in 0..500 {
        let _both = (
            server.enter(&important, Mono(ms * 1_000_000)),
            server.enter(&PermitRequest::default(), Mono(ms * 1_000_000)),
        );
    }

    bench.case("bulkhead, server, shed", |n| {
        let _refused = black_box(
            black_box(&server).enter(&PermitRequest::default(), Mono(500_000_000 + n)).is_err(),
        );
    });

    let cells = CellBulkhead::new(CellBulkheadSettings::default());
    let hand = cells.hand(b"tenant-4711");
    bench.case("bulkhead, 4 cells of 16, enter and finish", |n| {
        if let Ok(Entry::Seated(permit)) =
            cells.enter_hand(&hand, &PermitRequest::default(), Mono(n))
        {
            permit.finish(Ended::Answered, Mono(n));
        }
    });

    let shard = ShuffleShard::new(4, 1);
    bench.case("shuffle shard, 4 of 16 dealt", |n| {
        black_box(shard.deal(&n.to_le_bytes(), 16));
    });
    let limit = AdaptiveLimit::new(LimitSettings::default());
    bench.case("adaptive limit, one call observed", |n| {
        black_box(limit.observe(Duration::from_millis(10), Ended::Answered, 10, Mono(n * 1_000)));
    });
}

fn rates(bench: &Bench) {
    let quota = Quota::new(1_000, Duration::from_secs(1));
    let free = Quota::new(1_000_000, Duration::from_secs(1));
    let limiter = RateLimiter::new(Algorithm::Gcra, free);
    bench.case("rate, gcra, allowed, time given", |n| {
        black_box(black_box(&limiter).decide(1, Mono(n * 1_000)).allowed);
    });

    let refusing = RateLimiter::new(Algorithm::Gcra, quota);
    bench.case("rate, gcra, refused", |_| {
        black_box(black_box(&refusing).decide(1, Mono(5)).allowed);
    });
    let sliding = RateLimiter::new(Algorithm::SlidingWindow, free);
    bench.case("rate, sliding window, allowed", |n| {
        black_box(black_box(&sliding).decide(1, Mono(n * 1_000)).allowed);
    });

    let bucket = TokenBucket::new(free);
    bench.case("rate, token bucket, taken", |n| {
        black_box(black_box(&bucket).take(1, Mono(n * 1_000)).allowed);
    });
    for (name, keys) in [("1 000", 1_000), ("1 000 000", 1_000_000)] {
        let names: Vec<String> = (0..keys).map(|key| format!("caller-{key:09}")).collect();
        for algorithm in [Algorithm::Gcra, Algorithm::SlidingWindow] {
            let keyed = KeyedRateLimiter::new(algorithm, quota, keys, 1);
            bench.case(&format!("rate, {algorithm:?}, one of {name} keys, allowed"), |n| {
                // A stride that visits every key once per round, never two neighbours in a row.
                let key = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) % keys as u64;
                let name = &names[usize::try_from(key).unwrap_or_default()];
                black_box(keyed.decide(&[name], 1, Mono(n * 1_000)).allowed);
            });
        }
    }

    let holder = ShareHolder::new(ShareTerms::per_second(1_000_000), OnLoss::LastShare);
    let grant = Grant { share_milli: 1_000_000_000, lease: Duration::from_secs(3_600) };
    holder.granted(grant, Mono(0), Mono(0));
    bench.case("rate, share of a limit for many nodes, allowed", |n| {
        black_box(holder.decide(1, Mono(n * 1_000)).allowed);
    });
}

fn others(bench: &Bench) {
    let throttle = Throttle::new(ThrottleSettings::default());
    bench.case("throttle, admitted and accepted", |n| {
        if black_box(&throttle).admit(Rank::default(), n, Mono(n)).is_ok() {
            throttle.ended(Rank::default(), true, Mono(n));
        }
    });

    // All four around one call, as a caller would use them.
    let limiter = RateLimiter::new(Algorithm::Gcra, Quota::new(1_000_000, Duration::from_secs(1)));
    let bulkhead = Bulkhead::new(BulkheadSettings::default());
    let breaker = Breaker::new(BreakerSettings::recommended());
    bench.case("all four: rate, throttle, bulkhead, breaker", |n| {
        let now = Mono(n * 1_000);
        if !limiter.decide(1, now).allowed || throttle.admit(Rank::default(), n, now).is_err() {
            return;
        }
        let Some(permit) = bulkhead.try_acquire_owned(now) else { return };
        if let Ok(pass) = breaker.enter(now) {
            pass.report(Outcome::Success, now);
        }
        permit.finish(Ended::Answered, now);
        throttle.ended(Rank::default(), true, now);
    });
    bench.case("the clock of the standard library", |_| {
        black_box(instant());
    });
}

//! # Resilience: timeouts, retries, hedging, circuit breakers, bulkheads, rate limits, load balancing and caching
//!
//! Each part is a pure state machine: the time comes in as an argument, a decision comes out. No part sleeps, spawns or
//! reads a clock, so hours of failure can be tested in milliseconds. One driver, [`Stack`], puts them around a call, as
//! far as a [`Policy`] names them:
//!
//! ```text
//!   deadline ( rate limit ( throttle ( retry + hedge ( breaker ( bulkhead ( pick ( timeout ( call ) ) ) ) ) ) ) )
//!                                        |               |                          |
//!                                        |               |   a timed out or cancelled attempt is dropped, and is recorded
//!                                        |               an open breaker ends the retrying: the next one would fail too
//!                                        one count and one budget for all attempts; none that could not end in time
//! ```
//!
//! The order is not a matter of taste. A timeout outside the breaker would hide exactly the failures a breaker is for;
//! a breaker outside the retry would count three failures as one; a bulkhead permit held while waiting for a retry is
//! wasted.
//!
//! | part | file | decides |
//! |---|---|---|
//! | [`CallContext`] | `context.rs` | nothing: it carries deadline, criticality and idempotency |
//! | [`Retry`], [`Restraint`], [`Matching`] | `retry.rs`, `matching.rs` | whether a failure is worth another attempt |
//! | [`Backoff`] | `backoff.rs` | how long to wait before a retry |
//! | `LoopBackoff` | `loop_backoff.rs` | how long the runtime's own loops wait after a failure |
//! | [`Budget`] | `budget.rs` | whether there have been too many retries and hedges |
//! | [`HedgeSettings`] | `hedge.rs` | when a slow attempt gets a hedge |
//! | [`Attempts`] | `attempts.rs` | when the next attempt begins, with one count for retries and hedges |
//! | [`AdaptiveTimeout`] | `timeout.rs` | how long an attempt may take |
//! | [`Breaker`], [`Breakers`] | `breaker.rs`, `breakers.rs` | whether a call may be tried at all |
//! | [`Bulkhead`], [`AdaptiveLimit`] | `bulkhead/`, `limit/`, `shed/` | how many calls may be in flight, and which wait or are shed |
//! | [`Throttle`] | `throttle.rs` | whether a call is worth sending |
//! | [`RateLimiter`], [`KeyedRateLimiter`] | `rate/` | how many calls are allowed per period |
//! | [`ShuffleShard`] | `shard.rs` | which tenants share which cells |
//! | [`Balancer`] | `balance/` | which endpoint gets an attempt |
//! | [`SingleFlight`] | `flight.rs` | whether a call is made or waits for an equal call in flight |
//! | [`Policy`], [`PolicyState`] | `policy.rs`, `state.rs` | which of the parts a call goes through, and their state |
//! | [`Stack`], [`run`] | `stack/`, `drive.rs` | in which order |
//! | [`Percentiles`], [`CachedDuration`] | `percentile.rs` | nothing: they report recent latencies |
//! | [`Watch`], [`reason`] | `watch.rs`, `reason.rs` | nothing: they report the other parts' decisions |
//!
//! For programs built from layers of `tower` there is one for the whole policy and one for each part, in `layers`. A part alone
//! costs less there than in the stack.
//!
//! The invariant: no decision depends on anything but the arguments given and the outcomes recorded.
//!
//! The crate is not a client and gives no meaning to status codes. The caller classifies each outcome with a [`Class`]
//! (or, in more detail, a [`Report`]).
//!
//! ```
//! use outrigger_kernel::{Deadline, TokioWorld};
//! use outrigger_resilience::{Backoff, Class, Matching, Policy, PolicyState, Retry, run};
//! use std::time::Duration;
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let world = TokioWorld::new(); // feature `tokio` of outrigger-kernel
//! let policy = Policy {
//!     timeout: Some(Duration::from_secs(1)),
//!     retry: Some(Retry {
//!         backoff: Backoff::Constant { delay: Duration::from_millis(10) },
//!         max_retries: Some(3),
//!         matching: Matching::parse("429,500-599", "")?,
//!     }),
//!     ..Policy::default()
//! };
//! let state = PolicyState::new(&policy);
//! let deadline = Deadline::after(&*world, Duration::from_secs(10));
//! let class = |status: &u16| if *status < 400 { Class::Success } else { Class::Http(*status) };
//!
//! // The first attempt meets a 503, the second one a 200.
//! let answer = run(&*world, &policy, &state, deadline, class, |attempt| async move {
//!     if attempt.number == 1 { 503 } else { 200 }
//! });
//! assert_eq!(answer.await?, 200);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]

mod attempts;
mod backoff;
mod balance;
mod breaker;
mod breakers;
mod budget;
mod bulkhead;
pub mod cache;
mod class;
mod context;
pub mod credentials;
mod deprecated;
mod drive;
mod explain;
mod fallback;
mod fault;
mod flight;
mod hedge;
#[cfg(feature = "tower")]
pub mod layers;
mod limit;
mod loop_backoff;
mod matching;
mod percentile;
mod policy;
mod rate;
pub mod reason;
mod recent;
mod retry;
mod rng;
pub mod rollout;
mod shard;
mod shed;
mod stack;
mod state;
mod throttle;
mod timeout;
mod timer;
mod unwind_safety;
mod watch;

pub use attempts::{After, Attempts, RETRY_DELAY_MIN, Rules, TRIED_MAX, Tried};
pub use backoff::Backoff;
pub use balance::{
    BalanceSettings, BalanceTotals, Balancer, Busy, Cause, ENDPOINTS_MAX, Endpoint, EndpointHandle,
    EndpointStatus, Locality, NoEndpoint, OutlierSettings, Pick, PickConstraints, Strategy,
    Verdict, WEIGHT_MAX, sticky_key, sticky_score,
};
pub use breaker::{
    Breaker, BreakerSettings, BreakerStatus, Counts, Forced, Open, Outcome, Pass, Permit, Phase,
    Rates, Trip, Window,
};
pub use breakers::Breakers;
pub use budget::{Budget, BudgetExhausted, BudgetPermit, BudgetSettings, InFlightGuard};
pub use bulkhead::{
    Bulkhead, BulkheadPermit, BulkheadPermitRef, BulkheadSettings, BulkheadStatus, CellBulkhead,
    CellBulkheadSettings, Concurrency, Entry, PermitRequest, RefusalReason, Refused, Waiter,
};
pub use class::{Class, Pushback, Reach, Report};
pub use context::{
    CallContext, GrpcTimeout, Headers, Idempotency, Incoming, header, parse_grpc_timeout,
    parse_request_timeout, parse_timeout_ms, reserve,
};
pub use drive::run;
pub use fallback::{Degraded, Fallback, FallbackPosition, LastGood, STEPS_MAX, Step};
pub use fault::{
    Abort, Corruption, FAULT_RULES_MAX, FAULTS_FOR_DEFAULT, FAULTS_FOR_MAX, Fault, FaultPlan,
    FaultRule, FaultTotals, Faults, HeaderIs, Pace,
};
pub use flight::{Joined, Lost, SingleFlight, SingleFlightSettings, TooManyWaiters};
pub use hedge::HedgeSettings;
pub use limit::{AdaptiveLimit, Ended, LimitSettings};
pub use loop_backoff::{LoopBackoff, LoopBackoff as Pauses};
pub use matching::{Matching, MatchingError};
pub use percentile::{CachedDuration, Percentiles, TRACKED_MAX};
pub use policy::Policy;
pub use rate::{
    Algorithm, Decision, Grant, KEYS_MAX, KeyedRateLimiter, LedgerDamaged, OnLoss, Quota,
    RateLimitField, RateLimitPolicyField, RateLimiter, SHARERS_MAX, ShareHolder, ShareLedger,
    ShareTerms, TokenBucket, decide_all,
};
pub use retry::{Restraint, Retry};
pub use shard::{HAND_MAX, Hand, ShuffleShard};
pub use shed::{Criticality, Rank};
pub use stack::{Attempt, Balanced, Called, GaveUp, Stack, Target};
pub use state::{Latencies, PolicyState, PolicyStates};
pub use throttle::{Throttle, ThrottleSettings, Throttled};
pub use timeout::{AdaptiveTimeout, share_of};
pub use watch::{BreakerWatch, Part, Watch};

#[expect(deprecated, reason = "released programs use them")]
pub use deprecated::{
    Answerer, Ask, Crowded, Entrant, Extra, FlightSettings, Flights, Memo, Rung, Seat, SeatRef,
    Seats, Spent, UnderWay, Why,
};

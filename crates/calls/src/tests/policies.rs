//! Policies on calls: the context headers of an attempt, retries, and rejections.

use super::servers::{Server, get, invocation, send, soon, within_long};
use crate::{
    AppProtocol::Http, Body, CallError, CallOptions, CallPolicy, CallerLimits, CanonicalPath,
    Directory, HeaderEdits, Inbound, Invocation, Invoker, OutboundClient, OutboundSettings, Phase,
    RETRY, Registration, Target, body,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, header::RETRY_AFTER};
use hyper::body::Incoming;
use outrigger_kernel::World;
use outrigger_resilience::{
    Backoff, BalanceSettings, BreakerSettings, BudgetSettings, BulkheadSettings, Concurrency,
    Forced, Matching, Outcome, OutlierSettings, Phase as Stands, Policy, Quota, Restraint, Retry,
    Target as _, ThrottleSettings, Tried, Trip, reason,
};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

/// An app that responds with a sequence of statuses and records the request headers.
pub(super) struct Stage {
    pub(super) world: Arc<SimWorld>,
    pub(super) invoker: Arc<Invoker>,
    pub(super) target: Target,
    seen: Arc<Mutex<Vec<HeaderMap>>>,
    _server: Server,
    _registration: Registration,
}

type Answer = (u16, Option<(&'static str, &'static str)>);

impl Stage {
    pub(super) async fn new(answers: &'static [Answer]) -> Self {
        let world = SimWorld::new(1);
        let seen = Arc::new(Mutex::new(Vec::new()));
        let keeps = Arc::clone(&seen);
        let server = Server::http1(&world, move |request: Request<Incoming>| {
            let number = {
                let mut seen = keeps.lock();
                seen.push(request.headers().clone());
                seen.len() - 1
            };
            let (status, header) = *answers.get(number).or(answers.last()).unwrap();
            async move {
                let mut answer = Response::builder().status(status);
                if let Some((name, value)) = header {
                    answer = answer.header(name, value);
                }
                answer.body(body::empty()).unwrap()
            }
        })
        .await;
        Self::with(world, server, seen)
    }

    /// An app that never responds.
    pub(super) async fn silent() -> Self {
        let world = SimWorld::new(1);
        let server = Server::http1(&world, |_| std::future::pending()).await;
        Self::with(world, server, Arc::default())
    }

    pub(super) fn with(
        world: Arc<SimWorld>,
        server: Server,
        seen: Arc<Mutex<Vec<HeaderMap>>>,
    ) -> Self {
        let outbound = OutboundClient::new(OutboundSettings::default(), world.clone());
        let invoker = Invoker::new(outbound, world.clone());
        let directory = Directory::new();
        let registration = directory.register("app", "default", server.channel(&world, Http));
        let target = directory.resolve("app", "default").unwrap();
        Self { world, invoker, target, seen, _server: server, _registration: registration }
    }

    pub(super) async fn call(
        &self,
        method: Method,
        headers: &[(&'static str, &'static str)],
        policy: Option<&CallPolicy>,
    ) -> Result<Response<Body>, CallError> {
        self.call_at("/x", method, headers, policy).await
    }

    async fn call_at(
        &self,
        path: &str,
        method: Method,
        headers: &[(&'static str, &'static str)],
        policy: Option<&CallPolicy>,
    ) -> Result<Response<Body>, CallError> {
        let headers = headers
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let path = CanonicalPath::parse(path).unwrap();
        let call = self.invoker.invoke(Invocation {
            target: &self.target,
            caller: None,
            method,
            path: &path,
            operation: None,
            query: None,
            headers: headers.collect(),
            edits: HeaderEdits::default(),
            body: body::full("paid"),
            policy,
            reconnect: None,
            timeouts: within_long(&self.world),
            alternates: None,
            log: None,
            is_sent_once: false,
        });
        soon(&self.world, call).await
    }

    fn requests(&self) -> usize {
        self.seen.lock().len()
    }
}

fn restrained() -> Policy {
    Policy {
        retry: Some(Retry {
            backoff: Backoff::Constant { delay: Duration::from_millis(1) },
            max_retries: Some(2),
            matching: Matching::parse("500-599", "").unwrap(),
        }),
        restraint: Some(Restraint::default()),
        budget: Some(BudgetSettings::default()),
        ..Policy::default()
    }
}

#[tokio::test]
async fn an_attempt_carries_its_remaining_time_and_number() {
    let stage = Stage::new(&[(503, None), (200, None)]).await;
    let policy = CallPolicy::new(restrained(), 10);
    let headers = [
        ("outrigger-timeout-ms", "5000"),
        ("outrigger-criticality", "sheddable"),
        ("outrigger-attempt", "7"),
    ];
    let answer = stage.call(Method::GET, &headers, Some(&policy)).await.unwrap();
    assert_eq!(answer.status(), 200);
    assert!(!answer.headers().contains_key(RETRY));

    let seen = stage.seen.lock();
    let left = |number: usize| -> u64 {
        seen[number]["outrigger-timeout-ms"].to_str().unwrap().parse().unwrap()
    };
    assert!(left(0) < 5_000 && left(1) <= left(0) && left(1) > 0, "{} {}", left(0), left(1));
    assert_eq!(seen[0]["outrigger-criticality"], "sheddable");
    assert!(!seen[0].contains_key("outrigger-attempt"), "the caller's seventh is our first");
    assert_eq!(seen[1]["outrigger-attempt"], "2");
    assert!(!seen[0].contains_key("grpc-timeout"), "that is gRPC's");
}

#[tokio::test]
async fn only_idempotent_calls_are_retried_and_the_last_failure_is_marked() {
    let key = ("idempotency-key", "k1");
    for (method, headers, all, attempts) in [
        (Method::GET, vec![], false, 3),
        (Method::POST, vec![], false, 1),
        (Method::POST, vec![key], false, 3),
        (Method::POST, vec![], true, 3),
    ] {
        let stage = Stage::new(&[(503, None)]).await;
        let policy = CallPolicy::new(restrained(), 10)
            .with(CallOptions { repeat_all: all, ..CallOptions::default() });
        let answer = stage.call(method.clone(), &headers, Some(&policy)).await.unwrap();
        assert_eq!(answer.status(), 503);
        assert_eq!(answer.headers()[RETRY], "no", "{method}");
        assert_eq!(stage.requests(), attempts, "{method} {headers:?} {all}");
    }
}

#[tokio::test]
async fn an_unsent_retry_does_not_hide_that_the_first_attempt_was_sent() {
    let stage = Stage::new(&[(500, None)]).await;
    let Target::App(instances) = &stage.target else { panic!("no app") };
    let quota = Quota::new(1, Duration::from_secs(3_600));
    let once = Policy { rate: Some(quota), ..Policy::default() };
    instances.channels()[0].set_inbound(Some(Arc::new(Inbound::new(
        "app",
        once,
        CallerLimits::default(),
        0,
    ))));

    let policy = CallPolicy::new(Policy { restraint: None, budget: None, ..restrained() }, 10);
    for nothing_sent in [false, true] {
        let error = stage.call(Method::POST, &[], Some(&policy)).await.unwrap_err();
        assert!(matches!(error.root(), CallError::NotAdmitted { .. }), "{error:?}");
        assert_eq!(error.nothing_sent(), nothing_sent);
    }
    assert_eq!(stage.requests(), 1);
}

#[tokio::test]
async fn a_callee_can_forbid_retries() {
    let stage = Stage::new(&[(503, Some(("outrigger-retry", "no")))]).await;
    let policy = CallPolicy::new(restrained(), 10);
    let answer = stage.call(Method::GET, &[], Some(&policy)).await.unwrap();
    assert_eq!((answer.status().as_u16(), stage.requests()), (503, 1));
    // A policy without restraint ignores the pushback.
    let old = CallPolicy::new(Policy { restraint: None, budget: None, ..restrained() }, 10);
    let answer = stage.call(Method::POST, &[], Some(&old)).await.unwrap();
    assert_eq!((answer.status().as_u16(), stage.requests()), (503, 4));
}

#[tokio::test]
async fn a_rate_limit_error_names_the_quota_and_survives_a_reload() {
    let stage = Stage::new(&[(200, None)]).await;
    let hour = Duration::from_secs(3_600);
    let limited = Policy { rate: Some(Quota::new(1, hour)), ..Policy::default() };
    let policy = CallPolicy::new(limited.clone(), 10);
    assert!(stage.call(Method::GET, &[], Some(&policy)).await.is_ok());

    let error = stage.call(Method::GET, &[], Some(&policy)).await.unwrap_err();
    assert!(matches!(error, CallError::NotAdmitted { quota: Some(_), .. }), "{error}");
    assert!(error.nothing_sent());
    let advice: HeaderMap = error.advice().into_iter().collect();
    let seconds: u64 = advice[RETRY_AFTER].to_str().unwrap().parse().unwrap();
    assert!((3_000..=3_600).contains(&seconds), "{seconds}");
    assert_eq!(advice["ratelimit-policy"], "\"app\";q=1;w=3600");
    assert_eq!(advice["ratelimit"], format!("\"app\";r=0;t={seconds}"));

    let timed = Policy { timeout: Some(hour), ..limited };
    let reloaded = CallPolicy::new(timed, 10).with_state_of(&policy);
    let error = stage.call(Method::GET, &[], Some(&reloaded)).await.unwrap_err();
    assert!(matches!(error, CallError::NotAdmitted { .. }), "{error}");
    let raised = Policy { rate: Some(Quota::new(2, hour)), ..Policy::default() };
    let raised = CallPolicy::new(raised, 10).with_state_of(&reloaded);
    assert!(stage.call(Method::GET, &[], Some(&raised)).await.is_ok());
    assert_eq!(stage.requests(), 2);
}

#[tokio::test]
async fn a_reload_closes_no_breaker() {
    let settings =
        BreakerSettings { trip: Trip::ConsecutiveFailures(0), ..BreakerSettings::default() };
    let policy = Policy { breaker: Some(settings), ..Policy::default() };
    let before = CallPolicy::new(policy.clone(), 10);
    let now = outrigger_kernel::Mono(1);
    before.breakers().unwrap().get("/x").enter(now).unwrap().report(Outcome::FAILURE, now);
    let timed = Policy { timeout: Some(Duration::from_secs(1)), ..policy };
    let after = CallPolicy::new(timed.clone(), 10).with_state_of(&before);
    let stands = |policy: &CallPolicy| policy.breakers().unwrap().get("/x").status(now).phase;
    assert_eq!(stands(&after), Stands::Open);
    assert_eq!(stands(&CallPolicy::new(timed, 11).with_state_of(&after)), Stands::Closed);
}

#[tokio::test]
async fn the_target_breaker_opens_though_each_path_is_called_once() {
    let stage = Stage::silent().await;
    let breaker =
        BreakerSettings { trip: Trip::ConsecutiveFailures(2), ..BreakerSettings::default() };
    let timeout = Some(Duration::from_millis(5));
    let policy = Policy { breaker: Some(breaker), timeout, ..Policy::default() };
    let policy = CallPolicy::new(policy, 10);
    let call = async |number: u32| {
        let path = format!("/orders/{number}");
        stage.call_at(&path, Method::GET, &[], Some(&policy)).await.unwrap_err()
    };
    for number in 0..3 {
        let error = call(number).await;
        assert!(matches!(error, CallError::Timeout { .. }), "{number}: {error}");
    }
    let error = call(3).await;
    assert!(matches!(error, CallError::BreakerOpen { .. }), "{error}");

    // An operator's override applies to it too, and survives an edit of the breaker.
    let now = stage.world.mono();
    assert!(policy.force(Some(Forced::Closed), now));
    assert!(matches!(call(4).await, CallError::Timeout { .. }));
    let edited = BreakerSettings { max_requests: 7, ..BreakerSettings::default() };
    let edited = Policy { breaker: Some(edited), ..Policy::default() };
    let edited = CallPolicy::new(edited, 10).with_state_of(&policy);
    let common = edited.target_breaker().unwrap().status(now);
    assert_eq!((edited.forced(), common.forced), (Some(Forced::Closed), Some(Forced::Closed)));
}

#[tokio::test]
async fn an_app_whose_runtime_sheds_calls_is_not_taken_for_broken() {
    let stage = Stage::new(&[(200, None)]).await;
    let Target::App(instances) = &stage.target else { panic!("no app") };
    let once = Policy { rate: Some(Quota::new(1, Duration::from_secs(9))), ..Policy::default() };
    let inbound = Inbound::new("app", once, CallerLimits::default(), 0);
    instances.channels()[0].set_inbound(Some(Arc::new(inbound)));
    let breaker =
        BreakerSettings { trip: Trip::ConsecutiveFailures(0), ..BreakerSettings::default() };
    let restraint = Restraint { pushback_max: Duration::from_secs(2), ..Restraint::default() };
    let mut policy = Policy { breaker: Some(breaker), restraint: Some(restraint), ..restrained() };
    policy.retry.as_mut().unwrap().matching = Matching::parse("429,500-599", "").unwrap();
    let policy = CallPolicy::new(policy, 10);
    assert!(stage.call(Method::GET, &[], Some(&policy)).await.is_ok());

    for _ in 0..3 {
        // Its `Retry-After` is longer than any caller waits, so it is called once, and the breaker stays closed.
        let error = stage.call(Method::GET, &[], Some(&policy)).await.unwrap_err();
        assert!(matches!(error, CallError::Tried { attempts: 1, .. }), "{error:?}");
        assert!(error.is_over_limit());
    }
}

#[tokio::test]
async fn calls_below_the_level_of_an_app_are_not_sent() {
    let stage = Stage::new(&[(200, Some(("outrigger-level", "200"))), (200, None)]).await;
    let throttle = Some(ThrottleSettings::default());
    let policy = CallPolicy::new(Policy { throttle, ..Policy::default() }, 10);
    let crawl = [("outrigger-criticality", "sheddable")];
    stage.call(Method::GET, &crawl, Some(&policy)).await.unwrap();
    let refused = stage.call(Method::GET, &crawl, Some(&policy)).await.unwrap_err();
    let CallError::NotAdmitted { reason, .. } = refused else { panic!("{refused}") };
    assert_eq!(reason, reason::THROTTLED);
    stage.call(Method::GET, &[], Some(&policy)).await.unwrap();
    assert_eq!(stage.requests(), 2);
}

#[tokio::test]
async fn a_full_bulkhead_rejects_calls() {
    let stage = Stage::silent().await;
    let bulkhead = BulkheadSettings {
        seats: Concurrency::Fixed(1),
        queue_max: 0,
        ..BulkheadSettings::default()
    };
    let policy = Policy { bulkhead: Some(bulkhead), ..Policy::default() };
    let policy = CallPolicy::new(policy, 10);
    let mut first = Box::pin(stage.call(Method::GET, &[], Some(&policy)));
    assert!(futures_util::poll!(&mut first).is_pending());

    let error = stage.call(Method::GET, &[], Some(&policy)).await.unwrap_err();
    let CallError::NotAdmitted { reason, quota: None, .. } = error else { panic!("{error}") };
    assert_eq!(reason, reason::BULKHEAD_FULL);
}

#[tokio::test]
async fn a_deadline_in_a_header_holds_without_any_policy() {
    let stage = Stage::silent().await;
    let error = stage.call(Method::GET, &[("outrigger-timeout-ms", "30")], None).await.unwrap_err();
    assert!(matches!(error, CallError::Timeout { waiting_for: Phase::Answer, .. }), "{error}");

    let stage = Stage::new(&[(200, None)]).await;
    let headers = [("x-request-timeout", "20s"), ("outrigger-timeout-ms", "40000")];
    stage.call(Method::GET, &headers, None).await.unwrap();
    let seen = stage.seen.lock();
    let left: u64 = seen[0]["outrigger-timeout-ms"].to_str().unwrap().parse().unwrap();
    assert!((10_000..20_000).contains(&left), "{left}: the earliest holds");
}

#[tokio::test]
async fn a_failing_instance_is_ejected_and_an_unreachable_one_is_skipped() {
    let world = SimWorld::new(1);
    let asked: Arc<Mutex<[usize; 2]>> = Arc::default();
    let mut servers = Vec::new();
    for (number, status) in [(0, 200), (1, 500)] {
        let asked = Arc::clone(&asked);
        let server = Server::http1(&world, move |_| {
            asked.lock()[number] += 1;
            async move { Response::builder().status(status).body(body::empty()).unwrap() }
        });
        servers.push(server.await);
    }

    let outbound = OutboundClient::new(OutboundSettings::default(), world.clone());
    let invoker = Invoker::new(outbound, world.clone());
    let directory = Directory::new();
    let register =
        |server: &Server| directory.register("app", "default", server.channel(&world, Http));
    let _both: Vec<Registration> = servers.iter().map(register).collect();
    let outliers = OutlierSettings { consecutive_failures: 3, ..OutlierSettings::default() };
    let settings = BalanceSettings { outliers: Some(outliers), ..BalanceSettings::default() };
    let policy = CallPolicy::new(Policy::default(), 10)
        .with(CallOptions { balance: Some(settings), ..CallOptions::default() });
    let target = directory.resolve("app", "default").unwrap();
    let path = CanonicalPath::parse("/x").unwrap();
    let call = async || {
        let call = invoker.invoke(Invocation {
            policy: Some(&policy),
            ..invocation(&target, &path, body::empty(), within_long(&world))
        });
        soon(&world, call).await.unwrap().status()
    };
    for _ in 0..40 {
        call().await;
    }
    let [well, ill] = *asked.lock();
    assert!(well + ill == 40 && ill <= 5, "{well} {ill}");

    // An instance that is gone does not fail the call.
    let gone = servers.remove(0);
    let address = gone.address;
    drop(gone);
    soon(&world, async {
        while tokio::net::TcpStream::connect(address).await.is_ok() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    for _ in 0..10 {
        assert_eq!(call().await, 500, "the other one answers");
    }
}

#[tokio::test]
async fn a_balancer_skips_a_recently_unreachable_instance() {
    let world = SimWorld::new(1);
    let answers = |_| async { Response::new(body::empty()) };
    let here = Server::http1(&world, answers).await;
    let gone = Server::http1(&world, answers).await;
    let directory = Directory::new();
    let channel = gone.channel(&world, Http);
    let _both = [
        directory.register("app", "default", here.channel(&world, Http)),
        directory.register("app", "default", Arc::clone(&channel)),
    ];
    drop(gone);
    soon(&world, async {
        while !channel.is_unavailable() {
            drop(send(&world, &channel, get("/")).await);
        }
    })
    .await;
    let Ok(Target::App(instances)) = directory.resolve("app", "default") else { panic!("no app") };

    // It was never ejected: one failure is not enough for that.
    let policy = CallPolicy::new(Policy::default(), 10)
        .with(CallOptions { balance: Some(BalanceSettings::default()), ..CallOptions::default() });
    let balancing = policy.balancing(&instances, &HeaderMap::new(), world.mono());
    for _ in 0..50 {
        let chosen = balancing.pick(&Tried::default(), world.mono(), &*world).unwrap().unwrap();
        assert!(!Arc::ptr_eq(&chosen.preferred().channel, &channel));
    }
}

//! Fallbacks for failed calls, and injected faults.

use super::{
    response_cache::{Headers, Stage},
    servers::{Server, soon, within_long},
};
use crate::{
    Alternate, Alternates, AppProtocol::Http, BoxError, CallError, CallFallback, CallOptions,
    CallPolicy, CanonicalPath, Directory, FallbackSettings, FaultInjection, FaultSettings,
    GrpcFallback, HeaderEdits, HttpCache, HttpCacheSettings, Invocation, Registration,
    StaticAnswer, Target, body,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use outrigger_kernel::{BoxFuture, Deadline, Mono, World};
use outrigger_resilience::{
    Abort, Backoff, Fault, FaultRule, HeaderIs, Matching, Policy, Retry, Step,
    cache::{CacheSettings, StoreBounds},
};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

type Steps = Vec<Step<String, StaticAnswer>>;

fn sorry() -> Step<String, StaticAnswer> {
    let headers = HeaderMap::from_iter([(
        HeaderName::from_static("content-type"),
        HeaderValue::from_static("text/plain"),
    )]);
    let body = Bytes::from_static(b"sorry");
    Step::Answer(StaticAnswer { headers, body, ..StaticAnswer::new(StatusCode::OK) })
}

fn with(steps: Steps, all_methods: bool) -> CallPolicy {
    CallPolicy::new(Policy::default(), 10).with(CallOptions {
        fallback: Some(fallback(steps, all_methods)),
        ..CallOptions::default()
    })
}

fn fallback(steps: Steps, all_methods: bool) -> Arc<CallFallback> {
    let settings = FallbackSettings {
        steps,
        statuses: vec![500..=599],
        all_methods,
        grpc: GrpcFallback::default(),
        flag: None,
        bounds: StoreBounds::default(),
        body_max: 1_000,
    };
    CallFallback::new("soft", settings)
}

async fn outcome_of(stage: &Stage, policy: &CallPolicy, headers: Headers) -> (u16, String, String) {
    let answer = stage.call(policy, Method::GET, headers).await.unwrap();
    let status = answer.status().as_u16();
    let how = answer.headers().get("outrigger-degraded");
    let how = how.map_or("", |how| how.to_str().unwrap()).to_owned();
    let text = answer.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(text.to_vec()).unwrap(), how)
}

#[tokio::test]
async fn failures_get_a_fallback_and_refusals_do_not() {
    let stage = Stage::new(503, &[], "down").await;
    let policy = with(vec![sorry()], false);
    let (status, text, how) = outcome_of(&stage, &policy, &[]).await;
    assert_eq!((status, text.as_str(), how.as_str()), (200, "sorry", "static"));

    // A failed write gets no fallback.
    let written = stage.call(&policy, Method::POST, &[]).await.unwrap();
    assert_eq!(written.status(), 503);
    for status in [400, 401, 403, 404, 429] {
        stage.respond_with(status, &[], "no");
        assert_eq!(
            outcome_of(&stage, &policy, &[]).await,
            (status, "no".to_owned(), String::new())
        );
    }
}

#[tokio::test]
async fn the_last_good_answer_is_for_the_same_request() {
    let stage = Stage::new(200, &[("set-cookie", "a=b")], "good").await;
    let policy = with(vec![Step::LastGood { age_max: Duration::from_secs(60) }, sorry()], false);
    let own: Headers = &[("authorization", "me"), ("traceparent", "1")];
    assert_eq!(outcome_of(&stage, &policy, own).await.1, "good");
    stage.respond_with(500, &[], "down");
    let again: Headers = &[("authorization", "me"), ("traceparent", "2")];
    let answer = stage.call(&policy, Method::GET, again).await.unwrap();
    assert_eq!(answer.headers()["outrigger-degraded"], "last-good; age=0");
    assert!(answer.headers().contains_key("age") && !answer.headers().contains_key("set-cookie"));
    let (_, text, how) = outcome_of(&stage, &policy, &[("authorization", "you")]).await;
    assert_eq!((text.as_str(), how.as_str()), ("sorry", "static"));

    // A reload keeps the stored responses.
    let again_settings = policy.options().fallback.as_ref().unwrap().settings().clone();
    let after = CallPolicy::new(Policy::default(), 10)
        .with(CallOptions {
            fallback: Some(CallFallback::new("soft", again_settings)),
            ..CallOptions::default()
        })
        .with_state_of(&policy);
    assert_eq!(outcome_of(&stage, &after, own).await.1, "good");

    // Responses that forbid storing, or are too long, are not stored.
    for says in [&[("cache-control", "no-store")] as Headers, &[("vary", "*")]] {
        let stage = Stage::new(200, says, "secret").await;
        let policy = with(vec![Step::LastGood { age_max: Duration::from_secs(60) }], false);
        outcome_of(&stage, &policy, &[]).await;
        stage.respond_with(500, &[], "down");
        assert_eq!(outcome_of(&stage, &policy, &[]).await.0, 500, "{says:?}");
    }
}

/// Another app, which answers with what it was sent.
#[derive(Debug)]
struct Other {
    target: Target,
}

impl Alternates for Other {
    fn find<'f>(
        &'f self,
        name: &'f str,
        _: &http::HeaderMap,
        _deadline: Deadline,
    ) -> BoxFuture<'f, Result<Alternate<'f>, CallError>> {
        assert_eq!(name, "spare");
        let target = self.target.clone();
        Box::pin(async { Ok(Alternate { target, policy: None, edits: HeaderEdits::default() }) })
    }
}

#[tokio::test]
async fn an_alternate_target_is_called_only_when_that_is_safe() {
    let stage = Stage::new(503, &[], "down").await;
    let echo = |request: Request<Incoming>| async move {
        let (head, body) = request.into_parts();
        let sent = body.collect().await.unwrap().to_bytes();
        let text = format!("{} {} {}", head.method, head.uri, String::from_utf8_lossy(&sent));
        Response::new(body::full(text))
    };

    let server = Server::http1(&stage.world, echo).await;
    let directory = Directory::new();
    let _kept: Registration =
        directory.register("spare", "default", server.channel(&stage.world, Http));
    let other = Other { target: directory.resolve("spare", "default").unwrap() };
    let spare = Step::Alternate { target: "spare".to_owned(), time_min: Duration::ZERO };
    let policy = with(vec![spare, sorry()], true);
    let path = CanonicalPath::parse("/a").unwrap();
    let key: HeaderMap = HeaderMap::from_iter([(
        HeaderName::from_static("idempotency-key"),
        HeaderValue::from_static("k"),
    )]);
    for (method, headers, expected) in [
        (Method::GET, HeaderMap::new(), "GET /a?q=1 paid"),
        (Method::PUT, key.clone(), "PUT /a?q=1 paid"),
        (Method::POST, key, "sorry"),
        (Method::POST, HeaderMap::new(), "sorry"),
    ] {
        let call = stage.invoker.invoke(Invocation {
            target: &stage.target,
            caller: None,
            method,
            path: &path,
            operation: None,
            query: Some("q=1"),
            headers,
            edits: HeaderEdits::default(),
            body: body::full("paid"),
            policy: Some(&policy),
            reconnect: None,
            timeouts: within_long(&stage.world),
            alternates: Some(&other),
            log: None,
            is_sent_once: false,
        });

        let answer = soon(&stage.world, call).await.unwrap();
        let how = answer.headers()["outrigger-degraded"].to_str().unwrap().to_owned();
        let text = answer.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(text, expected);
        let expected = if text == "sorry" { "static" } else { "alternate; target=\"spare\"" };
        assert_eq!(how, expected);
    }
}

#[tokio::test]
async fn a_write_that_fails_at_the_alternate_target_counts_as_sent() {
    let stage = Stage::new(500, &[], "charged, and then failed").await;
    let other = Other { target: stage.target.clone() };
    let spare = Step::Alternate { target: "spare".to_owned(), time_min: Duration::ZERO };
    let policy = with(vec![spare], true);
    let absent = Target::absent("bank", "default");
    let path = CanonicalPath::parse("/a").unwrap();
    let call = stage.invoker.invoke(Invocation {
        target: &absent,
        caller: None,
        method: Method::POST,
        path: &path,
        operation: None,
        query: None,
        headers: HeaderMap::new(),
        edits: HeaderEdits::default(),
        body: body::full("paid"),
        policy: Some(&policy),
        reconnect: None,
        timeouts: within_long(&stage.world),
        alternates: Some(&other),
        log: None,
        is_sent_once: false,
    });

    let error = soon(&stage.world, call).await.unwrap_err();
    assert_eq!(stage.requests(), 1);
    assert!(!error.nothing_sent() && error.root().nothing_sent(), "{error:?}");
}

#[tokio::test]
async fn the_target_is_not_called_while_the_flag_is_on() {
    let stage = Stage::new(200, &[], "own").await;
    let on = Arc::new(AtomicBool::new(false));
    let flagged = |steps| {
        let flag = Some("shop-down".to_owned());
        let fallback = CallFallback::new(
            "soft",
            FallbackSettings { flag, ..fallback(steps, false).settings().clone() },
        );
        let known = Arc::clone(&on);
        fallback.set_flag_source(move |flag| flag == "shop-down" && known.load(Ordering::SeqCst));
        CallPolicy::new(Policy::default(), 10)
            .with(CallOptions { fallback: Some(fallback), ..CallOptions::default() })
    };

    let last_good = Step::LastGood { age_max: Duration::from_secs(60) };
    let policy = flagged(vec![last_good.clone(), sorry()]);
    assert_eq!(outcome_of(&stage, &policy, &[]).await, (200, "own".to_owned(), String::new()));

    on.store(true, Ordering::SeqCst);
    let (_, text, how) = outcome_of(&stage, &policy, &[]).await;
    assert_eq!((text.as_str(), how.as_str()), ("own", "last-good; age=0; flag=\"shop-down\""));
    let (_, text, how) = outcome_of(&stage, &policy, &[("x-other", "1")]).await;
    assert_eq!((text.as_str(), how.as_str()), ("sorry", "static; flag=\"shop-down\""));
    let mut substitute = stage.call(&policy, Method::GET, &[]).await.unwrap();
    assert!(crate::is_switched_off(substitute.headers()));
    crate::fallback::mark(&mut substitute, "static");
    assert!(!crate::is_switched_off(substitute.headers()));
    assert_eq!(stage.requests(), 1);

    // If no step has a response, the error says why. The fallback does not apply to writes.
    let refused = stage.call(&flagged(vec![last_good]), Method::GET, &[]).await.unwrap_err();
    assert!(refused.to_string().contains("feature flag shop-down is on"), "{refused}");
    assert_eq!(stage.call(&policy, Method::POST, &[]).await.unwrap().status(), 200);
    on.store(false, Ordering::SeqCst);
    assert_eq!(outcome_of(&stage, &policy, &[]).await.2, "");
}

fn injected(faults: &[(Fault, f64)], headers: Vec<HeaderIs>) -> FaultSettings {
    let rule = |(fault, share): &(Fault, f64)| FaultRule {
        fault: *fault,
        share: *share,
        headers: headers.clone(),
    };
    FaultSettings { rules: faults.iter().map(rule).collect(), lasts: Duration::from_secs(60) }
}

#[tokio::test]
async fn faults_look_like_network_failures_and_expire() {
    let stage = Stage::new(200, &[], "well").await;
    let now = stage.world.mono();
    let chaos_only = [HeaderIs { name: "x-chaos".to_owned(), value: None }];
    let settings = injected(&[(Fault::Abort(Abort::Http(503)), 1.0)], chaos_only.to_vec());
    let retry = Retry {
        backoff: Backoff::Constant { delay: Duration::from_millis(1) },
        max_retries: Some(2),
        matching: Matching::parse("503", "").unwrap(),
    };
    let retried = Policy { retry: Some(retry), ..Policy::default() };
    let policy = CallPolicy::new(retried.clone(), 10).with(CallOptions {
        faults: Some(FaultInjection::begin(settings, now)),
        ..CallOptions::default()
    });
    let answer = stage.call(&policy, Method::GET, &[("x-chaos", "yes")]).await.unwrap();
    assert_eq!(answer.headers()["outrigger-fault"], "abort");

    let totals = policy.options().faults.as_ref().unwrap().totals();
    assert_eq!((totals.aborted, stage.requests()), (3, 0), "a retry takes it for a failure");
    assert_eq!(stage.call(&policy, Method::GET, &[]).await.unwrap().status(), 200);

    // Reloading the same settings does not restart the faults; edited settings do; and they expire.
    let same = FaultInjection::begin(
        policy.options().faults.as_ref().unwrap().settings().clone(),
        Mono(u64::MAX / 2),
    );
    let after = CallPolicy::new(retried, 10)
        .with(CallOptions { faults: Some(same), ..CallOptions::default() })
        .with_state_of(&policy);
    assert_eq!(after.options().faults.as_ref().unwrap().totals().aborted, 3);
    assert!(
        after.options().faults.as_ref().unwrap().left(now.plus(Duration::from_secs(60))).is_none()
    );

    after.options().faults.as_ref().unwrap().stop();
    let calm = stage.call(&after, Method::GET, &[("x-chaos", "yes")]).await.unwrap();
    assert_eq!(calm.status(), 200);

    let reset = injected(&[(Fault::Abort(Abort::Reset), 1.0)], Vec::new());
    let policy = CallPolicy::new(Policy::default(), 10).with(CallOptions {
        faults: Some(FaultInjection::begin(reset, now)),
        ..CallOptions::default()
    });
    let error = stage.call(&policy, Method::GET, &[]).await.unwrap_err();
    assert!(matches!(error, CallError::Broken { .. }) && !error.nothing_sent(), "{error}");
}

#[tokio::test]
async fn a_dropped_call_times_out_and_a_response_is_corrupted() {
    let stage = Stage::new(200, &[], "twenty bytes of text").await;
    let now = stage.world.mono();
    let timed = Policy { timeout: Some(Duration::from_millis(20)), ..Policy::default() };
    let dropped = injected(&[(Fault::Drop, 1.0)], Vec::new());
    let policy = CallPolicy::new(timed, 10).with(CallOptions {
        faults: Some(FaultInjection::begin(dropped, now)),
        ..CallOptions::default()
    });
    let error = stage.call(&policy, Method::GET, &[]).await.unwrap_err();
    assert!(matches!(error, CallError::Timeout { .. }), "{error}");
    assert_eq!(stage.requests(), 0);

    let least = Duration::from_millis(5);
    let faults = [
        (Fault::Delay { least, most: least }, 1.0),
        (Fault::Corrupt { every: 2 }, 1.0),
        (Fault::Bandwidth { bytes_per_s: 1_000 }, 1.0),
    ];
    let settings = injected(&faults, Vec::new());
    let policy = CallPolicy::new(Policy::default(), 10).with(CallOptions {
        faults: Some(FaultInjection::begin(settings, now)),
        ..CallOptions::default()
    });
    let begun = stage.world.mono();
    let (status, text, _) = {
        let answer = stage.call(&policy, Method::GET, &[]).await.unwrap();
        let status = answer.status().as_u16();
        let bytes = answer.into_body().collect().await.unwrap().to_bytes();
        (status, bytes, ())
    };
    assert!(status == 200 && text.len() == 20 && text != "twenty bytes of text", "{text:?}");
    let took = stage.world.mono().since(begun);
    assert!(took >= Duration::from_millis(25), "{took:?}");
}

#[tokio::test]
async fn a_faulted_response_does_not_outlive_the_fault() {
    let cache = || {
        let minute = Duration::from_secs(60);
        let cache = CacheSettings { fresh_for: minute, ..CacheSettings::default() };
        HttpCache::new(
            "s",
            HttpCacheSettings { cache, key_headers: Vec::new(), coalesce_any: false },
        )
    };

    let last_good = || fallback(vec![Step::LastGood { age_max: Duration::from_secs(60) }], false);
    let gone = Fault::Abort(Abort::Http(404));
    for fault in [Fault::Corrupt { every: 2 }, gone] {
        let cached = CallOptions { cache: Some(cache()), ..CallOptions::default() };
        let kept = CallOptions { fallback: Some(last_good()), ..CallOptions::default() };
        for options in [cached, kept] {
            let stage = Stage::new(200, &[], "twenty bytes of text").await;
            let faults =
                FaultInjection::begin(injected(&[(fault, 1.0)], Vec::new()), stage.world.mono());
            let policy = CallPolicy::new(Policy::default(), 10)
                .with(CallOptions { faults: Some(faults), ..options });
            assert_ne!(outcome_of(&stage, &policy, &[]).await.1, "twenty bytes of text");

            policy.options().faults.as_ref().unwrap().stop();
            if policy.options().fallback.as_ref().is_some() {
                stage.respond_with(500, &[], "down");
                assert_eq!(outcome_of(&stage, &policy, &[]).await.1, "down", "{fault:?}");
            } else {
                assert_eq!(
                    outcome_of(&stage, &policy, &[]).await.1,
                    "twenty bytes of text",
                    "{fault:?}"
                );
            }
        }
    }
}

#[tokio::test]
async fn the_last_good_answer_of_one_host_is_not_that_of_another() {
    for (name, one, other) in [
        ("host", "a.example", "b.example"),
        ("x-forwarded-host", "a.example", "b.example"),
        ("forwarded", "for=10.0.0.1;host=a.example", "for=10.0.0.1;Host=b.example"),
    ] {
        let stage = Stage::new(200, &[], "of a").await;
        let policy = with(vec![Step::LastGood { age_max: Duration::from_secs(60) }], false);
        let one: Headers = Box::leak(Box::new([(name, one)]));
        let other: Headers = Box::leak(Box::new([(name, other)]));
        outcome_of(&stage, &policy, one).await;
        stage.respond_with(500, &[], "down");
        assert_eq!(outcome_of(&stage, &policy, one).await.1, "of a", "{name}");
        assert_eq!(outcome_of(&stage, &policy, other).await.1, "down", "{name}");
    }
}

/// A body that announces its length and never arrives.
struct Promised;

impl http_body::Body for Promised {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        _cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Pending
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(4)
    }
}

#[tokio::test]
async fn an_alternate_target_gets_the_remaining_time() {
    let stage = Stage::new(200, &[], "late").await;
    stage.close();
    let told = |request: Request<Incoming>| async move {
        let left = request.headers()["outrigger-timeout-ms"].to_str().unwrap().to_owned();
        Response::new(body::full(left))
    };
    let server = Server::http1(&stage.world, told).await;
    let directory = Directory::new();
    let _kept = directory.register("spare", "default", server.channel(&stage.world, Http));
    let other = Other { target: directory.resolve("spare", "default").unwrap() };
    let spare = Step::Alternate { target: "spare".to_owned(), time_min: Duration::ZERO };
    let timed = Policy { timeout: Some(Duration::from_millis(100)), ..Policy::default() };
    let policy = CallPolicy::new(timed, 10).with(CallOptions {
        fallback: Some(fallback(vec![spare], true)),
        ..CallOptions::default()
    });
    let path = CanonicalPath::parse("/a").unwrap();
    for (time, content) in [("10000", body::empty()), ("100", body::streamed(Promised))] {
        let is_whole = http_body::Body::is_end_stream(&content);
        let call = stage.invoker.invoke(Invocation {
            target: &stage.target,
            caller: None,
            method: Method::GET,
            path: &path,
            operation: None,
            query: None,
            headers: HeaderMap::from_iter([(
                HeaderName::from_static("outrigger-timeout-ms"),
                HeaderValue::from_static(time),
            )]),
            edits: HeaderEdits::default(),
            body: content,
            policy: Some(&policy),
            reconnect: None,
            timeouts: within_long(&stage.world),
            alternates: Some(&other),
            log: None,
            is_sent_once: false,
        });

        let ended = soon(&stage.world, call).await;
        if is_whole {
            let left = ended.unwrap().into_body().collect().await.unwrap().to_bytes();
            let left: u64 = String::from_utf8_lossy(&left).parse().unwrap();
            assert!(left <= 9_900, "{left} ms of 10 s, of which a tenth of a second is gone");
        } else {
            assert!(ended.is_err(), "the body never came");
        }
    }
}

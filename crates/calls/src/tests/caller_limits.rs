//! Rate limits and bulkheads for each caller, route or key: a caller that exceeds its limit does not affect the others.

use super::{
    policies::Stage,
    servers::{soon, within_long},
};
use crate::{
    Body, CallError, CallOptions, CallPolicy, Caller, CallerBulkhead, CallerLimits,
    CallerRateLimit, CanonicalPath, HeaderEdits, Inbound, Invocation, LimitKey, Target, body,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use outrigger_resilience::{
    Algorithm, BulkheadSettings, CellBulkheadSettings, Concurrency, Policy, Quota,
};
use std::{sync::Arc, time::Duration};

const TENANT: HeaderName = HeaderName::from_static("x-tenant");

fn two_an_hour(by: LimitKey) -> CallerRateLimit {
    let quota = Quota::new(2, Duration::from_secs(3_600));
    CallerRateLimit { by, quota, algorithm: Algorithm::SlidingWindow, keys_max: 100 }
}

fn limited(limit: CallerRateLimit) -> CallPolicy {
    CallPolicy::new(Policy::default(), 10).with(CallOptions {
        limits: CallerLimits::new(Some(limit), None, 1),
        ..CallOptions::default()
    })
}

async fn call(
    stage: &Stage,
    (caller, path, tenant): (&str, &str, &str),
    policy: Option<&CallPolicy>,
) -> Result<Response<Body>, CallError> {
    let caller = Caller {
        app_id: caller.to_owned(),
        namespace: "default".to_owned(),
        trust_domain: "public".to_owned(),
    };
    let path = CanonicalPath::parse(path).unwrap();
    let headers = HeaderMap::from_iter([(TENANT, HeaderValue::from_str(tenant).unwrap())]);
    let call = stage.invoker.invoke(Invocation {
        target: &stage.target,
        caller: Some(&caller),
        method: Method::GET,
        path: &path,
        operation: None,
        query: None,
        headers,
        edits: HeaderEdits::default(),
        body: body::empty(),
        policy,
        reconnect: None,
        timeouts: within_long(&stage.world),
        alternates: None,
        log: None,
        is_sent_once: false,
    });
    soon(&stage.world, call).await
}

#[tokio::test]
async fn each_key_has_its_own_limit_and_gets_its_remaining_quota() {
    let header = LimitKey { header: Some(TENANT), ..LimitKey::default() };
    let route = LimitKey { route: true, ..LimitKey::default() };
    let both = LimitKey { route: true, ..header.clone() };
    let one = ("a", "/x", "noisy");
    let same = ("b", "/x", "noisy");
    for (by, same, other) in [
        (header, ("a", "/y", "noisy"), ("a", "/x", "quiet")),
        (route, ("a", "/x", "quiet"), ("a", "/y", "noisy")),
        (both, same, ("a", "/y", "noisy")),
    ] {
        let stage = Stage::new(&[(200, None)]).await;
        let policy = limited(two_an_hour(by.clone()));
        let told = call(&stage, one, Some(&policy)).await.unwrap();
        let left = told.headers()["ratelimit"].to_str().unwrap();
        assert!(left.starts_with("\"app\";r=1;t="), "{left}");
        assert_eq!(told.headers()["ratelimit-policy"], "\"app\";q=2;w=3600");
        assert!(call(&stage, same, Some(&policy)).await.is_ok());
        let over = call(&stage, one, Some(&policy)).await.unwrap_err();
        assert!(over.is_over_limit() && over.nothing_sent(), "{by:?}: {over}");
        assert!(call(&stage, other, Some(&policy)).await.is_ok(), "{by:?}");

        // A reload does not reset an unchanged limit.
        let after = limited(two_an_hour(by)).with_state_of(&policy);
        assert!(call(&stage, one, Some(&after)).await.is_err());
    }
}

#[tokio::test]
async fn inbound_limits_count_callers_separately_whatever_their_policy() {
    let stage = Stage::new(&[(200, None)]).await;
    let Target::App(instances) = &stage.target else { panic!("no app") };
    let caller = LimitKey { caller: true, ..LimitKey::default() };
    let limits = CallerLimits::new(Some(two_an_hour(caller)), None, 1);
    let before = Inbound::new("app", Policy::default(), limits, 0);
    instances.channels()[0].set_inbound(Some(Arc::new(before)));
    let noisy = ("noisy", "/x", "one");
    for _ in 0..2 {
        call(&stage, noisy, None).await.unwrap();
    }
    assert!(call(&stage, noisy, None).await.unwrap_err().is_over_limit());
    assert!(call(&stage, ("quiet", "/x", "one"), None).await.is_ok());
}

#[tokio::test]
async fn a_caller_that_fills_its_shards_does_not_block_others() {
    let stage = Stage::silent().await;
    let cell = BulkheadSettings {
        seats: Concurrency::Fixed(1),
        queue_max: 0,
        ..BulkheadSettings::default()
    };
    let cells = CellBulkheadSettings { cells: 16, hand: 2, cell, seed: 0 };
    let by = LimitKey { header: Some(TENANT), ..LimitKey::default() };
    let limits = CallerLimits::new(None, Some(CallerBulkhead { by, cells }), 1);
    let policy = CallPolicy::new(Policy::default(), 10)
        .with(CallOptions { limits, ..CallOptions::default() });
    let noisy = ("a", "/x", "noisy");
    let mut hanging: Vec<_> =
        (0..2).map(|_| Box::pin(call(&stage, noisy, Some(&policy)))).collect();
    for one in &mut hanging {
        assert!(futures_util::poll!(one).is_pending());
    }

    let full = call(&stage, noisy, Some(&policy)).await.unwrap_err();
    assert!(matches!(full, CallError::NotAdmitted { quota: None, .. }), "{full}");
    let mut quiet = Box::pin(call(&stage, ("a", "/x", "quiet"), Some(&policy)));
    assert!(futures_util::poll!(&mut quiet).is_pending(), "it has a permit");
}

//! The response cache: single flight, what is stored for whom, and what happens when the target fails.

use super::servers::{Server, soon, within_long};
use crate::{
    AccessList, AppProtocol::Http, Body, BoxError, CallError, CallOptions, CallPolicy,
    CanonicalPath, Directory, HeaderEdits, HttpCache, HttpCacheSettings, Invocation, Invoker,
    OutboundClient, OutboundSettings, Registration, Target, access::Action, body,
};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Request, Response};
use http_body::Frame;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use outrigger_kernel::World;
use outrigger_resilience::{
    Policy,
    cache::{CacheSettings, Early, StoreBounds},
};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

pub(super) type Headers = &'static [(&'static str, &'static str)];

/// An app with a configurable next response, which counts its requests.
pub(super) struct Stage {
    pub(super) world: Arc<SimWorld>,
    pub(super) invoker: Arc<Invoker>,
    pub(super) target: Target,
    answer: Arc<Mutex<(u16, Headers, &'static str)>>,
    may_answer: tokio::sync::watch::Sender<bool>,
    asked: Arc<AtomicUsize>,
    _server: Server,
    _registration: Registration,
}

impl Stage {
    pub(super) async fn new(status: u16, headers: Headers, text: &'static str) -> Self {
        let world = SimWorld::new(1);
        let answer = Arc::new(Mutex::new((status, headers, text)));
        let asked = Arc::new(AtomicUsize::new(0));
        let (may_answer, opened) = tokio::sync::watch::channel(true);
        let says = Arc::clone(&answer);
        let count = Arc::clone(&asked);
        let server = Server::http1(&world, move |request: Request<Incoming>| {
            count.fetch_add(1, SeqCst);
            let (status, headers, text) = *says.lock();
            let mut opened = opened.clone();
            async move {
                let _opened = opened.wait_for(|open| *open).await;
                let mut answer = Response::builder().status(status);
                for (name, value) in headers {
                    answer = answer.header(*name, *value);
                }
                let has = request.headers().get("if-none-match");
                if has.is_some_and(|tag| headers.contains(&("etag", tag.to_str().unwrap()))) {
                    return answer.status(304).body(body::empty()).unwrap();
                }
                answer.body(body::full(text)).unwrap()
            }
        })
        .await;

        let outbound = OutboundClient::new(OutboundSettings::default(), world.clone());
        let invoker = Invoker::new(outbound, world.clone());
        let directory = Directory::new();
        let registration = directory.register("app", "default", server.channel(&world, Http));
        let target = directory.resolve("app", "default").unwrap();
        Self {
            world,
            invoker,
            target,
            answer,
            may_answer,
            asked,
            _server: server,
            _registration: registration,
        }
    }

    pub(super) fn respond_with(&self, status: u16, headers: Headers, text: &'static str) {
        *self.answer.lock() = (status, headers, text);
    }

    /// Makes the app hold back all responses from now on.
    pub(super) fn close(&self) {
        self.may_answer.send_replace(false);
    }

    pub(super) async fn call(
        &self,
        policy: &CallPolicy,
        method: Method,
        headers: Headers,
    ) -> Result<Response<Body>, CallError> {
        let headers = headers
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let path = CanonicalPath::parse("/x").unwrap();
        let call = self.invoker.invoke(Invocation {
            target: &self.target,
            caller: None,
            method,
            path: &path,
            operation: None,
            query: Some("q=1"),
            headers: headers.collect(),
            edits: HeaderEdits::default(),
            body: body::empty(),
            policy: Some(policy),
            reconnect: None,
            timeouts: within_long(&self.world),
            alternates: None,
            log: None,
            is_sent_once: false,
        });
        soon(&self.world, call).await
    }

    /// Makes a `GET`; returns status, body and cache status.
    pub(super) async fn get(&self, policy: &CallPolicy, headers: Headers) -> (u16, String, String) {
        let answer = self.call(policy, Method::GET, headers).await.unwrap();
        let status = answer.status().as_u16();
        let found = answer.headers().get("cache-status").unwrap().to_str().unwrap().to_owned();
        let text = answer.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(text.to_vec()).unwrap(), found)
    }

    pub(super) fn requests(&self) -> usize {
        self.asked.load(SeqCst)
    }
}

fn settings() -> CacheSettings {
    CacheSettings { jitter: 0.0, early: Early::Off, ..CacheSettings::default() }
}

fn with_state_of(cache: CacheSettings) -> CallPolicy {
    let settings = HttpCacheSettings { cache, key_headers: Vec::new(), coalesce_any: false };
    CallPolicy::new(Policy::default(), 10).with(CallOptions {
        cache: Some(HttpCache::new("short", settings)),
        ..CallOptions::default()
    })
}

const MINUTE: Headers = &[("cache-control", "max-age=60")];

#[tokio::test]
async fn a_response_is_cached_for_its_lifetime_and_has_an_age() {
    let stage = Stage::new(200, MINUTE, "one").await;
    let policy = with_state_of(settings());
    let (status, text, found) = stage.get(&policy, &[]).await;
    assert_eq!((status, text.as_str()), (200, "one"));
    assert!(found.starts_with("outrigger; fwd=miss; stored; ttl="), "{found}");
    stage.respond_with(200, MINUTE, "two");
    let answer = stage.call(&policy, Method::GET, &[]).await.unwrap();
    assert!(answer.headers().contains_key("age"));
    let (_, text, found) = stage.get(&policy, &[]).await;
    assert!(text == "one" && found.starts_with("outrigger; hit; ttl="), "{text} {found}");
    assert_eq!(stage.requests(), 1);

    // A write is forwarded, and invalidates the entry.
    let written = stage.call(&policy, Method::POST, &[]).await.unwrap();
    assert_eq!(written.headers()["cache-status"], "outrigger; fwd=method");
    let (_, text, _) = stage.get(&policy, &[]).await;
    assert_eq!((text.as_str(), stage.requests()), ("two", 3));
    // The caller can demand a fresh response.
    let (_, _, found) = stage.get(&policy, &[("cache-control", "no-cache")]).await;
    assert!(found.contains("fwd=miss"), "{found}");
    assert_eq!(stage.requests(), 4);
}

#[tokio::test]
async fn a_write_invalidates_the_entries_for_all_key_headers() {
    let stage = Stage::new(200, MINUTE, "one").await;
    let key_headers = vec![HeaderName::from_static("x-tenant")];
    let settings = HttpCacheSettings { cache: settings(), key_headers, coalesce_any: false };
    let cache = Some(HttpCache::new("short", settings));
    let policy = CallPolicy::new(Policy::default(), 10)
        .with(CallOptions { cache, ..CallOptions::default() });
    let a: Headers = &[("x-tenant", "a")];
    let b: Headers = &[("x-tenant", "b")];
    stage.get(&policy, a).await;
    assert!(stage.get(&policy, a).await.2.contains("hit"));

    stage.respond_with(200, MINUTE, "two");
    stage.call(&policy, Method::POST, b).await.unwrap();
    assert_eq!(stage.get(&policy, a).await.1, "two");
}

#[tokio::test]
async fn a_request_with_a_further_credential_gets_its_own_response() {
    let stage = Stage::new(200, MINUTE, "").await;
    let policy = with_state_of(settings());
    let callers: [(Headers, &str); 3] = [
        (&[], "anybody"),
        (&[("x-api-key", "k")], "all tenants"),
        (&[("x-api-key", "k"), ("x-tenant", "t")], "one tenant"),
    ];
    for (asks, text) in callers.repeat(2) {
        stage.respond_with(200, MINUTE, text);
        assert_eq!(stage.get(&policy, asks).await.1, text);
    }
    assert_eq!(stage.requests(), callers.len());
}

#[tokio::test]
async fn a_private_response_is_not_shared() {
    let authorized: Headers = &[("authorization", "Bearer a")];
    for (says, asks) in [
        (MINUTE, authorized),
        (&[("cache-control", "private, max-age=60")] as Headers, &[] as Headers),
        (&[("cache-control", "max-age=60, must-revalidate")], authorized),
        (&[("cache-control", "no-store")], &[]),
        (&[("cache-control", "max-age=60"), ("set-cookie", "a=b")], &[]),
        (&[], &[]),
    ] {
        let stage = Stage::new(200, says, "mine").await;
        let policy = with_state_of(settings());
        for _ in 0..2 {
            let (_, text, found) = stage.get(&policy, asks).await;
            assert_eq!((text.as_str(), found.as_str()), ("mine", "outrigger; fwd=miss; stored=?0"));
        }
        assert_eq!(stage.requests(), 2, "{says:?}");
    }

    // A public response is stored, per user if the policy names the header that identifies the user.
    let public: Headers = &[("cache-control", "public, max-age=60")];
    let stage = Stage::new(200, public, "all").await;
    let cache = HttpCacheSettings {
        cache: settings(),
        key_headers: vec![HeaderName::from_static("x-tenant")],
        coalesce_any: false,
    };
    let policy = CallPolicy::new(Policy::default(), 10)
        .with(CallOptions { cache: Some(HttpCache::new("s", cache)), ..CallOptions::default() });
    stage.get(&policy, authorized).await;
    assert!(stage.get(&policy, authorized).await.2.starts_with("outrigger; hit"));
    assert!(stage.get(&policy, &[("x-tenant", "b")]).await.2.contains("fwd=miss"));
    assert_eq!(stage.requests(), 2);
}

#[tokio::test]
async fn ten_thousand_readers_of_one_expired_answer_are_one_call() {
    let stage =
        Arc::new(Stage::new(200, &[("cache-control", "max-age=0"), ("etag", "v1")], "old").await);
    let policy = Arc::new(with_state_of(settings()));
    stage.get(&policy, &[]).await;
    stage.respond_with(200, MINUTE, "new");
    stage.may_answer.send_replace(false);
    let mut readers = tokio::task::JoinSet::new();
    for _ in 0..10_000 {
        let stage = Arc::clone(&stage);
        let policy = Arc::clone(&policy);
        readers.spawn(async move { stage.get(&policy, &[]).await });
    }

    // All readers wait, and the target has been called once for all of them.
    while stage.requests() < 2 {
        tokio::task::yield_now().await;
    }
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    stage.may_answer.send_replace(true);
    let all = readers.join_all().await;
    assert!(all.iter().all(|(status, text, _)| (*status, text.as_str()) == (200, "new")));
    let collapsed = all.iter().filter(|(.., found)| found.ends_with("collapsed")).count();
    assert_eq!((stage.requests(), collapsed), (2, 9_999));
}

#[tokio::test]
async fn a_waiter_for_another_variant_makes_its_own_call() {
    for (status, says) in [
        (200, &[("cache-control", "max-age=60"), ("vary", "x-user")] as Headers),
        (503, &[("vary", "x-user")]),
        (503, &[("vary", "*")]),
    ] {
        let stage = Arc::new(Stage::new(status, says, "theirs").await);
        let policy = Arc::new(with_state_of(settings()));
        stage.may_answer.send_replace(false);

        let reader = |headers: Headers| {
            let stage = Arc::clone(&stage);
            let policy = Arc::clone(&policy);
            #[expect(clippy::disallowed_methods, reason = "a test's own task")]
            let task = tokio::spawn(async move { stage.get(&policy, headers).await.2 });
            task
        };
        let first = reader(&[("x-user", "a")]);
        while stage.requests() < 1 {
            tokio::task::yield_now().await;
        }

        let second = reader(&[("x-user", "b")]);
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        stage.may_answer.send_replace(true);
        first.await.unwrap();
        let found = second.await.unwrap();
        assert!(!found.contains("collapsed") && stage.requests() == 2, "{says:?} {found}");
    }
}

#[tokio::test]
async fn a_response_without_a_lifetime_is_cached_as_configured_unless_there_is_a_cookie() {
    let stage = Stage::new(200, &[], "told").await;
    let policy = with_state_of(CacheSettings { fresh_for: Duration::from_secs(60), ..settings() });
    for asks in [&[] as Headers, &[("cookie", "sid=1")], &[("authorization", "me")]] {
        let before = stage.requests();
        stage.get(&policy, asks).await;
        policy.options().cache.as_ref().unwrap().clear(stage.world.mono());
        stage.get(&policy, asks).await;
        let again = stage.get(&policy, asks).await.2;
        assert_eq!(again.contains("hit"), asks.is_empty(), "{asks:?} {again}");
        policy.options().cache.as_ref().unwrap().clear(stage.world.mono());
        assert!(stage.requests() > before);
    }
}

#[tokio::test]
async fn a_cancelled_reader_does_not_cancel_the_shared_call() {
    let stage = Arc::new(Stage::new(200, MINUTE, "there").await);
    let policy = Arc::new(with_state_of(settings()));
    stage.may_answer.send_replace(false);

    let reader = || {
        let stage = Arc::clone(&stage);
        let policy = Arc::clone(&policy);
        #[expect(clippy::disallowed_methods, reason = "a test's own task")]
        let task = tokio::spawn(async move { stage.get(&policy, &[]).await });
        task
    };
    let first = reader();
    while stage.requests() < 1 {
        tokio::task::yield_now().await;
    }

    let second = reader();
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    first.abort();
    let _aborted = first.await;
    stage.may_answer.send_replace(true);
    assert_eq!(second.await.unwrap().1, "there");
    assert_eq!(stage.requests(), 1);
}

#[tokio::test]
async fn a_stale_entry_is_revalidated_and_served_when_the_target_fails() {
    let tagged: Headers = &[("cache-control", "max-age=0, stale-if-error=60"), ("etag", "v1")];
    let stage = Stage::new(200, tagged, "old").await;
    let policy = with_state_of(settings());
    stage.get(&policy, &[]).await;
    let (status, text, found) = stage.get(&policy, &[]).await;
    assert_eq!((status, text.as_str()), (200, "old"));
    assert!(found.starts_with("outrigger; fwd=stale; fwd-status=304"), "{found}");

    // The caller's validator is compared in the cache.
    let answer = stage.call(&policy, Method::GET, &[("if-none-match", "v1")]).await.unwrap();
    assert_eq!(answer.status(), 304);
    stage.respond_with(503, &[], "down");
    let answer = stage.call(&policy, Method::GET, &[]).await.unwrap();
    assert_eq!(answer.headers()["outrigger-degraded"], "stale");
    assert_eq!((answer.status().as_u16(), stage.requests()), (200, 4));
    // A refusal by the target is not replaced by a stale response.
    stage.respond_with(403, &[], "no");
    assert_eq!(stage.get(&policy, &[]).await.0, 403);
}

#[tokio::test]
async fn stale_while_revalidate_responds_at_once_and_refreshes() {
    let stage =
        Stage::new(200, &[("cache-control", "max-age=0, stale-while-revalidate=60")], "old");
    let stage = stage.await;
    let policy = with_state_of(settings());
    stage.get(&policy, &[]).await;
    stage.respond_with(200, MINUTE, "new");
    let (_, text, found) = stage.get(&policy, &[]).await;
    assert!(text == "old" && found.starts_with("outrigger; hit; ttl="), "{text} {found}");

    let mut text = String::new();
    for _ in 0..1_000 {
        text = stage.get(&policy, &[]).await.1;
        if text == "new" {
            break;
        }
        stage.world.sleep(Duration::from_millis(1)).await;
    }
    assert_eq!((text.as_str(), stage.requests()), ("new", 2));
}

#[tokio::test]
async fn a_failure_is_shared_with_all_waiters_and_long_responses_stream() {
    let stage = Arc::new(Stage::new(503, &[], "down").await);
    let policy = Arc::new(with_state_of(settings()));
    stage.may_answer.send_replace(false);
    let mut readers = tokio::task::JoinSet::new();
    for _ in 0..100 {
        let stage = Arc::clone(&stage);
        let policy = Arc::clone(&policy);
        readers.spawn(async move { stage.get(&policy, &[]).await.0 });
    }

    while stage.requests() < 1 {
        tokio::task::yield_now().await;
    }
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    stage.may_answer.send_replace(true);
    assert!(readers.join_all().await.into_iter().all(|status| status == 503));
    assert_eq!(stage.requests(), 1);

    let small = with_state_of(CacheSettings { body_max: 3, ..settings() });
    stage.respond_with(200, MINUTE, "longer than that");
    for _ in 0..2 {
        assert_eq!(stage.get(&small, &[]).await.1, "longer than that");
    }
    assert_eq!(stage.requests(), 3);
}

#[tokio::test]
async fn the_access_list_is_checked_before_the_cache() {
    let stage = Stage::new(200, MINUTE, "secret").await;
    let policy = with_state_of(settings());
    stage.get(&policy, &[]).await;
    let Target::App(instances) = &stage.target else { panic!() };
    instances.channels()[0]
        .set_access(Some(Arc::new(AccessList::new(Some(Action::Deny), Vec::new()))));
    let refused = stage.call(&policy, Method::GET, &[]).await.unwrap_err();
    assert!(matches!(refused, CallError::Forbidden(_)), "{refused}");
}

#[tokio::test]
async fn memory_is_bounded_and_a_reload_keeps_the_entries() {
    let stage = Stage::new(200, MINUTE, "kept").await;
    let bounds = StoreBounds { entries_max: 2, bytes_max: 1 << 20 };
    let policy = with_state_of(CacheSettings { bounds, ..settings() });
    stage.get(&policy, &[]).await;
    let timed = Policy { timeout: Some(Duration::from_secs(1)), ..Policy::default() };
    let cache =
        HttpCache::new("short", policy.options().cache.as_ref().unwrap().settings().clone());
    let after = CallPolicy::new(timed, 10)
        .with(CallOptions { cache: Some(cache), ..CallOptions::default() })
        .with_state_of(&policy);
    assert!(stage.get(&after, &[]).await.2.starts_with("outrigger; hit"));

    let other = with_state_of(settings()).with_state_of(&after);
    assert!(stage.get(&other, &[]).await.2.contains("fwd=miss"), "other bounds, another cache");
    assert_eq!((after.options().cache.as_ref().unwrap().len(), stage.requests()), (1, 2));
    after.options().cache.as_ref().unwrap().clear(stage.world.mono());
    assert!(policy.options().cache.as_ref().unwrap().is_empty());
}

#[tokio::test]
async fn a_shared_call_has_its_first_callers_deadline_and_waiters_restart_it() {
    let stage = Arc::new(Stage::new(200, MINUTE, "there").await);
    let policy = Arc::new(with_state_of(settings()));
    stage.close();

    let reader = |headers: Headers| {
        let stage = Arc::clone(&stage);
        let policy = Arc::clone(&policy);
        #[expect(clippy::disallowed_methods, reason = "a test's own task")]
        let task = tokio::spawn(async move { stage.call(&policy, Method::GET, headers).await });
        task
    };
    let hasty = reader(&[("outrigger-timeout-ms", "50")]);
    while stage.requests() < 1 {
        tokio::task::yield_now().await;
    }

    let within_long = reader(&[]);
    let late = hasty.await.unwrap().unwrap_err();
    assert!(matches!(late.root(), CallError::Timeout { .. }), "{late}");
    // The shared call has timed out with its first caller, and a caller with more time calls again.
    while stage.requests() < 2 {
        stage.world.sleep(Duration::from_millis(1)).await;
    }
    stage.may_answer.send_replace(true);
    assert_eq!(within_long.await.unwrap().unwrap().status(), 200);
    assert!(stage.get(&policy, &[]).await.2.contains("hit"));
}

#[tokio::test]
async fn an_endless_response_is_not_buffered() {
    for (kind, time) in [("text/event-stream; charset=utf-8", "10000"), ("text/plain", "200")] {
        let mut stage = Stage::new(200, &[], "").await;
        let endless = move |_| async move {
            let first = futures_util::stream::iter([Ok::<_, BoxError>(Frame::data(
                Bytes::from_static(b"one"),
            ))]);
            let rest = futures_util::StreamExt::chain(first, futures_util::stream::pending());
            let answer = Response::builder().header("content-type", kind);
            answer.body(body::streamed(http_body_util::StreamBody::new(rest))).unwrap()
        };

        let server = Server::http1(&stage.world, endless).await;
        let directory = Directory::new();
        let _kept = directory.register("endless", "default", server.channel(&stage.world, Http));
        stage.target = directory.resolve("endless", "default").unwrap();

        let policy =
            with_state_of(CacheSettings { fresh_for: Duration::from_secs(60), ..settings() });
        let asks: Headers = Box::leak(Box::new([("outrigger-timeout-ms", time)]));
        let begun = stage.world.mono();
        let mut answer = stage.call(&policy, Method::GET, asks).await.unwrap();
        let took = stage.world.mono().since(begun);
        assert!(took < Duration::from_secs(3), "{kind}: {took:?}");

        let first = answer.body_mut().frame().await.unwrap().unwrap();
        assert_eq!(first.data_ref().unwrap(), "one");
        assert_eq!(answer.headers()["cache-status"], "outrigger; fwd=miss; stored=?0");
    }
}

//! Outages as `healthz` and the metrics show them, in simulated time.

use super::{watch_outages, watch_store};
use crate::{
    CallPolicies, Components, Host, HostParts, Settings, Surface, components::probe::Probe,
    metrics::Metrics, pipeline::http::handle, trace::NoTelemetry,
};
use futures_util::FutureExt;
use http::Request;
use outrigger_calls::{
    AppChannel, AppProtocol, AppTarget, CallPolicy, ChannelSettings, Directory, Invoker,
    OutboundClient, OutboundSettings, body,
};
use outrigger_kernel::World;
use outrigger_keyspace::{
    Space, Write,
    conformance::{Interruptible, Interruption},
    memory::Memory,
};
use outrigger_resilience::{BreakerSettings, Policy};
use outrigger_sim::SimWorld;
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A host that is not ready yet. If it has an app, that is on a socket which does not exist.
fn starting(settings: Settings) -> Arc<Host> {
    let world: Arc<dyn World> = SimWorld::new(1);
    let app = settings.app.port.map(|port| {
        let protocol = AppProtocol::Http;
        let socket = Some("/dev/null/app".into());
        let target = AppTarget { protocol, host: String::new(), port, socket };
        AppChannel::new(target, ChannelSettings::default(), Arc::clone(&world))
    });

    let outbound = OutboundClient::new(OutboundSettings::default(), Arc::clone(&world));
    Host::new(HostParts {
        blocks: Box::leak(Box::new(crate::Blocks::new(&[]))),
        app_id: "shop".to_owned(),
        namespace: String::new(),
        directory: Directory::new(),
        invoker: Invoker::new(outbound, Arc::clone(&world)),
        world,
        forwarding: None,
        app,
        settings,
        configuration: outrigger_resources::Configuration::default(),
        metrics: Metrics::new(None, "0").for_app("shop", ""),
        telemetry: Arc::new(NoTelemetry),
        on_shutdown: Box::new(drop),
    })
}

fn host(settings: Settings) -> Arc<Host> {
    let host = starting(settings);
    host.health.set_ready(true);
    host.health.set_outbound_ready(true);
    drop(host.world.spawn("outages", Box::pin(watch_outages(Arc::clone(&host)))));
    host
}

fn watch(host: &Host, space: &Space) {
    let watching = watch_store(host.metrics.node(), space.clone(), "north".to_owned());
    drop(host.world.spawn("store", Box::pin(watching)));
}

async fn ask(host: &Arc<Host>, method: &str, path: &str) -> (u16, Value) {
    let request = Request::builder().method(method).uri(path).header("host", "here");
    let reply = handle(Arc::clone(host), Surface::Full, request.body(body::empty()).unwrap());
    let (head, content) = Box::pin(reply).await.into_parts();
    let content = body::collect(content, 1 << 20).await.unwrap();
    (head.status.as_u16(), serde_json::from_slice(&content).unwrap_or_default())
}

/// After `seconds`: the status of `healthz?components=true`, which must come at once, and its outages.
async fn after(host: &Arc<Host>, seconds: u64) -> (u16, Value) {
    host.world.sleep(Duration::from_secs(seconds)).await;
    let asked_at = host.world.mono();
    let (status, answer) = ask(host, "GET", "/v1.0/healthz?components=true").await;
    assert_eq!(host.world.mono(), asked_at);
    for path in ["/v1.0/healthz", "/v1.0/healthz/outbound"] {
        assert_eq!(ask(host, "GET", path).await.0, 204);
    }
    (status, answer["outages"].clone())
}

fn has_gauge(host: &Host, labels_and_value: &str) -> bool {
    host.metrics
        .node()
        .text()
        .lines()
        .any(|line| line.starts_with("outrigger_outage{") && line.ends_with(labels_and_value))
}

#[tokio::test(start_paused = true)]
async fn a_store_that_hangs_or_refuses_is_shown_until_it_returns() {
    for (outage, cause) in [
        (Interruption::Hangs, "it has not answered for 5 s (north)"),
        (Interruption::Refuses, "refused (north)"),
    ] {
        let host = host(Settings::default());
        let (link, space) = Interruptible::open(Arc::clone(&host.world));
        watch(&host, &space);
        assert_eq!(ask(&host, "GET", "/v1.0/healthz?components=true").await.0, 204);
        link.interrupt(Some(outage));
        assert_eq!(after(&host, 8).await.0, 503);

        let (status, outages) = after(&host, 592).await;
        assert_eq!((status, outages[0]["cause"].as_str()), (503, Some(cause)));
        assert!((598..=600).contains(&outages[0]["seconds"].as_u64().unwrap()), "{outages}");
        assert!(space.is_unavailable() && has_gauge(&host, r#"kind="store",name="store"} 1"#));
        link.interrupt(None);
        assert_eq!(after(&host, 1).await.0, 204);
        assert!(!space.is_unavailable() && has_gauge(&host, r#"kind="store",name="store"} 0"#));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failover_is_no_outage() {
    let host = host(Settings::default());
    let (link, space) = Interruptible::open(Arc::clone(&host.world));
    watch(&host, &space);
    assert_eq!(after(&host, 1).await.0, 204);
    link.interrupt(Some(Interruption::Hangs));
    assert_eq!(after(&host, 4).await.0, 204);
    link.interrupt(None);
    assert_eq!(after(&host, 3).await.0, 204);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_keeps_answering_slowly_is_shown_but_still_waited_for() {
    let host = host(Settings::default());
    let (link, space) = Interruptible::open(Arc::clone(&host.world));
    watch(&host, &space);
    for _ in 0..20 {
        link.interrupt(Some(Interruption::Hangs));
        host.world.sleep(Duration::from_millis(1_500)).await;
        link.interrupt(None);
        host.world.sleep(Duration::from_millis(1)).await;
    }

    let (status, outages) = after(&host, 0).await;
    assert!(status == 503 && outages[0]["cause"].to_string().contains("above 400 ms"), "{outages}");
    assert!(!space.is_unavailable());
    assert_eq!(after(&host, 1).await.0, 204);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_takes_no_writes_is_shown_after_one_was_tried() {
    let host = host(Settings::default());
    let (link, space) = Interruptible::open(Arc::clone(&host.world));
    watch(&host, &space);
    link.hold_commits(true);
    assert_eq!(after(&host, 10).await.0, 204);
    let put = Write::Put { key: "k".into(), value: "v".into(), expires_at: None };
    assert!(space.write(vec![put]).now_or_never().is_none());
    let (status, outages) = after(&host, 9).await;
    assert!(status == 503 && outages[0]["cause"].to_string().contains("no writes"), "{outages}");
    link.hold_commits(false);
    assert_eq!(after(&host, 1).await.0, 204);
}

#[tokio::test(start_paused = true)]
async fn a_full_store_is_shown_until_it_has_room_even_without_more_writes() {
    let host = host(Settings::default());
    let (link, space) = Interruptible::open(Arc::clone(&host.world));
    watch(&host, &space);
    link.interrupt(Some(Interruption::Full));
    let put = Write::Put { key: "k".into(), value: "v".into(), expires_at: None };
    space.write(vec![put]).await.unwrap_err();
    let (status, outages) = after(&host, 60).await;
    assert_eq!((status, outages[0]["kind"].as_str()), (503, Some("disk")));
    link.interrupt(None);
    assert_eq!(after(&host, 5).await.0, 204);
}

#[tokio::test(start_paused = true)]
async fn a_component_is_probed_without_traffic_until_it_is_removed() {
    let host = host(Settings { api_token: Some("secret".to_owned()), ..Settings::default() });
    watch(&host, &Space::new(Memory::new(Arc::clone(&host.world)), Arc::clone(&host.world)));
    let frozen = Probe::new(Arc::new(|| Box::pin(std::future::pending())));
    let probes = BTreeMap::from([("redis".to_owned(), frozen)]);
    let components = Arc::new(Components { probes, ..Components::default() });
    host.use_components(Arc::clone(&components));
    assert_eq!(after(&host, 1).await.0, 503, "it has never answered");
    assert_eq!(after(&host, 9).await.0, 503);

    host.use_components(components);
    let (_, outages) = after(&host, 10).await;
    assert_eq!(
        (outages[0]["name"].as_str(), outages[0]["seconds"].as_u64()),
        (Some("redis"), Some(20))
    );
    assert!(outages[0]["cause"].is_null(), "causes name addresses, so they need the token");
    host.use_components(Arc::default());
    assert_eq!(after(&host, 1).await.0, 204);
}

#[tokio::test(start_paused = true)]
async fn callees_and_breakers_are_shown_and_leave_the_app_ready() {
    let host = host(Settings::default());
    let policy = Policy { breaker: Some(BreakerSettings::default()), ..Policy::default() };
    let named = BTreeMap::from([("pay".to_owned(), Arc::new(CallPolicy::new(policy, 9)))]);
    let calls = CallPolicies::new(named, None);
    host.use_components(Arc::new(Components { calls, ..Components::default() }));
    ask(&host, "GET", "/v1.0/invoke/order-api/method/total").await;
    ask(&host, "POST", "/v1.0-alpha1/policies/pay/open").await;
    let (status, outages) = after(&host, 1).await;
    let names = [0, 1].map(|at| outages[at]["name"].as_str());
    assert_eq!((status, names), (200, [Some("order-api"), Some("pay")]));

    ask(&host, "POST", "/v1.0-alpha1/policies/pay/auto").await;
    assert_eq!(after(&host, 1).await.1.as_array().map(Vec::len), Some(1));
    assert_eq!(after(&host, 400).await.0, 204, "a callee that is no longer called is forgotten");
}

#[tokio::test(start_paused = true)]
async fn a_breaker_that_nothing_tries_again_is_not_listed_for_ever() {
    let host = host(Settings::default());
    let policy = Policy { breaker: Some(BreakerSettings::default()), ..Policy::default() };
    let policy = Arc::new(CallPolicy::new(policy, 9));
    let breaker = policy.target_breaker().unwrap();
    let now = host.world.mono();
    while let Ok(pass) = breaker.enter(now) {
        pass.report(outrigger_resilience::Outcome::FAILURE, now);
    }
    let calls = CallPolicies::new(BTreeMap::from([("pay".to_owned(), Arc::clone(&policy))]), None);
    host.use_components(Arc::new(Components { calls, ..Components::default() }));
    assert_eq!(after(&host, 120).await.0, 200);
    assert_eq!(after(&host, 300).await.0, 204);
}

#[tokio::test(start_paused = true)]
async fn an_app_that_does_not_start_or_is_unhealthy_is_a_problem() {
    let mut settings = Settings::default();
    (settings.app.port, settings.app.health) = (Some(80), Some(crate::AppHealthCheck::default()));
    let host = starting(settings);
    let found = async |seconds| {
        host.world.sleep(Duration::from_secs(seconds)).await;
        super::problems(&host).into_iter().map(|problem| problem.what).collect::<String>()
    };
    assert_eq!(found(29).await, "");
    assert_eq!(found(2).await, "an instance of shop has not started");

    host.health.set_ready(true);
    assert_eq!(found(1).await, "");
    tokio::select! {
        () = host.app.as_ref().unwrap().wait_until_open(Duration::from_secs(1)) => unreachable!(),
        what = found(31) => assert_eq!(what, "an instance of shop has stopped listening"),
    }
    assert_eq!(found(10).await, "", "no work waits");
    let _check = super::watch_app(&host);
    assert_eq!(found(1).await, "an instance of shop fails its health check");
    host.health.set_ready(false);
    assert_eq!(found(1).await, "", "it is stopping");
}

#[tokio::test(start_paused = true)]
async fn a_call_of_an_unknown_app_waits_for_the_start_of_the_runtime() {
    let host = host(Settings::default());
    host.directory.set_starting(true);
    let headers = http::HeaderMap::new();
    let began = host.world.mono();
    let resolve = || crate::calls::resolve(&host, "till", &headers, None);
    assert!(resolve().await.is_err());
    assert_eq!(host.world.mono().since(began), Duration::from_secs(3));

    let starting = async {
        host.world.sleep(Duration::from_secs(1)).await;
        let registration = host.directory.register_without_port("till", "");
        host.directory.set_starting(false);
        registration
    };
    assert!(tokio::join!(resolve(), starting).0.is_ok());
}

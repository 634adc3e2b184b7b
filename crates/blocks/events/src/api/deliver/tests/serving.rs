//! Discovery, reloads, health and shutdown of subscriptions.

use super::{
    Fixture, TIMEOUT, components, declared, event,
    http_server::{Call, HttpServer, free_port},
    route,
};
use crate::{Consumer, Verdict};
use outrigger_calls::{AppChannel, AppProtocol, ChannelSettings, Health};
use outrigger_kernel::{Deadline, World};
use outrigger_proto::runtime::v1 as pb;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// Topic, first path and kind of each served subscription.
fn listed(list: &[pb::PubsubSubscription]) -> Vec<(String, String, &'static str)> {
    let one = |one: &pb::PubsubSubscription| {
        let path = one.rules.as_ref().unwrap().rules[0].path.clone();
        (one.topic.clone(), path, one.r#type().as_str_name())
    };
    list.iter().filter(|one| !one.metadata.contains_key("notServed")).map(one).collect()
}

/// Topics that are not served, and why.
pub(super) fn not_served(subscriptions: &super::Subscriptions) -> Vec<(String, String)> {
    let list = subscriptions.list().into_iter();
    list.filter_map(|one| Some((one.topic, one.metadata.get("notServed")?.clone()))).collect()
}

fn row(topic: &str, path: &str, kind: &'static str) -> (String, String, &'static str) {
    (topic.to_owned(), path.to_owned(), kind)
}

pub(super) fn wants(list: &'static str) -> impl Fn(&Call) -> (u16, String) + Send + Sync + 'static {
    move |call| (200, if call.path == "/dapr/subscribe" { list.to_owned() } else { String::new() })
}

#[tokio::test]
async fn the_app_is_asked_once_it_listens_and_wins_over_files() {
    let fixture = Fixture::new();
    let port = free_port().await;
    let subscriptions = Arc::new(fixture.subscriptions(AppProtocol::Http, port));
    let files = declared(&[("orders", &route("/file")), ("other", &route("/other"))]);
    let mut starting = {
        let subscriptions = subscriptions.clone();
        let components = fixture.components();
        Box::pin(async move { subscriptions.start(files, components, None).await })
    };
    let pause = fixture.world.sleep(Duration::from_millis(50));
    tokio::select! { _ = &mut starting => panic!("the app does not listen yet"), () = pause => {} }
    let waiting = not_served(&subscriptions);
    assert!(waiting.len() == 2 && waiting[0].1.contains("not yet said"), "{waiting:?}");

    // While it starts it returns an error, twice.
    let asked = AtomicU32::new(0);
    let mut server = HttpServer::start_on(&fixture, port, move |call| {
        let list = r#"[{"pubsubname":"broker","topic":"orders","route":"/app"},{"topic":7}]"#;
        match call.path.as_str() {
            "/dapr/subscribe" if asked.fetch_add(1, Ordering::SeqCst) < 2 => (503, String::new()),
            "/dapr/subscribe" => (200, list.to_owned()),
            _ => (200, String::new()),
        }
    })
    .await;
    assert!(fixture.soon(starting).await);

    let expected = [row("orders", "/app", "PROGRAMMATIC"), row("other", "/other", "DECLARATIVE")];
    assert_eq!(listed(&subscriptions.list()), expected);
    fixture.publish("orders", [event("1", "x")]).await;
    assert_eq!(server.call(&fixture).await.path, "/app");
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
    assert!(listed(&subscriptions.list()).is_empty());
}

#[tokio::test]
async fn an_unusable_response_keeps_declared_subscriptions() {
    for (status, answer) in [
        (200, "<html>"),
        (200, "{}"),
        (400, "no"),
        (404, ""),
        (501, ""),
        (500, "<html>"),
        (204, ""),
    ] {
        let fixture = Fixture::new();
        let asked = AtomicU32::new(0);
        let server = HttpServer::start(&fixture, move |_| {
            assert_eq!(asked.fetch_add(1, Ordering::SeqCst), 0, "it is asked once");
            (status, answer.to_owned())
        })
        .await;
        let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
        let files = declared(&[("orders", &route("/file"))]);
        fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
        assert_eq!(
            listed(&subscriptions.list()),
            [row("orders", "/file", "DECLARATIVE")],
            "{status} {answer}"
        );
    }
}

#[tokio::test]
async fn discovery_can_be_turned_off() {
    let fixture = Fixture::new();
    let server = HttpServer::start(&fixture, |call| panic!("{call:?}")).await;
    let mut target = fixture.target(Some(fixture.channel(AppProtocol::Http, server.port)));
    target.ask_for_subscriptions = false;
    let subscriptions = super::Subscriptions::new(target);
    let files = declared(&[("orders", &route("/file"))]);
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    assert_eq!(subscriptions.list().len(), 1);
}

#[tokio::test]
async fn discovery_can_wait_for_a_broker_or_a_gateway() {
    for gets_broker in [true, false] {
        let fixture = Fixture::new();
        let asked = Arc::new(AtomicU32::new(0));
        let count = Arc::clone(&asked);
        let server = HttpServer::start(&fixture, move |_| {
            count.fetch_add(1, Ordering::SeqCst);
            (200, r#"[{"pubsubname":"broker","topic":"t","route":"/t"}]"#.to_owned())
        })
        .await;
        let mut target = fixture.target(Some(fixture.channel(AppProtocol::Http, server.port)));
        target.ask_without_broker = false;

        let subscriptions = super::Subscriptions::new(target);
        assert!(fixture.soon(subscriptions.start(Vec::new(), Arc::default(), None)).await);
        assert_eq!(asked.load(Ordering::SeqCst), 0);

        let has_route = || subscriptions.has_route(&outrigger_server::FoldedPath::new("/t"));
        if gets_broker {
            fixture.soon(subscriptions.reconcile(Vec::new(), fixture.components())).await;
        } else {
            assert_eq!(has_route(), None);
        }

        let known = async {
            while subscriptions.list().is_empty() {
                fixture.world.sleep(Duration::from_millis(5)).await;
            }
        };
        fixture.soon(known).await;
        assert_eq!((has_route(), asked.load(Ordering::SeqCst)), (Some(true), 1));
        fixture.soon(subscriptions.start(Vec::new(), fixture.components(), None)).await;
        assert_eq!(asked.load(Ordering::SeqCst), if gets_broker { 1 } else { 2 });
    }
}

#[tokio::test]
async fn forbidden_and_invalid_subscriptions_do_not_affect_others() {
    let fixture = Fixture::with(|component| {
        component.scopes.protected = ["secret".to_owned()].into();
    });
    let server = HttpServer::start(
        &fixture,
        wants(
            r#"[{"pubsubname":"broker","topic":"secret","route":"/s"},
            {"pubsubname":"nobody","topic":"t","route":"/t"},
            {"pubsubname":"broker","topic":"bad","routes":{"rules":[{"match":"event.","path":"/b"}]}},
            {"pubsubname":"broker","topic":"space","route":"/a b"},
            {"pubsubname":"broker","topic":"nowhere"},
            {"pubsubname":"broker","topic":"loop","route":"/l","deadLetterTopic":"loop"},
            {"pubsubname":"broker","topic":"orders/#/paid","route":"/o"},
            {"pubsubname":"broker","topic":"good","route":"/overruled"},
            {"pubsubname":"broker","topic":"good","route":"/g"}]"#,
        ),
    )
    .await;

    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let mut files = declared(&[("foreign", &route("/f"))]);
    files[0].head.scopes = vec!["another-app".to_owned()];
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    assert_eq!(listed(&subscriptions.list()), [row("good", "/g", "PROGRAMMATIC")]);

    let refused = not_served(&subscriptions);
    let topics: Vec<&str> = refused.iter().map(|(topic, _)| topic.as_str()).collect();
    assert_eq!(topics, ["secret", "t", "bad", "space", "nowhere", "loop", "orders/#/paid"]);
    assert!(refused[6].1.contains("pattern"), "{refused:?}");
}

#[tokio::test]
async fn a_reload_changes_the_difference_and_drops_nothing_in_flight() {
    let fixture = Fixture::new();
    let mut server = HttpServer::start(&fixture, wants("[]")).await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let files = declared(&[("orders", &route("/old")), ("same", &route("/same"))]);
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    server.permits.forget_permits(usize::MAX);
    fixture.publish("orders", [event("held", "x")]).await;
    assert_eq!(server.call(&fixture).await.path, "/old");

    let files = declared(&[
        ("orders", &route("/new")),
        ("same", &route("/same")),
        ("more", &route("/more")),
    ]);
    fixture.soon(subscriptions.reconcile(files, fixture.components())).await;
    let paths: Vec<_> =
        listed(&subscriptions.list()).into_iter().map(|(_, path, _)| path).collect();
    assert_eq!(paths, ["/new", "/same", "/more"]);

    fixture.publish("orders", [event("next", "x")]).await;
    let next = server.call(&fixture).await;
    assert_eq!((next.path.as_str(), next.event_id().as_str()), ("/new", "next"));
    server.permits.add_permits(1_000);
    fixture.soon(subscriptions.stop(TIMEOUT)).await;

    // Both were acknowledged: nothing comes again.
    let files = declared(&[("orders", &route("/again"))]);
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    fixture.publish("orders", [event("last", "x")]).await;
    assert_eq!(server.call(&fixture).await.event_id(), "last");
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
    assert!(server.is_quiet());
}

#[tokio::test]
async fn a_reload_keeps_one_delivery_at_a_time_and_holds_up_no_other_topic() {
    let fixture = Fixture::with(|component| component.max_in_flight = 1);
    let mut server = HttpServer::start(&fixture, wants("[]")).await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let files = declared(&[("orders", &route("/orders")), ("other", &route("/other"))]);
    fixture.soon(subscriptions.start(files.clone(), fixture.components(), None)).await;
    server.permits.forget_permits(usize::MAX);
    fixture.publish("orders", [event("held", "x"), event("next", "x")]).await;
    assert_eq!(server.call(&fixture).await.event_id(), "held");

    let reloaded = fixture.changed(|component| component.inbound.retry = Some(super::retry(1, "")));
    fixture.soon(subscriptions.reconcile(files, components(&reloaded))).await;
    tokio::time::pause();
    fixture.world.sleep(Duration::from_secs(290)).await;
    tokio::time::resume();
    fixture.publish("other", [event("other", "x")]).await;
    assert_eq!(server.call(&fixture).await.event_id(), "other");
    assert!(server.is_quiet(), "the first event is still being handled");
    server.permits.add_permits(1_000);
    assert_eq!(server.call(&fixture).await.event_id(), "next");
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
}

#[tokio::test]
async fn components_come_and_go() {
    let fixture = Fixture::new();
    let mut server = HttpServer::start(&fixture, wants("[]")).await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let files = declared(&[("orders", &route("/o"))]);
    fixture.soon(subscriptions.start(files.clone(), Arc::default(), None)).await;
    assert!(listed(&subscriptions.list()).is_empty());
    fixture.soon(subscriptions.reconcile(files.clone(), fixture.components())).await;
    assert_eq!(subscriptions.list().len(), 1);

    let other = fixture.changed(|component| component.max_in_flight = 1);
    fixture.soon(subscriptions.reconcile(files.clone(), components(&other))).await;
    fixture.publish("orders", [event("1", "x")]).await;
    assert_eq!(server.call(&fixture).await.event_id(), "1");
    let closed = fixture.changed(|component| component.scopes.allowed = ["else".to_owned()].into());
    fixture.soon(subscriptions.reconcile(files.clone(), components(&closed))).await;
    assert!(listed(&subscriptions.list()).is_empty());
    fixture.soon(subscriptions.reconcile(files, Arc::default())).await;
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
}

#[tokio::test]
async fn health_pauses_and_resumes_and_asks_again() {
    let fixture = Fixture::new();
    let asked = Arc::new(AtomicU32::new(0));
    let times = asked.clone();
    let mut server = HttpServer::start(&fixture, move |call| match call.path.as_str() {
        "/dapr/subscribe" => {
            let newer =
                if times.fetch_add(1, Ordering::SeqCst) == 0 { "/first" } else { "/second" };
            (200, format!(r#"[{{"pubsubname":"broker","topic":"orders","route":"{newer}"}}]"#))
        }
        _ => (200, String::new()),
    })
    .await;

    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let (verdict, health) = watch::channel(Health::Unhealthy);
    fixture.soon(subscriptions.start(Vec::new(), fixture.components(), Some(health))).await;
    assert_eq!(asked.load(Ordering::SeqCst), 0);

    fixture.publish("orders", [event("1", "x")]).await;
    verdict.send_replace(Health::Healthy);
    assert_eq!(server.call(&fixture).await.path, "/first");

    verdict.send_replace(Health::Unhealthy);
    fixture.soon(subscriptions.resume()).await;
    fixture.publish("orders", [event("2", "x")]).await;
    let pause = fixture.world.sleep(Duration::from_millis(100));
    pause.await;
    assert!(server.is_quiet(), "it is not well");
    verdict.send_replace(Health::Healthy);
    assert_eq!(server.call(&fixture).await.event_id(), "2");
    fixture.soon(subscriptions.settled()).await;
    assert_eq!(asked.load(Ordering::SeqCst), 2);
    fixture.publish("orders", [event("3", "x")]).await;
    assert_eq!(server.call(&fixture).await.path, "/second");

    fixture.soon(subscriptions.pause()).await;
    fixture.publish("orders", [event("4", "x")]).await;
    fixture.world.sleep(Duration::from_millis(100)).await;
    assert!(server.is_quiet(), "it is paused");
    fixture.soon(subscriptions.resume()).await;
    assert_eq!(server.call(&fixture).await.event_id(), "4");
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
}

#[tokio::test]
async fn unfinished_events_are_redelivered_uncounted() {
    let fixture = Fixture::new();
    let mut server = HttpServer::start(&fixture, wants("[]")).await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let spec = format!("  deadLetterTopic: dead\n{}", route("/o"));
    let files = declared(&[("orders", &spec)]);
    server.permits.forget_permits(usize::MAX);
    for round in 0..6 {
        fixture.soon(subscriptions.start(files.clone(), fixture.components(), None)).await;
        if round == 0 {
            fixture.publish("orders", [event("1", "x")]).await;
        }
        assert_eq!(server.call(&fixture).await.path, "/o", "{round}");
        if round % 2 == 0 {
            fixture.soon(subscriptions.stop(Duration::ZERO)).await;
        } else {
            fixture.soon(subscriptions.detach()).await;
        }
    }
}

/// An app that takes one event at a time, and a stop or a reload while others wait for their turn.
#[tokio::test]
async fn events_queued_for_the_app_are_kept_when_a_subscription_ends() {
    let fixture = Fixture::with(|component| component.inbound.retry = Some(super::retry(0, "")));
    let mut server = HttpServer::start(&fixture, wants("[]")).await;
    let channel = AppChannel::new(
        fixture.channel(AppProtocol::Http, server.port).target(),
        ChannelSettings { max_concurrency: Some(1), ..ChannelSettings::default() },
        fixture.world.clone(),
    );
    let subscriptions = super::Subscriptions::new(fixture.target(Some(channel)));
    let files = declared(&[("orders", &route("/o"))]);
    server.permits.forget_permits(usize::MAX);
    fixture.publish("orders", (0..20).map(|n| event(&n.to_string(), "x"))).await;
    for round in 0..2 {
        fixture.soon(subscriptions.start(files.clone(), fixture.components(), None)).await;
        let under_way = server.call(&fixture).await.event_id();
        // Long enough for the other events to be queued.
        fixture.world.sleep(Duration::from_millis(100)).await;

        let ending = async {
            match round {
                0 => subscriptions.stop(TIMEOUT).await,
                _ => subscriptions.reconcile(Vec::new(), fixture.components()).await,
            }
        };

        let free = async {
            fixture.world.sleep(Duration::from_millis(100)).await;
            server.permits.add_permits(1);
        };
        fixture.soon(async { tokio::join!(ending, free) }).await;
        fixture.world.sleep(Duration::from_millis(100)).await;
        assert!(server.is_quiet(), "another one came after {under_way}");
    }
    server.permits.add_permits(1_000);
    fixture.soon(subscriptions.reconcile(files, fixture.components())).await;

    let mut rest = Vec::new();
    for _ in 2..20 {
        rest.push(server.call(&fixture).await.event_id());
    }
    rest.sort_unstable();
    rest.dedup();
    assert_eq!(rest.len(), 18, "all others come, and none was counted as failed");
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
}

#[tokio::test]
async fn an_event_that_expires_while_it_waits_for_the_app_is_not_sent() {
    for is_bulk in [false, true] {
        let fixture = Fixture::new();
        let mut server = HttpServer::start(&fixture, wants("[]")).await;
        let mut app = fixture.http_app("/o", server.port);
        app.context.bulk = is_bulk;
        app.transport.0 = AppChannel::new(
            app.transport.0.target(),
            ChannelSettings { max_concurrency: Some(1), ..ChannelSettings::default() },
            fixture.world.clone(),
        );

        let due = Deadline::after(&*fixture.world, TIMEOUT);
        let turn = app.transport.0.turn(std::future::pending(), due).await;
        let mut batch =
            [1, 2].map(|number| fixture.delivery(number, event(&format!("e{number}"), "x")));
        batch[0].expires_at = Some(fixture.world.wall().plus(TIMEOUT));
        let free = async {
            fixture.world.jump_wall(60_000);
            drop(turn);
        };
        let (verdicts, ()) = tokio::join!(biased; app.deliver(batch.into()), free);
        assert!(verdicts[0] == Verdict::Release && verdicts[1] != Verdict::Release, "{verdicts:?}");

        let body = String::from_utf8_lossy(&server.call(&fixture).await.content).into_owned();
        assert!(
            body.contains(r#""e2""#) && !body.contains(r#""e1""#) && server.is_quiet(),
            "{body}"
        );
    }
}

#[tokio::test]
async fn an_app_without_a_port_gets_nothing_and_is_not_waited_for() {
    let fixture = Fixture::new();
    let subscriptions = super::Subscriptions::new(fixture.target(None));
    let files = declared(&[("orders", &route("/o"))]);
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    assert!(not_served(&subscriptions)[0].1.contains("no port"));
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
    let never_started = super::Subscriptions::new(fixture.target(None));
    fixture.soon(never_started.reconcile(Vec::new(), fixture.components())).await;
    fixture.soon(never_started.stop(TIMEOUT)).await;
}

#[tokio::test]
async fn an_interrupted_start_returns_false() {
    let fixture = Fixture::new();
    let subscriptions = Arc::new(fixture.subscriptions(AppProtocol::Http, free_port().await));
    let starting = subscriptions.start(Vec::new(), fixture.components(), None);
    let detaching = subscriptions.detach();
    let (served, ()) = fixture.soon(async { tokio::join!(starting, detaching) }).await;
    assert!(!served);
}

#[tokio::test]
async fn leaving_an_unreachable_app_costs_no_attempt() {
    let fixture = Fixture::with(|component| component.inbound.retry = Some(super::retry(0, "")));
    let server = HttpServer::start(&fixture, wants("[]")).await;
    let port = server.port;
    let mut target = fixture.target(Some(fixture.channel(AppProtocol::Http, port)));
    target.ask_for_subscriptions = false;
    let subscriptions = super::Subscriptions::new(target);
    let spec = format!("  deadLetterTopic: dead\n{}", route("/o"));
    let files = declared(&[("orders", &spec), ("dead", &route("/dead"))]);
    fixture.soon(subscriptions.start(files.clone(), fixture.components(), None)).await;
    drop(server);
    fixture.publish("orders", [event("1", "x")]).await;

    // Long enough for the delivery to be waiting for the app.
    fixture.world.sleep(Duration::from_millis(200)).await;
    fixture.soon(subscriptions.detach()).await;
    let mut server = HttpServer::start_on(&fixture, port, wants("[]")).await;
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    assert_eq!(server.call(&fixture).await.path, "/o");
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
}

#[tokio::test]
async fn a_subscription_that_ended_by_itself_is_opened_again() {
    let fixture = Fixture::new();
    let mut server = HttpServer::start(&fixture, |call| {
        (if call.path == "/dapr/subscribe" { 404 } else { 200 }, String::new())
    })
    .await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let files = declared(&[("orders", &route("/file"))]);
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    fixture.publish("orders", [event("1", "x")]).await;
    assert_eq!(server.call(&fixture).await.path, "/file");
    let forget = fixture.component.broker.forget("orders", "app");
    fixture.soon(forget).await.unwrap();

    // Events published before the group is registered again may be lost; keep publishing until one arrives.
    let received = async {
        loop {
            fixture.publish("orders", [event("2", "x")]).await;
            let pause = fixture.world.sleep(Duration::from_millis(50));
            tokio::select! {
                call = server.call(&fixture) => break call,
                () = pause => {}
            }
        }
    };
    assert_eq!(fixture.soon(received).await.path, "/file");
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
}

#[tokio::test(start_paused = true)]
async fn an_app_that_never_says_what_it_subscribes_to_is_reported() {
    let fixture = Fixture::new();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let channel = fixture.channel(AppProtocol::Http, silent.local_addr().unwrap().port());
    let (cause, mut reported) = watch::channel(String::new());
    let report = |why: Option<String>| drop(cause.send_replace(why.unwrap()));
    tokio::select! {
        _ = crate::api::deliver::discovery::ask(&channel, "shop", &*fixture.world, report) => {}
        () = fixture.world.sleep(Duration::from_secs(30)) => {}
    }
    assert!(reported.borrow_and_update().contains("--app-protocol"));
}

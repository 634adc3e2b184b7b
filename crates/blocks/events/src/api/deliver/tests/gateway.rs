//! What a gateway may reach of an app that does not list its subscriptions.

use super::{Fixture, Subscriptions, http_server::HttpServer};
use outrigger_calls::AppProtocol;
use outrigger_kernel::World;
use outrigger_server::FoldedPath;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};

const LIST: &str = r#"[{"pubsubname":"broker","topic":"paid","route":"/paid"}]"#;

fn has_route(subscriptions: &Subscriptions) -> Option<bool> {
    subscriptions.has_route(&FoldedPath::new("/paid"))
}

#[tokio::test]
async fn an_error_closes_the_app_and_a_missing_route_does_not() {
    for (status, content, is_closed) in [
        (500, "", true),
        (200, LIST.trim_end_matches(']'), true),
        (200, "<html>", false),
        (200, "{}", false),
        (302, "", false),
        (401, "", false),
        (404, "", false),
        (501, "", false),
    ] {
        let fixture = Fixture::new();
        let server = HttpServer::start(&fixture, move |_| (status, content.to_owned())).await;
        let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
        fixture.soon(subscriptions.start(Vec::new(), fixture.components(), None)).await;
        assert!(!subscriptions.is_closed_to_gateway(), "there is no gateway yet");
        assert_eq!(has_route(&subscriptions).is_none(), is_closed, "{status} {content}");
        assert_eq!(subscriptions.is_closed_to_gateway(), is_closed);
    }
}

#[tokio::test]
async fn the_app_opens_with_its_list_which_outlasts_an_error() {
    let fixture = Fixture::new();
    let status = Arc::new(AtomicU16::new(500));
    let current = Arc::clone(&status);
    let server =
        HttpServer::start(&fixture, move |_| (current.load(Ordering::SeqCst), LIST.to_owned()))
            .await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    fixture.soon(subscriptions.start(Vec::new(), Arc::default(), None)).await;
    assert_eq!(has_route(&subscriptions), None);

    status.store(200, Ordering::SeqCst);
    let opened = async {
        while has_route(&subscriptions).is_none() {
            fixture.world.sleep(Duration::from_millis(5)).await;
        }
    };
    fixture.soon(opened).await;
    assert!(subscriptions.discovery_failure().is_none());

    // With its first broker, the app is asked again.
    status.store(500, Ordering::SeqCst);
    fixture.soon(subscriptions.start(Vec::new(), fixture.components(), None)).await;
    assert!(subscriptions.discovery_failure().is_some());
    assert_eq!(has_route(&subscriptions), Some(true));
}

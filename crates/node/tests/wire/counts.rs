//! Which operations count as failed.

use crate::{
    app::serve,
    node::{Node, NodeOptions, world},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Request, Response};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use outrigger_calls::{AppProtocol, body};
use outrigger_server::{
    Surface, handle,
    observation::{Observation, Observer, Outcome},
};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// For each call, whether it has failed.
#[derive(Debug, Default)]
struct Failures(Mutex<Vec<bool>>);

impl Observer for Failures {
    fn observe(&self, call: &Observation<'_>) {
        self.0.lock().unwrap().push(matches!(call.outcome, Outcome::Failed(_)));
    }
}

#[tokio::test]
async fn a_broken_body_and_a_failure_in_trailers_count_as_failed() {
    static HEAD_SEEN: Notify = Notify::const_new();
    // The path is the status in the trailers, or `break`.
    let app = |request: Request<Incoming>| async move {
        let status = request.uri().path()[1..].to_owned();
        let end = async move {
            HEAD_SEEN.notified().await;
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", status.parse::<u16>().map_err(|_| "broken")?.into());
            Ok::<_, &str>(Frame::trailers(trailers))
        };
        let start = stream::iter([Ok(Frame::data(Bytes::from("start")))]);
        Response::new(StreamBody::new(start.chain(stream::once(end))))
    };

    let (port, _task) = serve(&world(), app).await;
    let options = NodeOptions { app: Some((port, AppProtocol::H2c)), ..NodeOptions::default() };
    let node = Node::start(options).await;
    let failures = Arc::<Failures>::default();
    node.host.metrics.observe_with(Arc::clone(&failures) as _);
    for end in ["0", "5", "13", "break"] {
        let request = Request::get(format!("/v1.0/invoke/compat/method/{end}")).header("host", "h");
        let request = request.body(body::empty()).unwrap();
        let response = Box::pin(handle(Arc::clone(&node.host), Surface::Full, request)).await;
        assert_eq!(response.status(), 200);
        HEAD_SEEN.notify_one();
        assert_eq!(body::collect(response.into_body(), 100).await.is_err(), end == "break");
    }
    assert_eq!(*failures.0.lock().unwrap(), [false, false, true, true]);

    let metrics = node.host.metrics.node().text();
    let counted: String = metrics.lines().filter(|line| line.contains("res_recv_total{")).collect();
    for status in [200, 404, 500, 502] {
        assert!(counted.contains(&format!("status=\"{status}\"")), "{counted}");
    }
}

#[tokio::test]
async fn a_caller_that_wants_only_the_status_causes_no_failure() {
    let app = |_| async {
        let stalled = StreamBody::new(stream::pending::<Result<Frame<Bytes>, &str>>());
        Response::builder().header("content-length", 2).body(stalled).unwrap()
    };
    let (port, _task) = serve(&world(), app).await;
    let options = NodeOptions { app: Some((port, AppProtocol::H2c)), ..NodeOptions::default() };
    let node = Node::start(options).await;
    let failures = Arc::<Failures>::default();
    node.host.metrics.observe_with(Arc::clone(&failures) as _);
    for waits in [false, true] {
        let request = Request::get("/v1.0/invoke/compat/method/m").header("host", "h");
        let request = request.body(body::empty()).unwrap();
        let response = Box::pin(handle(Arc::clone(&node.host), Surface::Full, request)).await;
        if waits {
            node.world.sleep(outrigger_calls::ABANDONED_AFTER).await;
        }
        assert_eq!(response.status(), 200);
    }
    assert_eq!(*failures.0.lock().unwrap(), [false, true]);
}

#[tokio::test]
async fn a_request_for_an_unknown_component_counts_as_failed() {
    let node = Node::start(NodeOptions::default()).await;
    let failures = Arc::<Failures>::default();
    node.host.metrics.observe_with(Arc::clone(&failures) as _);
    for (path, json) in
        [("state/x", "[]"), ("publish/x/t", "1"), ("bindings/x", r#"{"operation": "get"}"#)]
    {
        let request =
            Request::post(format!("/v1.0/{path}")).header("host", "h").body(body::full(json));
        Box::pin(handle(Arc::clone(&node.host), Surface::Full, request.unwrap())).await;
    }
    assert_eq!(*failures.0.lock().unwrap(), [true; 3]);
}

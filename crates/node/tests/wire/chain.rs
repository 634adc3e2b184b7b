//! Retry amplification: how often the last app is called in a chain of three runtimes that all retry.

use crate::{
    http::send,
    node::{Node, NodeOptions},
};
use outrigger_calls::{AppProtocol, CallPolicy};
use outrigger_resilience::{Backoff, Matching, Policy, Restraint, Retry};
use outrigger_server::{CallPolicies, Components};
use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// An app for requests without a body: `status_for` maps the `traceparent` to the response status.
#[expect(clippy::disallowed_methods, reason = "apps are processes of their own")]
fn app(status_for: impl Fn(&str) -> u16 + Send + Sync + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let status_for = Arc::new(status_for);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let status_for = Arc::clone(&status_for);
            std::thread::spawn(move || serve(stream, &*status_for));
        }
    });
    port
}

fn serve(mut stream: TcpStream, status_for: &dyn Fn(&str) -> u16) {
    let mut reading = BufReader::new(stream.try_clone().unwrap());
    loop {
        let mut trace = String::new();
        loop {
            let mut line = String::new();
            if reading.read_line(&mut line).unwrap_or(0) == 0 {
                return;
            }
            if let Some(value) = line.strip_prefix("traceparent: ") {
                value.trim().clone_into(&mut trace);
            }
            if line == "\r\n" {
                break;
            }
        }
        let response = format!("HTTP/1.1 {} Told\r\ncontent-length: 0\r\n\r\n", status_for(&trace));
        stream.write_all(response.as_bytes()).unwrap();
    }
}

/// A runtime that makes up to three attempts, with the default restraint on retries.
async fn runtime(id: &str, app: Option<u16>) -> Node {
    let node = Node::start_as(
        id,
        NodeOptions { app: app.map(|port| (port, AppProtocol::Http)), ..NodeOptions::default() },
    )
    .await;
    let retry = Retry {
        backoff: Backoff::Constant { delay: Duration::from_millis(1) },
        max_retries: Some(2),
        matching: Matching::default(),
    };
    let restraint = Some(Restraint::default());
    let policy = Policy { retry: Some(retry), restraint, ..Policy::default() };
    let calls = CallPolicies::new(BTreeMap::new(), Some(CallPolicy::new(policy, 10)));
    node.host.use_components(Arc::new(Components { calls, ..Components::default() }));
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attempts_do_not_multiply_where_apps_pass_on_the_trace_and_nothing_else() {
    let calls = Arc::new(AtomicUsize::new(0));
    let counts = Arc::clone(&calls);
    let stock = app(move |_| {
        counts.fetch_add(1, Ordering::Relaxed);
        500
    });
    let sidecar_port = Arc::new(OnceLock::new());
    let port = Arc::clone(&sidecar_port);
    let shop = app(move |trace| {
        let headers = [("traceparent", trace)];
        let path = "/v1.0/invoke/stock/method/count";
        send(*port.get().unwrap(), "GET", path, &headers, b"").unwrap().status
    });
    let stock = runtime("stock", Some(stock)).await;
    let shop = runtime("shop", Some(shop)).await;
    let web = runtime("web", None).await;
    sidecar_port.set(shop.http).unwrap();

    let found = |at: &Node, app: &Node, id| {
        at.host.directory.register(id, "", Arc::clone(app.host.app.as_ref().unwrap()))
    };
    let _known = [found(&shop, &stock, "stock"), found(&web, &shop, "shop")];

    let port = web.http;
    let response = tokio::task::spawn_blocking(move || {
        send(port, "GET", "/v1.0/invoke/shop/method/buy", &[], b"").unwrap()
    });
    let response = response.await.unwrap();
    assert_eq!((response.status, response.header("outrigger-retry")), (500, Some("no")));
    assert_eq!(calls.load(Ordering::Relaxed), 3, "three times, and not three times three");
}

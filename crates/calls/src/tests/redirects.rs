//! What follows a redirect, and what does not.

use super::{
    proxies::client,
    servers::{Server, get, invocation, pieces, post, text, within_long},
};
use crate::{
    Base, Body, CallError, CanonicalPath, ConnectionLimits, HttpEndpoint, Invocation, Invoker,
    Redirects::{self, AnyHost, Cluster, SameHost},
    ServiceLocation, Target, body,
};
use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use http_body::Frame;
use outrigger_sim::SimWorld;
use std::sync::Arc;

/// Responds to `/STATUS?LOCATION` with those two, and otherwise with the method, `x-key` and body of the request.
pub(super) async fn service(world: &Arc<SimWorld>) -> Server {
    Server::http1(world, |request| async move {
        let (head, content) = request.into_parts();
        let content = body::collect(body::streamed(content), usize::MAX).await.unwrap();
        let path = head.uri.path();
        if let Ok(status) = path[1..].parse::<u16>() {
            let location = head.uri.query().unwrap_or(path);
            let response = Response::builder().status(status).header("location", location);
            return response.body(body::full(vec![b'.'; 100_000])).unwrap();
        }
        let key = head.headers.get("x-key").map_or("-", |it| it.to_str().unwrap());
        let content = String::from_utf8_lossy(&content);
        Response::new(body::full(format!("{} {key} {content}", head.method)))
    })
    .await
}

/// The body of a success, or else the status.
async fn outcome(response: Response<Body>) -> String {
    if !response.status().is_success() {
        return response.status().as_u16().to_string();
    }
    text(response.into_body()).await.trim().to_owned()
}

async fn send(
    world: &Arc<SimWorld>,
    origin: &str,
    redirects: Redirects,
    mut request: Request<Body>,
) -> Result<String, CallError> {
    request.extensions_mut().insert(redirects);
    request.headers_mut().insert("x-key", HeaderValue::from_static("key"));
    let client = client(world, "");
    let base = Base::parse(origin)?;
    Ok(outcome(client.send(&base, None, request, within_long(world)).await?).await)
}

#[tokio::test]
async fn credentials_and_bodies_stay_with_their_service() {
    let world = SimWorld::new(1);
    let first = service(&world).await;
    let second = service(&world).await;
    let origin = format!("http://{}", first.address);
    let port = format!("http://{}", second.address);
    let host = format!("http://other.test:{}", second.address.port());
    for (redirects, request, expected) in [
        (SameHost, get("/302?/"), "GET key"),
        (SameHost, post("/302?/", "pay"), "GET key"),
        (SameHost, post("/307?/308?/", "pay"), "POST key pay"),
        (SameHost, post(&format!("/307?{port}"), "pay"), "POST - pay"),
        (SameHost, get(&format!("/302?{host}")), "302"),
        (AnyHost, get("/300?/"), "300"),
        (AnyHost, get(&format!("/307?{host}")), "GET -"),
        (AnyHost, get(&format!("/302?{port}/302?{origin}")), "GET -"),
        (AnyHost, get(&format!("/302?{host}/301?{origin}")), "301"),
        (AnyHost, post("/301?/", "pay"), "301"),
        (AnyHost, post("/302?/", "pay"), "302"),
        (AnyHost, post(&format!("/303?{host}"), "pay"), "GET -"),
        (AnyHost, post(&format!("/307?{host}"), "pay"), "307"),
        (Cluster, get(&format!("/307?{host}")), "GET key"),
        (Cluster, get(&format!("/302?{host}")), "GET -"),
    ] {
        let case = format!("{redirects:?} {} {}", request.method(), request.uri());
        assert_eq!(send(&world, &origin, redirects, request).await.unwrap(), expected, "{case}");
    }
}

#[tokio::test]
async fn a_failure_after_a_redirect_does_not_invite_another_write() {
    let world = SimWorld::new(1);
    let server = service(&world).await;
    let closing = Server::raw(&world, |_, _| async {}).await;
    let origin = format!("http://{}", server.address);
    let broken = format!("https://{}", closing.address);
    for location in ["/503", "/401", "/302", broken.as_str()] {
        let request = post(&format!("/303?{location}"), "pay");
        assert_eq!(send(&world, &origin, AnyHost, request).await.unwrap(), "303");
    }

    let request = post(&format!("/307?{broken}"), "pay");
    assert!(!send(&world, &origin, AnyHost, request).await.unwrap_err().nothing_sent());
    let endless = send(&world, &origin, AnyHost, get("/302")).await.unwrap_err();
    assert!(endless.to_string().contains("more than 10 redirects"), "{endless}");
}

#[tokio::test]
async fn another_machine_cannot_redirect_to_this_one() {
    let world = SimWorld::new(1);
    let outside = service(&world).await;
    let local = service(&world).await;
    let origin = format!("http://shop.test:{}", outside.address.port());
    for host in ["127.0.0.1", "other.test"] {
        let request = get(&format!("/302?http://{host}:{}", local.address.port()));
        assert_eq!(send(&world, &origin, AnyHost, request).await.unwrap(), "302");
    }
    assert_eq!(local.accepted(), 0);
}

#[tokio::test]
async fn an_endpoint_follows_with_a_streamed_body_on_its_only_connection() {
    let world = SimWorld::new(1);
    let server = service(&world).await;
    let client = client(&world, "");
    let base = Base::parse(&format!("http://{}", server.address)).unwrap();
    let limits = ConnectionLimits { max: Some(1), ..ConnectionLimits::default() };
    let own = Some(client.external("shop", &base, None, ServiceLocation::Url, limits));
    let url = Target::Url(base.clone());
    let endpoint = HttpEndpoint { name: "shop".into(), base, headers: Vec::new(), tls: None, own };
    let headers = vec![(crate::marks::REDIRECTS, HeaderValue::from_static("manual"))];
    let manual = Target::Endpoint(Arc::new(HttpEndpoint { headers, ..endpoint.clone() }));
    let endpoint = Target::Endpoint(Arc::new(endpoint));
    let backend = client.backend(&endpoint);
    let invoker = Invoker::new(client, world.clone());
    let path = CanonicalPath::parse("307").unwrap();
    for (target, is_sent_once, expected) in [
        (&endpoint, false, "POST - pay"),
        (&endpoint, true, "307"),
        (&backend, false, "307"),
        (&manual, false, "307"),
        (&url, false, "307"),
    ] {
        let content = pieces(["p", "a", "y"].map(|it| Frame::data(Bytes::from(it))));
        let call = invocation(target, &path, content, within_long(&world));
        let call = invoker.invoke(Invocation { query: Some("/"), is_sent_once, ..call });
        assert_eq!(outcome(Box::pin(call).await.unwrap()).await, expected);
    }
}

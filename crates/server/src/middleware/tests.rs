//! The handlers that call no other service.

use super::{MiddlewareContext, Pipeline, Spec, pipeline};
use http::{Request, request::Parts};
use outrigger_calls::{OutboundClient, OutboundSettings};
use outrigger_kernel::World;
use outrigger_sim::SimWorld;
use std::{sync::Arc, time::Duration};

fn context() -> MiddlewareContext {
    let world: Arc<dyn World> = SimWorld::new(1);
    let outbound = OutboundClient::new(OutboundSettings::default(), Arc::clone(&world));
    MiddlewareContext { world, outbound }
}

fn spec(kind: &str, settings: &[(&str, &str)]) -> Spec {
    let settings = settings.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
    let type_name = format!("middleware.http.{kind}");
    Spec { name: kind.to_owned(), type_name, settings: settings.collect() }
}

fn one(kind: &str, settings: &[(&str, &str)]) -> Arc<Pipeline> {
    pipeline(vec![spec(kind, settings)], &context()).unwrap().expect("it has a handler")
}

fn head(method: &str, uri: &str) -> Parts {
    let request = Request::builder().method(method).uri(uri).header("x-team", "shop");
    request.body(()).unwrap().into_parts().0
}

/// The status of the refusal; 0 if the request passes.
async fn status(pipeline: &Pipeline, client: &str, mut head: Parts) -> u16 {
    let passed = pipeline.pass(client, &mut head).await;
    passed.map_or_else(|fault| fault.http().as_u16(), |()| 0)
}

#[tokio::test]
async fn invalid_handlers_are_reported() {
    assert!(pipeline(Vec::new(), &context()).unwrap().is_none());
    for (kind, settings, reason) in [
        ("opa", &[][..], "not served"),
        ("bearer", &[("issuer", "https://a.example")], "audience"),
        ("bearer", &[("issuer", "nowhere"), ("audience", "a")], "URL"),
        (
            "bearer",
            &[("issuer", "https://a.example"), ("audience", "a"), ("requireExpiry", "")],
            "true or false",
        ),
        (
            "bearer",
            &[("issuer", "https://a.example"), ("audience", "a"), ("requireExpiri", "true")],
            "did you mean requireExpiry?",
        ),
        ("ratelimit", &[("maxRequestsPerSecond", "0")], "above 0"),
        ("ratelimit", &[("maxRequestPerSecond", "2")], "did you mean maxRequestsPerSecond?"),
        ("routerchecker", &[("rule", "(")], "regular expression"),
        ("routeralias", &[("routes", "{/a/{id:[0-9]+}: /b}")], "at"),
        ("routeralias", &[("routes", "{\"/a/{id:[0-9]+}\": /b}")], "{name}"),
        ("routeralias", &[("/a", "b")], "path"),
        ("cel", &[("rule", "event.x")], "request"),
        ("oauth2clientcredentials", &[("headerName", "a b")], "scopes"),
    ] {
        let specs = vec![spec("ratelimit", &[]), spec(kind, settings)];
        let (index, error) = pipeline(specs, &context()).unwrap_err();
        let message = error.to_string();
        assert!(index == 1 && message.contains(reason), "{kind}: {message}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_client_has_its_own_rate() {
    let limit = one("ratelimit", &[("MaxRequestsPerSecond", "2")]);
    let send = async |client| status(&limit, client, head("GET", "/")).await;
    assert_eq!([send("a").await, send("a").await, send("a").await], [0, 0, 429]);
    assert_eq!(send("b").await, 0);
    limit.context.world.sleep(Duration::from_secs(1)).await;
    assert_eq!(send("a").await, 0);
}

#[tokio::test]
async fn aliases_rewrite_paths() {
    let routes = r#"{
        "/v1.0/mall/info": "/v1.0/invoke/srv/method/mall/info",
        "/v1.0/hello/{id}/user": "/v1.0/invoke/srv/method/hello"
    }"#;
    let older = [("/v1.0/hello/{id}/user", "/v1.0/invoke/srv/method/hello")];
    for (settings, uri, expected) in [
        (
            &[("routes", routes)][..],
            "/v1.0/mall/info?id=1",
            "/v1.0/invoke/srv/method/mall/info?id=1",
        ),
        (&[("routes", routes)], "/v1.0/hello/a%26b/user", "/v1.0/invoke/srv/method/hello?id=a%26b"),
        (&older, "/v1.0/hello/1/user?x=2", "/v1.0/invoke/srv/method/hello?id=1&x=2"),
        (&older, "/v1.0/hello/1", "/v1.0/hello/1"),
    ] {
        let mut head = head("GET", uri);
        one("routeralias", settings).pass("", &mut head).await.unwrap();
        assert_eq!(head.uri, expected);
    }
}

#[tokio::test]
async fn patterns_and_conditions_filter_requests() {
    let checker = one("routerchecker", &[("rule", "^/v1.0/(state|publish)/")]);
    assert_eq!(status(&checker, "", head("GET", "/v1.0/state/a/b")).await, 0);
    assert_eq!(status(&checker, "", head("GET", "/v1.0/secrets/a/b")).await, 400);
    let rule = "request.method == 'GET' && request.headers['x-team'] == 'shop' \
                && !request.path.contains('/admin') && request.query.page == '2'";
    let condition = one("cel", &[("rule", rule)]);
    assert_eq!(status(&condition, "", head("GET", "/list?page=2")).await, 0);

    for (method, uri) in [
        ("POST", "/list?page=2"),
        ("GET", "/%61dmin?page=2"),
        ("GET", "/list?page=3"),
        ("GET", "/list?page=3&page=2"),
        ("GET", "/"),
    ] {
        assert_eq!(status(&condition, "", head(method, uri)).await, 403, "{method} {uri}");
    }
}

//! Middleware pipelines: bearer tokens of an issuer, client credentials, and the pipeline in front of the app.

use crate::{
    app::{App, serve},
    http::{Response, send},
    node::{Node, NodeOptions, world},
};
use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, body::Incoming};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, jwk::Jwk};
use outrigger_kernel::TaskHandle;
use outrigger_server::{
    Components,
    middleware::{MiddlewareContext, Pipeline, Spec, pipeline},
};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

/// An identity provider.
struct Provider {
    port: u16,
    /// The key set that it serves at `/keys`.
    keys: Arc<Mutex<Value>>,
    /// The requests that it has received.
    requests: Arc<Mutex<Vec<String>>>,
    _task: TaskHandle,
}

struct Signer(EncodingKey, &'static str);

impl Signer {
    fn new(id: &'static str) -> Self {
        let kind = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::generate_pkcs8(kind, &random).unwrap();
        Self(EncodingKey::from_ec_der(key.as_ref()), id)
    }

    fn public(&self) -> Value {
        let mut key = Jwk::from_encoding_key(&self.0, Algorithm::ES256).unwrap();
        key.common.key_id = Some(self.1.to_owned());
        json!({ "keys": [{ "kty": "strange" }, key] })
    }

    fn sign(&self, claims: &Value) -> String {
        let header = Header { kid: Some(self.1.to_owned()), ..Header::new(Algorithm::ES256) };
        format!("Bearer {}", encode(&header, claims, &self.0).unwrap())
    }
}

impl Provider {
    async fn start() -> Self {
        let keys = Arc::<Mutex<Value>>::default();
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let key_set = Arc::clone(&keys);
        let seen = Arc::clone(&requests);
        let handler = move |request: Request<Incoming>| {
            let key_set = Arc::clone(&key_set);
            let seen = Arc::clone(&seen);
            async move {
                let host = request.headers()["host"].to_str().unwrap().to_owned();
                let path = request.uri().path().to_owned();
                let basic = request.headers().contains_key("authorization");
                let body = request.into_body().collect().await.unwrap().to_bytes();
                seen.lock().unwrap().push(format!("{path} {}", String::from_utf8_lossy(&body)));

                let (status, response) = match &*path {
                    "/.well-known/openid-configuration" => {
                        let issuer = format!("http://{host}");
                        let keys = format!("http://{host}/keys");
                        (200, json!({ "issuer": issuer, "jwks_uri": keys }))
                    }
                    "/keys" => (200, key_set.lock().unwrap().clone()),
                    // This provider does not support Basic authentication.
                    "/token" if basic => (401, json!({ "error": "invalid_client" })),
                    "/token" => (200, json!({ "access_token": "t", "expires_in": "3600" })),
                    _ => (404, Value::Null),
                };
                let body = Full::new(Bytes::from(response.to_string()));
                hyper::Response::builder().status(status).body(body).unwrap()
            }
        };
        let (port, _task) = serve(&world(), handler).await;
        Self { port, keys, requests, _task }
    }

    fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port)
    }
}

fn build_pipeline(node: &Node, kind: &str, settings: &[(&str, &str)]) -> Option<Arc<Pipeline>> {
    let outbound = Arc::clone(node.host.invoker.outbound());
    let settings = settings.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
    let type_name = format!("middleware.http.{kind}");
    let spec = Spec { name: "it".to_owned(), type_name, settings: settings.collect() };
    pipeline(vec![spec], &MiddlewareContext { world: Arc::clone(&node.world), outbound }).unwrap()
}

fn set_pipelines(node: &Node, http: Option<Arc<Pipeline>>, app: Option<Arc<Pipeline>>) {
    let present = Components::clone(&node.host.components.load());
    let components = Components { http_pipeline: http, app_pipeline: app, ..present };
    node.host.use_components(Arc::new(components));
}

async fn call_api(port: u16, path: &'static str, token: &str) -> Response {
    let token = token.to_owned();
    let request = move || send(port, "GET", path, &[("authorization", &token)], b"").unwrap();
    tokio::task::spawn_blocking(request).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bearer_admits_only_tokens_of_the_issuer() {
    const STATE: &str = "/v1.0/state/statestore/a";
    let provider = Provider::start().await;
    let node = Node::start(NodeOptions::default()).await;
    let issuer = provider.url("");
    let settings = [("issuerURL", &*issuer), ("clientID", "shop")];
    set_pipelines(&node, build_pipeline(&node, "bearer", &settings), None);
    let signer = Signer::new("first");
    let claims = |issuer: &str, audience: &str, until: u64| json!({ "iss": issuer, "aud": [audience, "more"], "exp": until });
    let good = claims(&issuer, "shop", 4_000_000_000);
    let response = call_api(node.http, STATE, &signer.sign(&good)).await;
    assert_eq!((response.status, response.code()), (503, "ERR_MIDDLEWARE_PROVIDER".to_owned()));

    *provider.keys.lock().unwrap() = signer.public();
    set_pipelines(&node, build_pipeline(&node, "bearer", &settings), None);
    assert_eq!(call_api(node.http, STATE, &signer.sign(&good)).await.status, 204);

    for bad in [
        claims("http://other", "shop", 4_000_000_000),
        claims(&issuer, "other", 4_000_000_000),
        claims(&issuer, "shop", 1_000_000_000),
        json!({ "exp": 4_000_000_000_u64 }),
    ] {
        let response = call_api(node.http, STATE, &signer.sign(&bad)).await;
        assert_eq!(
            (response.status, response.header("www-authenticate")),
            (401, Some("Bearer")),
            "{bad}"
        );
    }
    for token in ["", "Basic YTpi", "Bearer x", "Bearer eyJhbGciOiJub25lIn0.e30."] {
        assert_eq!(call_api(node.http, STATE, token).await.status, 401, "{token}");
    }

    // Probes need no token.
    assert_eq!(call_api(node.http, "/v1.0/healthz", "").await.status, 204);
    // The issuer rotates its key.
    let second = Signer::new("second");
    *provider.keys.lock().unwrap() = second.public();
    assert_eq!(call_api(node.http, STATE, &second.sign(&good)).await.status, 204);
    assert_eq!(call_api(node.http, STATE, &signer.sign(&good)).await.status, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_app_pipeline_adds_tokens_and_filters_calls() {
    let provider = Provider::start().await;
    let mut app = App::http(&world(), "").await;
    let node =
        Node::start(NodeOptions { app: Some((app.port, app.protocol)), ..NodeOptions::default() })
            .await;
    let url = provider.url("/token");
    let settings = [
        ("headerName", "x-token"),
        ("clientID", "id"),
        ("clientSecret", "s&t"),
        ("scopes", "a,b"),
        ("tokenURL", &url),
    ];
    set_pipelines(&node, None, build_pipeline(&node, "oauth2clientcredentials", &settings));
    for _ in 0..2 {
        assert_eq!(call_api(node.http, "/v1.0/invoke/compat/method/path", "").await.status, 200);
        assert_eq!(app.next().await.header("x-token"), "Bearer t");
    }

    let form = "/token grant_type=client_credentials&scope=a%20b";
    let expected = [form.to_owned(), format!("{form}&client_id=id&client_secret=s%26t")];
    assert_eq!(*provider.requests.lock().unwrap(), expected, "once, and kept");
    set_pipelines(&node, None, build_pipeline(&node, "routerchecker", &[("rule", "^/path")]));
    assert_eq!(call_api(node.http, "/v1.0/invoke/compat/method/path", "").await.status, 200);
    let response = call_api(node.http, "/v1.0/invoke/compat/method/closed", "").await;
    assert_eq!((response.status, response.code()), (400, "ERR_MIDDLEWARE_REFUSED".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_without_expiry_is_refused_or_listed() {
    const STATE: &str = "/v1.0/state/statestore/a";
    let provider = Provider::start().await;
    let node = Node::start(NodeOptions::default()).await;
    let signer = Signer::new("first");
    *provider.keys.lock().unwrap() = signer.public();

    let issuer = provider.url("");
    let expiring = signer.sign(&json!({ "iss": issuer, "aud": "shop", "exp": 4_000_000_000_u64 }));
    let eternal = signer.sign(&json!({ "iss": issuer, "aud": "shop" }));
    for (setting, status, problems) in [(Some(("requireExpiry", "true")), 401, 0), (None, 204, 1)] {
        let mut settings = vec![("issuer", &*issuer), ("audience", "shop")];
        settings.extend(setting);
        let pipeline = build_pipeline(&node, "bearer", &settings).unwrap();
        set_pipelines(&node, Some(Arc::clone(&pipeline)), None);
        assert_eq!(call_api(node.http, STATE, &expiring).await.status, 204);
        assert!(pipeline.problems("shop", "it").is_empty());
        assert_eq!(call_api(node.http, STATE, &eternal).await.status, status);
        assert_eq!(pipeline.problems("shop", "it").len(), problems);
    }
}

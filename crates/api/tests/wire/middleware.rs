//! Pipelines: tokens that an issuer signed, tokens that the runtime gets itself, and what stands before an app.

use crate::{
    app::{App, serve},
    http::{Response, send},
    node::{Node, Plan, world},
};
use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, body::Incoming};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, jwk::Jwk};
use outrigger_api::{
    Components,
    middleware::{MiddlewareContext, Pipeline, Spec, pipeline},
};
use outrigger_kernel::TaskHandle;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};

/// An identity provider.
struct Provider {
    port: u16,
    /// What it answers at `/keys`.
    keys: Arc<Mutex<Value>>,
    /// What it was asked for.
    asked: Arc<Mutex<Vec<String>>>,
    _task: TaskHandle,
}

struct Signer(EncodingKey, &'static str);

impl Signer {
    fn new(id: &'static str) -> Self {
        let (kind, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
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
        let asked = Arc::<Mutex<Vec<String>>>::default();
        let (answers, seen) = (Arc::clone(&keys), Arc::clone(&asked));
        let answer = move |request: Request<Incoming>| {
            let (answers, seen) = (Arc::clone(&answers), Arc::clone(&seen));
            async move {
                let host = request.headers()["host"].to_str().unwrap().to_owned();
                let path = request.uri().path().to_owned();
                let basic = request.headers().contains_key("authorization");
                let body = request.into_body().collect().await.unwrap().to_bytes();
                seen.lock().unwrap().push(format!("{path} {}", String::from_utf8_lossy(&body)));
                let (status, answer) = match &*path {
                    "/.well-known/openid-configuration" => {
                        let (issuer, keys) =
                            (format!("http://{host}"), format!("http://{host}/keys"));
                        (200, json!({ "issuer": issuer, "jwks_uri": keys }))
                    }
                    "/keys" => (200, answers.lock().unwrap().clone()),
                    // It does not know Basic authentication.
                    "/token" if basic => (401, json!({ "error": "invalid_client" })),
                    "/token" => (200, json!({ "access_token": "t", "expires_in": "3600" })),
                    _ => (404, Value::Null),
                };
                let body = Full::new(Bytes::from(answer.to_string()));
                hyper::Response::builder().status(status).body(body).unwrap()
            }
        };
        let (port, _task) = serve(&world(), answer).await;
        Self { port, keys, asked, _task }
    }

    fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port)
    }
}

fn made(node: &Node, kind: &str, settings: &[(&str, &str)]) -> Option<Arc<Pipeline>> {
    let outbound = Arc::clone(node.host.invoker.outbound());
    let settings = settings.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
    let type_name = format!("middleware.http.{kind}");
    let spec = Spec { name: "it".to_owned(), type_name, settings: settings.collect() };
    pipeline(vec![spec], &MiddlewareContext { world: Arc::clone(&node.world), outbound }).unwrap()
}

fn put(node: &Node, http: Option<Arc<Pipeline>>, app: Option<Arc<Pipeline>>) {
    let present = Components::clone(&node.host.components.load());
    let components = Components { http_pipeline: http, app_pipeline: app, ..present };
    node.host.use_components(Arc::new(components));
}

async fn ask(port: u16, path: &'static str, token: &str) -> Response {
    let token = token.to_owned();
    let asked = move || send(port, "GET", path, &[("authorization", &token)], b"").unwrap();
    tokio::task::spawn_blocking(asked).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_with_a_token_of_the_issuer() {
    const STATE: &str = "/v1.0/state/statestore/a";
    let (provider, node) = (Provider::start().await, Node::start(Plan::default()).await);
    let issuer = provider.url("");
    let settings = [("issuerURL", &*issuer), ("clientID", "shop")];
    put(&node, made(&node, "bearer", &settings), None);
    let signer = Signer::new("first");
    let claims = |issuer: &str, audience: &str, until: u64| json!({ "iss": issuer, "aud": [audience, "more"], "exp": until });
    let good = claims(&issuer, "shop", 4_000_000_000);
    let answer = ask(node.http, STATE, &signer.sign(&good)).await;
    assert_eq!((answer.status, answer.code()), (503, "ERR_MIDDLEWARE_PROVIDER".to_owned()));
    *provider.keys.lock().unwrap() = signer.public();
    put(&node, made(&node, "bearer", &settings), None);
    assert_eq!(ask(node.http, STATE, &signer.sign(&good)).await.status, 204);
    for bad in [
        claims("http://other", "shop", 4_000_000_000),
        claims(&issuer, "other", 4_000_000_000),
        claims(&issuer, "shop", 1_000_000_000),
        json!({ "exp": 4_000_000_000_u64 }),
    ] {
        let answer = ask(node.http, STATE, &signer.sign(&bad)).await;
        assert_eq!(
            (answer.status, answer.header("www-authenticate")),
            (401, Some("Bearer")),
            "{bad}"
        );
    }
    for token in ["", "Basic YTpi", "Bearer x", "Bearer eyJhbGciOiJub25lIn0.e30."] {
        assert_eq!(ask(node.http, STATE, token).await.status, 401, "{token}");
    }
    // Probes carry none.
    assert_eq!(ask(node.http, "/v1.0/healthz", "").await.status, 204);
    // The issuer has another key from now on.
    let second = Signer::new("second");
    *provider.keys.lock().unwrap() = second.public();
    assert_eq!(ask(node.http, STATE, &second.sign(&good)).await.status, 204);
    assert_eq!(ask(node.http, STATE, &signer.sign(&good)).await.status, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn before_the_app() {
    let (provider, mut app) = (Provider::start().await, App::http(&world(), "").await);
    let node = Node::start(Plan { app: Some((app.port, app.protocol)), ..Plan::default() }).await;
    let url = provider.url("/token");
    let settings = [
        ("headerName", "x-token"),
        ("clientID", "id"),
        ("clientSecret", "s&t"),
        ("scopes", "a,b"),
        ("tokenURL", &url),
    ];
    put(&node, None, made(&node, "oauth2clientcredentials", &settings));
    for _ in 0..2 {
        assert_eq!(ask(node.http, "/v1.0/invoke/compat/method/path", "").await.status, 200);
        assert_eq!(app.next().await.header("x-token"), "Bearer t");
    }
    let form = "/token grant_type=client%5Fcredentials&scope=a%20b";
    let expected = [form.to_owned(), format!("{form}&client_id=id&client_secret=s%26t")];
    assert_eq!(*provider.asked.lock().unwrap(), expected, "once, and kept");
    put(&node, None, made(&node, "routerchecker", &[("rule", "^/path")]));
    assert_eq!(ask(node.http, "/v1.0/invoke/compat/method/path", "").await.status, 200);
    let answer = ask(node.http, "/v1.0/invoke/compat/method/closed", "").await;
    assert_eq!((answer.status, answer.code()), (400, "ERR_MIDDLEWARE_REFUSED".to_owned()));
}

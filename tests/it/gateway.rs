//! The gateway, in a process of its own, in front of apps with theirs.
#![cfg(test)]

mod certificates;
mod edge;
mod guards;
mod logins;
mod passing;
mod tcp;

use crate::commands::{run, stdout_of};
use anyhow::Result;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use outrigger_tests::{
    App, Folder, Node, Reply, Start,
    app::{Incoming, subscriptions},
    components::component,
    eventually,
    http::{self, Connection, Response},
    ports, servers, tools, wait,
};
use serde_json::{Value, json};
use std::{
    fs,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

const CACHE: &str = "---\n{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {policies: {caches: {c: {freshFor: 10m}}}, targets: {apps: {shop: {cache: c}}}}}\n";
const TO_SHOP: &str = "backendRefs: [{name: shop}]";

fn route(name: &str, rules: &[&str]) -> String {
    let rules: Vec<_> = rules.iter().map(|it| format!("{{{it}}}")).collect();
    format!(
        "---\napiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: {name}}}\nspec: {{rules: [{}]}}\n",
        rules.join(", ")
    )
}

fn own(kind: &str, name: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: outrigger.dev/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {spec}\n"
    )
}

/// A route for the prefix `/name` with a policy of that name.
pub(crate) fn guarded(name: &str, policy: &str) -> String {
    let rule = format!(
        "matches: [{{path: {{value: /{name}}}}}], filters: [{{type: ExtensionRef, extensionRef: {{kind: RoutePolicy, name: {name}}}}}], {TO_SHOP}"
    );
    route(name, &[&rule]) + &own("RoutePolicy", name, policy)
}

/// The same with several policies.
fn guarded_by(name: &str, policies: &[&str]) -> String {
    let filters = (0..policies.len())
        .map(|at| json!({"type": "ExtensionRef", "extensionRef": {"name": format!("{name}{at}")}}));
    let rule = format!(
        "matches: [{{path: {{value: /{name}}}}}], filters: {}, {TO_SHOP}",
        Value::from_iter(filters)
    );
    let documents =
        policies.iter().enumerate().map(|(at, it)| own("RoutePolicy", &format!("{name}{at}"), it));
    documents.chain([route(name, &[&rule])]).collect()
}

fn endpoint(name: &str, port: u16) -> String {
    format!(
        "---\n{{apiVersion: dapr.io/v1alpha1, kind: HTTPEndpoint, metadata: {{name: {name}}}, spec: {{baseUrl: 'http://127.0.0.1:{port}'}}}}\n"
    )
}

/// The policy that serves [`WORDS`] as JSON.
const AS_JSON: &str = "{grpcJson: {proto: api/words.proto}}";
const WORDS: &str = "syntax = 'proto3'; package test; import 'google/api/annotations.proto'; message Word { string text = 1; }
    service Echo { rpc Say(Word) returns (Word) { option (google.api.http) = {get: '/words/{text}'}; } }";

/// A gateway whose backend `shop` is `app` as an endpoint, and its port.
fn in_front_of(app: &App, routes: &str) -> Result<(Node, u16)> {
    let port = ports::free();
    let start = Start::gateway(port, &(endpoint("shop", app.port) + routes));
    Ok((start.resource("api/words.proto", WORDS).ready()?, port))
}

fn listeners(annotations: &Value, spec: &Value) -> String {
    let document = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "metadata": {"name": "g", "annotations": annotations}, "spec": spec});
    format!("---\n{document}\n")
}

/// What curl prints, if it gets a response.
fn curl(folder: &Folder, arguments: &str) -> Option<String> {
    let output = Command::new("curl")
        .args(["-s", "-m", "20", "--noproxy", "*"])
        .args(arguments.split(' '))
        .current_dir(folder.path())
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn await_problem(node: &Node, text: &str) {
    eventually(text, || {
        node.get("/v1.0-alpha1/problems").ok().filter(|it| it.text().contains(text))
    });
}

fn echo(it: &Incoming) -> Reply {
    let headers: serde_json::Map<_, _> =
        it.headers.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
    match it.path.as_str() {
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["paid"])),
        "/orders/7" => {
            Reply::status(200).body(r#"{"customer": "a b", "cents": 9007199254740993123}"#)
        }
        "/orders/8" => Reply::status(404),
        "/large" => Reply::status(200)
            .with("content-type", "text/plain")
            .with("etag", "\"7\"")
            .body("tea ".repeat(250_000)),
        "/narrow" if json!(headers).to_string().len() > 8_192 => Reply::status(431),
        "/slow" => {
            wait::poll(Duration::from_secs(3), || None::<()>);
            Reply::status(200)
        }
        path => Reply::json(&json!({"path": path, "headers": headers, "bytes": it.body.len()}))
            .with("cache-control", "max-age=600"),
    }
}

struct Shop {
    port: u16,
    gateway: Node,
    sidecar: Node,
    app: App,
}

impl Shop {
    fn open(routes: &str, adjust: impl FnOnce(Start) -> Start) -> Result<Self> {
        let app = App::start(echo)?;
        let port = ports::free();
        let tick = component("tick", "bindings.cron", "v1", &[("schedule", "@every 24h")]);
        let sidecar = Start::sidecar("shop")
            .app_port(app.port)
            .components()
            .resource("tick.yaml", &tick)
            .ready()?;
        let gateway = adjust(Start::gateway(port, routes).data(&sidecar.data)).ready()?;
        eventually("the shop", || {
            http::send(
                gateway.ports.http,
                "GET",
                "/v1.0/invoke/shop/method/a",
                &[("outrigger-gateway", "a")],
                b"",
            )
            .ok()
            .filter(|it| it.status == 200)
        });
        Ok(Self { port, gateway, sidecar, app })
    }

    fn get(&self, path: &str, headers: &[(&str, &str)]) -> Response {
        http::send(self.port, "GET", path, headers, b"").unwrap()
    }

    fn raw(&self, request: &str) -> Result<Response> {
        let mut connection = Connection::open(self.port)?;
        connection.raw(request.as_bytes())?;
        connection.response(false)
    }
}

fn refusal(response: &Response) -> (u16, String) {
    assert_eq!(response.header("content-type"), Some("application/problem+json"), "{response:?}");
    (response.status, response.json()["code"].as_str().unwrap().replace("ERR_GATEWAY_", ""))
}

#[test]
fn a_request_gets_its_rule_and_the_command_says_why() -> Result<()> {
    let rewrite = |to| {
        format!(
            "filters: [{{type: URLRewrite, urlRewrite: {{path: {{replacePrefixMatch: {to}}}}}}}], {TO_SHOP}"
        )
    };
    let routes = route(
        "api",
        &[
            &format!("matches: [{{path: {{value: /api}}}}], {}", rewrite("/v1")),
            &format!(
                "matches: [{{path: {{value: /api}}, headers: [{{name: accept, type: RegularExpression, value: '.*v2.*'}}]}}], {}",
                rewrite("/v2")
            ),
            "matches: [{path: {type: Exact, value: /api/old}}], filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 308}}]",
            "matches: [{path: {value: /gone}}], backendRefs: [{name: nobody}]",
            &format!(
                "matches: [{{path: {{value: /slow}}}}], timeouts: {{request: 200ms}}, {TO_SHOP}"
            ),
            &format!(
                "matches: [{{method: PUT}}], filters: [{{type: CORS, cors: {{allowOrigins: ['https://*.example.com'], allowMethods: [PUT]}}}}], {TO_SHOP}"
            ),
        ],
    );
    let shop = Shop::open(&routes, |it| it)?;
    let _staging = Start::sidecar("nobody")
        .flag("--namespace", "staging")
        .app_port(shop.app.port)
        .data(&shop.sidecar.data)
        .ready()?;
    let first = shop.get("/api/a%20b?n=1", &[]);
    assert_eq!(
        (&first.json()["path"], first.header("vary")),
        (&json!("/v1/a%20b?n=1"), Some("accept"))
    );
    assert_eq!(
        shop.get("/api", &[("accept", "application/vnd.shop.v2+json")]).json()["path"],
        "/v2"
    );
    assert_eq!(
        shop.get("/api/old?n=1", &[]).header("location"),
        Some("https://127.0.0.1/api/old?n=1")
    );
    for (path, status, code) in [
        ("/apis", 404, "NO_ROUTE"),
        ("/api/../a", 400, "REQUEST"),
        ("/gone", 503, "UNAVAILABLE"),
        ("/slow", 504, "TIMEOUT"),
    ] {
        assert_eq!(refusal(&shop.get(path, &[])), (status, code.to_owned()));
    }
    for (origin, is_allowed) in [("https://a.example.com", true), ("https://example.org", false)] {
        let preflight = http::send(
            shop.port,
            "OPTIONS",
            "/a",
            &[("origin", origin), ("access-control-request-method", "PUT")],
            b"",
        )?;
        assert_eq!(preflight.header("access-control-allow-origin"), is_allowed.then_some(origin));
    }
    let explained: Value = serde_json::from_str(&stdout_of(
        &shop.gateway,
        &["route", "explain", "GET", "/api/7", "-H", "accept: v2", "-o", "json"],
    )?)?;
    assert_eq!(
        [&explained["outcome"][0], &explained["rules"][0]["verdict"]],
        ["GET /v2/7", "another path"]
    );
    Ok(())
}

#[test]
fn a_route_is_one_operation_in_the_map_and_in_an_slo() -> Result<()> {
    let shop = Shop::open(&route("api", &[TO_SHOP]), |it| it)?;
    assert_eq!(["/tea", "/milk"].map(|it| shop.get(it, &[]).status), [200, 200]);
    let slo =
        json!({"calls": {"app": "shop", "from": "gateway", "operation": "/api"}, "target": "99%"});
    shop.sidecar.send("PUT", "/v1.0-alpha1/slos/api", &[], slo.to_string().as_bytes())?;
    for (path, wanted) in [
        ("insight/edges?app=gateway&byOperation=true", "\"GET /api\""),
        ("insight/edges?servedBy=gateway", "\"apps\":[{\"app\":\"gateway\""),
        ("slos/api", "\"total\":2"),
    ] {
        eventually(path, || {
            shop.sidecar
                .get(&format!("/v1.0-alpha1/{path}"))
                .ok()
                .filter(|it| it.text().contains(wanted))
        });
    }
    Ok(())
}

#[test]
fn a_client_reaches_no_callback_and_sets_no_header_of_the_runtime() -> Result<()> {
    let into = format!(
        "matches: [{{path: {{value: /x}}}}], filters: [{{type: URLRewrite, urlRewrite: {{path: {{replacePrefixMatch: /on}}}}}}], {TO_SHOP}"
    );
    let shop = Shop::open(&route("all", &[TO_SHOP, &into]), |it| it)?;
    let paths = "/on/paid /ON/Paid/ /on/%70aid /on/%2570aid /on;a/paid;b /on/paid.json /on/paid?a //on/paid /a/../on/paid /on%2Fpaid /on;%2Fx/paid /on;%3F/paid /on;%252Fx/paid /on\\paid /x/paid \
        http://a/on/paid /tick /dapr/subscribe /dapr/config /job/a /actors/A/7/method/m /configuration/configstore/a /dapr.proto.runtime.v1.AppCallback/OnTopicEvent";
    for path in paths.split_whitespace() {
        for more in [
            ("connection", "outrigger-gateway"),
            ("content-type", "application/grpc"),
            ("outrigger-gateway", ""),
        ] {
            let response = http::send(shop.port, "POST", path, &[more], b"forged")?;
            assert!(
                response.header("grpc-status").is_some() || [400, 404].contains(&response.status),
                "{path}: {response:?}"
            );
        }
    }
    assert!(shop.app.seen().iter().all(|it| it.body != b"forged"), "{:?}", shop.app.seen());
    shop.sidecar.post("/v1.0/publish/pubsub/paid", &json!(1))?;
    assert_eq!(shop.app.wait_for("/on/paid", 1)[0]["data"], 1);

    let forged = [
        "dapr-app-id",
        "dapr-caller-app-id",
        "outrigger-subject",
        "outrigger_claims",
        "x-forwarded-for",
        "forwarded",
    ]
    .map(|it| (it, "forged"));
    let seen = shop.get("/on/paid/list", &forged);
    assert!(!seen.text().contains("forged"), "{}", seen.text());
    assert_eq!(
        ["host", "x-forwarded-for", "dapr-caller-app-id"]
            .map(|it| seen.json()["headers"][it].clone()),
        ["127.0.0.1", "127.0.0.1", "gateway"]
    );
    Ok(())
}

#[test]
fn keys_rules_limits_and_caches_tell_clients_apart() -> Result<()> {
    let policy = r#"{apiKey: {}, allow: 'request.method == "GET" || "write" in request.claims.roles', rateLimit: {calls: 3, period: 1h}}"#;
    let shop = Shop::open(&(route("all", &[TO_SHOP]) + &guarded("mine", policy) + CACHE), |it| it)?;
    let create = |more: &[&str]| {
        stdout_of(&shop.sidecar, &[&["api-key", "create"], more].concat())
            .map(|it| it.trim().to_owned())
    };
    let ada = create(&["ada", "--role", "write"])?;
    let bob = create(&["bob"])?;
    let send = |method, key: &str| {
        http::send(shop.port, method, "/mine", &[("x-api-key", key)], b"").unwrap()
    };
    for (key, subject) in [(&bob, "bob"), (&ada, "ada")] {
        let seen = eventually("the key", || Some(send("GET", key)).filter(|it| it.status == 200));
        assert!(
            seen.json()["headers"]["outrigger-subject"] == subject && !seen.text().contains(key),
            "{}",
            seen.text()
        );
    }
    assert_eq!(
        [
            send("POST", &ada),
            send("POST", &bob),
            send("GET", "wrong"),
            shop.get("/mine", &[]),
            shop.get("/Mine", &[])
        ]
        .map(|it| it.status),
        [200, 403, 401, 401, 400]
    );
    assert_eq!(
        [&ada, &ada, &bob].map(|key| send("GET", key).header("retry-after").is_some()),
        [false, true, false]
    );
    stdout_of(&shop.sidecar, &["api-key", "revoke", "bob"])?;
    eventually("the revocation", || (send("GET", &bob).status == 401).then_some(()));
    assert_eq!([shop.get("/public", &[]).status, shop.get("/public", &[]).status], [200, 200]);
    assert_eq!(shop.app.bodies("/public").len(), 1);
    Ok(())
}

#[test]
fn a_get_keeps_its_streamed_body_and_rules_with_other_headers_share_no_cached_response()
-> Result<()> {
    let rule = |it| {
        let tenant = format!(
            "{{type: RequestHeaderModifier, requestHeaderModifier: {{set: [{{name: tenant, value: {it}}}]}}}}"
        );
        format!(
            "matches: [{{path: {{value: /{it}}}}}], filters: [{tenant}, {{type: URLRewrite, urlRewrite: {{path: {{replaceFullPath: /}}}}}}], {TO_SHOP}"
        )
    };
    let shop = Shop::open(&(route("all", &[&rule("a"), &rule("b"), TO_SHOP]) + CACHE), |it| it)?;
    assert_eq!(
        ["/a", "/b", "/a"].map(|it| shop.get(it, &[]).json()["headers"]["tenant"].take()),
        ["a", "b", "a"]
    );
    http::send(shop.port, "PUT", "/b", &[], b"")?;
    assert!(shop.get("/a", &[]).header("cache-status").unwrap().contains("fwd=miss"));
    assert_eq!(shop.raw("GET /find HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n3\r\ntea\r\n0\r\n\r\n")?.json()["bytes"], 3);
    Ok(())
}

#[test]
fn slow_large_and_malformed_requests_are_refused_while_others_are_served() -> Result<()> {
    let shop = Shop::open(&route("all", &[TO_SHOP]), |it| it.flag("--max-body-size", "1Mi"))?;
    let stalled = (0..200).map(|number| {
        let mut connection = Connection::open(shop.port)?;
        connection.raw(
            format!(
                "POST /stalled HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\na",
                if number == 0 { 500_000 } else { 100 }
            )
            .as_bytes(),
        )?;
        Ok(connection)
    });
    let stalled = stalled.collect::<Result<Vec<_>>>()?;
    assert_eq!(
        http::send(shop.port, "POST", "/a", &[], &vec![0; 1 << 20])?.json()["bytes"],
        1 << 20
    );
    let chunks =
        format!("transfer-encoding: chunked\r\n\r\n100001\r\n{}\r\n", "a".repeat(0x10_0001));
    for (rest, status) in [
        ("content-length: 1048577\r\n\r\n", 413),
        (&chunks, 413),
        ("host: b\r\n\r\n", 400),
        ("content-length: 1\r\ncontent-length: 2\r\n\r\nab", 400),
    ] {
        assert_eq!(
            shop.raw(&format!("POST /a HTTP/1.1\r\nhost: a\r\n{rest}"))?.status,
            status,
            "{rest:.40}"
        );
    }
    for mut connection in stalled {
        assert_eq!(refusal(&connection.response(false)?), (408, "TOO_SLOW".to_owned()));
    }
    assert_eq!(shop.app.bodies("/stalled").len(), 0);
    Ok(())
}

#[test]
fn a_reload_under_load_drops_nothing_and_a_wrong_file_changes_nothing() -> Result<()> {
    let routes = |round: &str| {
        route(
            "all",
            &[&format!(
                "filters: [{{type: ResponseHeaderModifier, responseHeaderModifier: {{set: [{{name: round, value: '{round}'}}]}}}}], {TO_SHOP}"
            )],
        )
    };
    let shop = Shop::open(&routes("0"), |it| it)?;
    let is_over = AtomicBool::new(false);
    let replace = |text: &str| {
        anyhow::Ok(fs::rename(
            shop.gateway.home.write("new", text)?,
            shop.gateway.home.join("resources/routes.yaml"),
        )?)
    };
    thread::scope(|scope| {
        let clients = [(); 2].map(|()| {
            scope.spawn(|| {
                let mut connection = Connection::open(shop.port).unwrap();
                let limit = wait::WaitLimit::of(wait::SOON * 4);
                while !is_over.load(Ordering::Relaxed) && !limit.is_over() {
                    assert_eq!(connection.request("POST", "/a", &[], b"{}").unwrap().status, 200);
                }
            })
        });
        for round in ["1", "2"] {
            replace(&routes(round))?;
            eventually("the new route", || {
                (shop.get("/a", &[]).header("round") == Some(round)).then_some(())
            });
        }
        replace(&route("all", &["retry: {attempts: 2}"]))?;
        eventually("the refusal", || shop.gateway.log().contains("Resiliency").then_some(()));
        is_over.store(true, Ordering::Relaxed);
        clients.into_iter().for_each(|it| it.join().unwrap());
        assert_eq!(shop.get("/a", &[]).header("round"), Some("2"));
        Ok(())
    })
}

#[test]
fn a_new_certificate_is_served_without_a_restart() -> Result<()> {
    let folder = Folder::new("tls")?;
    let port = ports::free();
    let renew = || {
        servers::make_certificate(folder.path())?;
        ["crt", "key"].iter().try_for_each(|it| {
            folder
                .write(
                    &format!("shop/tls.{it}"),
                    &fs::read_to_string(folder.join(&format!("server.{it}")))?,
                )
                .map(drop)
        })
    };
    renew()?;
    let gateway = format!(
        "---\n{{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {{name: g}}, \
         spec: {{listeners: [{{name: l, port: {port}, protocol: HTTPS, tls: {{certificateRefs: [{{name: shop}}]}}}}]}}}}\n"
    );
    let _shop = Shop::open(&(gateway + &route("all", &[TO_SHOP])), |it| {
        it.flag("--tls-dir", &folder.path().to_string_lossy())
    })?;
    for version in ["--http1.1", "--http2"] {
        let mut curl = Command::new("curl");
        curl.args([
            "-s",
            "--noproxy",
            "*",
            version,
            &format!("https://localhost:{port}/a"),
            "--cacert",
        ])
        .arg(folder.join("server.crt"));
        curl.args(["-H", "cookie: a=1", "-H", "cookie: b=2"]);
        let seen: Value = eventually("the certificate", || {
            serde_json::from_slice(&curl.output().ok()?.stdout).ok()
        });
        assert_eq!(
            [&seen["headers"]["x-forwarded-proto"], &seen["headers"]["cookie"]],
            ["https", "a=1; b=2"]
        );
        renew()?;
    }
    Ok(())
}

#[test]
fn a_session_stays_with_one_instance() -> Result<()> {
    let shop = Shop::open(
        &route("all", &[&format!("sessionPersistence: {{sessionName: s}}, {TO_SHOP}")]),
        |it| it,
    )?;
    let issued =
        |_| shop.get("/a", &[]).header("set-cookie").unwrap().split(';').next().unwrap().to_owned();
    let earlier: Vec<_> = (0..20).map(issued).collect();
    let app = App::start(|_| Reply::status(204))?;
    let _second = Start::sidecar("shop").app_port(app.port).data(&shop.sidecar.data).ready()?;
    for status in [204, 200] {
        let first = eventually("that instance", || {
            Some(shop.get("/a", &[])).filter(|it| it.status == status)
        });
        let cookie =
            format!("a=b; {}", first.header("set-cookie").unwrap().split(';').next().unwrap());
        for next in (0..20).map(|_| shop.get("/a", &[("cookie", &cookie)])) {
            assert_eq!((next.status, next.header("set-cookie")), (status, None));
        }
    }
    assert!(earlier.iter().all(|it| shop.get("/a", &[("cookie", it)]).status == 200));
    Ok(())
}

#[test]
fn a_contract_guards_a_route_and_finds_a_breaking_change() -> Result<()> {
    let document = |kind| {
        let body = json!({"content": {"application/json": {"schema": {"type": "object", "properties": {"count": {"type": kind}}}}}});
        let paths = json!({"/carts": {"post": {"requestBody": body, "responses": {"200": {"description": "saved"}}}}});
        json!({"openapi": "3.0.3", "info": {"title": "shop", "version": "1"}, "paths": paths})
            .to_string()
    };
    let files = |it: Start| {
        it.resource("api/old.json", &document("integer"))
            .resource("api/new.json", &document("number"))
    };
    let shop = Shop::open(&guarded("carts", "{openapi: {file: api/old.json}}"), files)?;
    let post = |body: &str| {
        http::send(
            shop.port,
            "POST",
            "/carts",
            &[("content-type", "application/json")],
            body.as_bytes(),
        )
    };
    assert_eq!(post(r#"{"count": 2}"#)?.json()["bytes"], 12);
    assert!(
        post(r#"{"count": 2.5}"#)?.json()["detail"].as_str().unwrap().starts_with("body.count")
    );
    assert_eq!(shop.get("/carts", &[]).header("allow"), Some("POST"));
    let diff = |old, new| run(&shop.gateway, &["openapi", "diff", old, new]).unwrap().status.code();
    let old = "resources/api/old.json";
    let new = "resources/api/new.json";
    assert_eq!([diff(old, new), diff(new, old), diff(old, "none")], [Some(0), Some(4), Some(2)]);
    Ok(())
}

#[test]
fn a_composition_joins_its_parts_and_does_without_an_optional_one() -> Result<()> {
    let parts = "{order: {app: shop, get: '/orders/${request.params.id}'}, customer: {app: shop, get: '/customers/${parts.order.customer}'}, \
        tips: {app: shop, get: /dapr/subscribe, optional: true}}";
    let page = own("Composition", "page", &format!("{{path: '/pages/{{id}}', parts: {parts}}}"));
    let shop = Shop::open(
        &(page + &route("page", &["backendRefs: [{kind: Composition, name: page}]"])),
        |it| it,
    )?;
    let page = shop.get("/pages/7", &[]);
    assert_eq!(
        (&page.json()["customer"]["path"], &page.json()["tips"]),
        (&json!("/customers/a%20b"), &Value::Null),
        "{page:?}"
    );
    assert_eq!(
        (&page.json()["order"]["cents"], page.header("outrigger-degraded")),
        (&json!(9_007_199_254_740_993_123_u64), Some("tips"))
    );
    assert_eq!(refusal(&shop.get("/pages/8", &[])), (404, "PART".to_owned()));
    Ok(())
}

#[test]
fn real_clients_use_websockets_events_grpc_and_tokens() -> Result<()> {
    run_real_clients(|routes, _, _| routes)
}

#[test]
fn real_clients_reach_plain_services() -> Result<()> {
    run_real_clients(|routes, web, grpc| {
        let service = |port, is_http2| json!({"url": format!("http://127.0.0.1:{port}"), "is_http2": is_http2});
        let resolved =
            json!({"services": {"web_80": service(web, false), "echo_80": service(grpc, true)}});
        routes
            .replace(
                "metadata: {",
                &format!("metadata: {{annotations: {{outrigger.dev/resolved: '{resolved}'}}, "),
            )
            .replace("name: shop", "name: web_80")
            .replace("name: echo", "name: echo_80")
    })
}

/// `adapt` gets the routes, and the backend's ports for HTTP and gRPC.
fn run_real_clients(adapt: fn(String, u16, u16) -> String) -> Result<()> {
    let data = Folder::new("data")?;
    let [port, web, grpc] = [(); 3].map(|()| ports::free());
    let program = tools::root().join("tests/apps/python/gateway_app.py");
    let routes = [
        route("web", &[TO_SHOP]),
        route("grpc", &["matches: [{method: {service: test.Echo}}], backendRefs: [{name: echo}]"])
            .replace("HTTPRoute", "GRPCRoute"),
        guarded("words", AS_JSON)
            .replace("name: shop", "name: echo")
            .replace("backendRefs", "timeouts: {backendRequest: 100s}, backendRefs"),
        guarded(
            "mine",
            &format!(
                "{{jwt: {{issuer: 'http://127.0.0.1:{web}', audience: shop, jwksURL: 'http://127.0.0.1:{web}/keys'}}}}"
            ),
        ),
    ];
    let gateway = Start::gateway(port, &adapt(routes.concat(), web, grpc))
        .resource("api/words.proto", WORDS)
        .data(data.path())
        .ready()?;
    let _echo = Start::sidecar("echo")
        .app_port(grpc)
        .flag("--app-protocol", "grpc")
        .data(data.path())
        .launch()?;
    let python = tools::python()?;
    let ports = [port.into(), grpc.into(), gateway.pid()].map(|it| it.to_string());
    let command = [
        python.as_os_str(),
        program.as_os_str(),
        ports[0].as_ref(),
        ports[1].as_ref(),
        ports[2].as_ref(),
    ];
    let mut shop = Start::run("shop", &command).app_port(web).data(data.path()).launch()?;
    assert!(
        shop.wait(wait::SOON * 4)?.success() && shop.log().contains("all hold"),
        "{}",
        shop.log()
    );
    Ok(())
}

#[test]
fn the_timeout_of_a_rule_holds_beside_that_of_a_policy() -> Result<()> {
    let policy = "---\n{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {policies: {timeouts: {t: 1m}}, targets: {apps: {shop: {timeout: t}}}}}\n";
    let rule = format!("timeouts: {{request: 1m, backendRequest: 1s}}, {TO_SHOP}");
    let shop = Shop::open(&(route("all", &[&rule]) + policy), |it| it)?;
    assert_eq!(refusal(&shop.get("/slow", &[])), (504, "TIMEOUT".to_owned()));
    Ok(())
}

#[test]
fn a_session_keeps_its_place_under_each_rule() -> Result<()> {
    let rule = |app| {
        format!(
            "matches: [{{path: {{value: /{app}}}}}], sessionPersistence: {{}}, backendRefs: [{{name: {app}}}]"
        )
    };
    let shop = Shop::open(&route("all", &[&rule("shop"), &rule("chat")]), |it| it)?;
    let app = App::start(|_| Reply::status(204))?;
    let start = |id| Start::sidecar(id).app_port(app.port).data(&shop.sidecar.data).ready();
    let _chat = start("chat")?;
    eventually("the chat", || (shop.get("/chat", &[]).status == 204).then_some(()));
    let visit = |cookie: String, path| {
        let response = shop.get(path, &[("cookie", &cookie)]);
        response.header("set-cookie").unwrap().split(';').next().unwrap().to_owned()
    };
    let cookies: Vec<_> =
        (0..20).map(|_| ["/shop", "/chat"].into_iter().fold(String::new(), visit)).collect();
    let _second = start("shop")?;
    eventually("the second instance", || (shop.get("/shop", &[]).status == 204).then_some(()));
    for kept in cookies.iter().map(|it| shop.get("/shop", &[("cookie", it)])) {
        assert_eq!((kept.status, kept.header("set-cookie")), (200, None));
    }
    Ok(())
}

#[test]
fn stalled_uploads_leave_an_endpoint_connections_for_others() -> Result<()> {
    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files.min(10_000), files)?;
    let app = App::start(echo)?;
    let port = ports::free();
    let endpoint = json!({"apiVersion": "dapr.io/v1alpha1", "kind": "HTTPEndpoint", "metadata": {"name": "shop"},
        "spec": {"baseUrl": format!("http://127.0.0.1:{}", app.port)}});
    let _gateway =
        Start::gateway(port, &format!("{}---\n{endpoint}", route("all", &[TO_SHOP]))).ready()?;
    let stall = |_| {
        let mut connection = Connection::open(port)?;
        connection.raw(b"POST /a HTTP/1.1\r\nhost: a\r\ncontent-length: 500000\r\n\r\na")?;
        Ok(connection)
    };
    let mut stalled = Vec::<Result<_>>::new();
    eventually("a refusal", || {
        stalled.extend((stalled.len()..3_000).take(300).map(stall));
        http::send(port, "POST", "/a", &[], &[0; 70_000]).ok().filter(|it| it.status == 503)
    });
    assert_eq!(http::send(port, "POST", "/a", &[], b"small")?.status, 200);
    Ok(())
}

#[test]
fn the_callbacks_of_an_app_that_restarts_beside_its_runtime_are_hidden() -> Result<()> {
    let set = "{type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: vary, value: cookie}]}}";
    let rule =
        format!("matches: [{{headers: [{{name: v, value: '1'}}]}}], filters: [{set}], {TO_SHOP}");
    let Shop { port, gateway: _gateway, sidecar, app } =
        Shop::open(&route("all", &[&rule]), |it| it)?;
    let post = |path| http::send(port, "POST", path, &[("v", "1")], b"").unwrap();
    assert!(post("/a").headers.iter().any(|(name, value)| name == "vary" && value == "v"));
    let app_port = app.port;
    drop(app);
    wait::poll(Duration::from_secs(3), || None::<()>);
    let _app = App::start_on(app_port, |it| match it.path.as_str() {
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["new"])),
        _ => Reply::status(200),
    })?;
    assert_eq!([post("/on/new").status, post("/a").status], [404, 200], "{}", sidecar.log());
    Ok(())
}

#[test]
fn a_cache_tells_schemes_and_the_headers_that_choose_a_rule_apart() -> Result<()> {
    let rule = |it| format!("matches: [{{headers: [{{name: v, value: '{it}'}}]}}], {TO_SHOP}");
    let routes = route("all", &[&rule(1), &rule(2)]) + CACHE;
    let shop = Shop::open(&routes, |it| it.flag("--trusted-proxies", "127.0.0.1"))?;
    for (version, scheme) in [("1", "http"), ("2", "http"), ("2", "https"), ("1", "http")] {
        let seen = shop.get("/b", &[("v", version), ("x-forwarded-proto", scheme)]).json();
        assert_eq!(
            [&seen["headers"]["v"], &seen["headers"]["x-forwarded-proto"]],
            [version, scheme]
        );
    }
    assert_eq!(shop.app.bodies("/b").len(), 3);
    Ok(())
}

#[test]
fn a_route_stays_guarded_while_its_file_is_rewritten_and_a_refused_upload_gets_its_answer()
-> Result<()> {
    let admin = guarded("admin", "{apiKey: {}}");
    let shop = Shop::open(&route("all", &[TO_SHOP]), |it| it.resource("admin.yaml", &admin))?;
    shop.gateway.home.write("resources/admin.yaml", "")?;
    let mut connection = Connection::open(shop.port)?;
    connection.raw(b"POST /admin HTTP/1.1\r\nhost: a\r\ncontent-length: 5000\r\n\r\n")?;
    for _ in 0..5 {
        wait::poll(Duration::from_millis(200), || None::<()>);
        connection.raw(&[0; 1_000])?;
    }
    assert_eq!([connection.response(false)?.status, shop.get("/admin", &[]).status], [401; 2]);
    Ok(())
}

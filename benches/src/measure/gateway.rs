//! What does the gateway cost beside Traefik and nginx, and how soon does a rollback reach callers?

use super::{data::compared, http::over_http_for};
use crate::{
    field::{SleepServer, nginx},
    process::{Folder, Server, bare, binary, outrigger, port},
    report::{Figure, time},
    wire::request,
};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{eventually, http, tools};
use serde_json::json;
use std::{
    process::Command,
    time::{Duration, Instant},
};

const CONNECTIONS: usize = 32;
const ROUND: Duration = Duration::from_millis(700);

fn route(name: &str, path: &str, (backend, policy): (&str, Option<&str>)) -> String {
    let filters: Vec<_> = policy.iter().map(|name| json!({"type": "ExtensionRef", "extensionRef": {"kind": "RoutePolicy", "name": name}})).collect();
    let rule = json!({"matches": [{"path": {"value": path}}], "filters": filters, "backendRefs": [{"name": backend}]});
    json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": name}, "spec": {"rules": [rule]}}).to_string()
}

/// A gateway with `more` routes than the three that are measured.
pub(super) fn gateway(home: &Folder, app: &Server, more: usize) -> Result<Server> {
    let url = format!("http://127.0.0.1:{}", app.port);
    let mut documents = vec![
        json!({"apiVersion": "dapr.io/v1alpha1", "kind": "HTTPEndpoint", "metadata": {"name": "plain"}, "spec": {"baseUrl": url}}).to_string(),
        json!({"apiVersion": "outrigger.dev/v1", "kind": "RoutePolicy", "metadata": {"name": "keys"}, "spec": {"apiKey": {}}}).to_string(),
        route("open", "/open", ("plain", None)),
        route("keyed", "/keyed", ("plain", Some("keys"))),
        route("app", "/app", ("app", None)),
    ];
    documents.extend(
        (0..more).map(|it| route(&format!("r{it}"), &format!("/open{it}/work"), ("plain", None))),
    );
    let file = home.write(&format!("routes-{more}.yaml"), &documents.join("\n---\n"))?;
    let port = port()?;
    let mut command = Command::new(binary()?);
    command
        .args([
            "gateway",
            "--log-level=warn",
            "--data-dir=data",
            &format!("--gateway-listen={port}"),
            "--resources-path",
        ])
        .arg(file);
    command.env_clear().env("HOME", home.path()).current_dir(home.path());
    let mut server = Server::start(command, port, home.path())?;
    server.wait_http("/app", Instant::now()).map(|_| server)
}

fn traefik(home: &Folder, app: &Server) -> Result<Server> {
    let service =
        json!({"loadBalancer": {"servers": [{"url": format!("http://127.0.0.1:{}", app.port)}]}});
    let routes = json!({"http": {"routers": {"open": {"rule": "PathPrefix(`/open`)", "service": "plain"}}, "services": {"plain": service}}});
    let file = home.write("routes.yml", &routes.to_string())?;
    let port = port()?;
    let mut command = Command::new(tools::root().join(".tools/traefik/bin/traefik"));
    command.args([
        format!("--entrypoints.web.address=127.0.0.1:{port}"),
        format!("--providers.file.filename={}", file.display()),
    ]);
    command.args(["--global.checknewversion=false", "--global.sendanonymoususage=false"]);
    let mut server = Server::start(command, port, home.path())?;
    server.wait_http("/open", Instant::now()).map(|_| server)
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let app = bare(&home, "constant")?;
    let sidecar = outrigger(&home, &["--app-id", "app", "--app-port", &app.port.to_string()])?;
    let made = http::send(sidecar.port, "POST", "/v1.0-alpha1/api-keys/bench", &[], b"{}")?.json();
    let key = [("x-api-key", made["key"].as_str().context("no key")?)];
    let ours = gateway(&home, &app, 0)?;
    let crowded = gateway(&home, &app, 1_000)?;
    let traefik = traefik(&home, &app)?;
    let nginx = nginx(&home, "plain", &format!("    server 127.0.0.1:{};\n", app.port), "")?;
    let rate = |server, path, headers| {
        let scripts = vec![vec![request("GET", path, headers, b"")]; CONNECTIONS];
        move |_| Ok(over_http_for(ROUND, server, &scripts, &[200])?.rate)
    };
    let open = rate(&ours, "/open/work", &[]);
    let other = rate(&traefik, "/open/work", &[]);
    Ok(vec![
        compared("requests to an endpoint, 32 connections", &open, ("Traefik", &other), 2.0)?,
        compared("the same", &open, ("nginx", &rate(&nginx, "/open/work", &[])), 0.45)?,
        compared(
            "through the app's own sidecar",
            &rate(&ours, "/app/work", &[]),
            ("Traefik", &other),
            1.2,
        )?,
        compared("with an API key", &rate(&ours, "/keyed/work", &key), ("without", &open), 0.95)?,
        compared(
            "among 1,000 routes",
            &rate(&crowded, "/open/work", &[]),
            ("among three", &open),
            0.9,
        )?,
        rollback()?,
    ])
}

/// From the request to abort until each of three calling processes has had a success. The new version has all calls, and fails them.
fn rollback() -> Result<Figure> {
    let home = Folder::new()?;
    let good = bare(&home, "constant")?;
    let bad = SleepServer::start(&home, 0, Duration::ZERO)?;
    let version = |port: u16, version| {
        outrigger(
            &home,
            &["--app-id", "app", "--app-port", &port.to_string(), "--app-version", version],
        )
    };
    let old = version(good.port, "1")?;
    let _new = version(bad.port(), "2")?;
    let callers = ["a", "b", "c"]
        .map(|id| outrigger(&home, &["--app-id", id]))
        .into_iter()
        .collect::<Result<Vec<_>>>()?;
    let post = |path: &str, body: &[u8]| {
        http::send(old.port, "POST", &format!("/v1.0-alpha1/rollouts/app{path}"), &[], body)
    };
    let status = |caller: &Server| {
        http::send(caller.port, "GET", "/v1.0/invoke/app/method/work", &[], b"").map(|it| it.status)
    };
    let mut slowest = Duration::ZERO;
    for _ in 0..5 {
        let started = post("", br#"{"version": "2", "steps": "99.9%:manual"}"#)?;
        ensure!(started.status == 200, "{}", started.text());
        for caller in &callers {
            eventually("a call of the new version", || status(caller).ok().filter(|it| *it == 503));
        }
        let began = Instant::now();
        post("/abort", b"")?;
        for caller in &callers {
            while status(caller)? != 200 {
                ensure!(began.elapsed() < Duration::from_secs(10), "the rollback does not arrive");
            }
        }
        slowest = slowest.max(began.elapsed());
    }
    let figure = Figure::new(
        "a rollback reaches three callers, the slowest of five",
        time(slowest.as_nanos() as f64),
    );
    Ok(figure.goal("under 1 s", slowest < Duration::from_secs(1)))
}

//! Resiliency policies in the real binary: one resiliency file, and one app behind several names.

use crate::curl::curl;
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    App, Folder, Node, Reply, Start, eventually,
    http::{self, Connection, Response},
    tools,
};
use serde_json::Value;
use std::{
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering},
    },
    thread::Builder,
};

const FILE: &str = r#"
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: rules}
spec:
  policies:
    timeouts:
      short: {overall: 5s, connect: 1s}
    retries:
      careful: {policy: exponential, jitter: full, initialInterval: 1ms, maxInterval: 5ms, maxRetries: 2}
    circuitBreakers:
      quick: {maxRequests: 1, timeout: 300ms, trip: consecutiveFailures > 2}
    rateLimits:
      two: {calls: 2, period: 1h}
    caches:
      minute: {freshFor: 1m, staleIfError: 1h, refreshAhead: false}
    fallbacks:
      soft: {lastGood: 1h, target: spare, answer: {status: 200, headers: {content-type: application/json}, body: "[]"}}
      paused: {flag: shop-paused, answer: {body: later}}
      called: {target: spare, gRPCSafeMethods: [shop.Catalogue/*], gRPCAnswer: {data: CgVzb3JyeQ==}}
    faults:
      storm: {enabled: true, for: 700ms, headers: {x-chaos: "*"}, abort: {httpStatus: 503}}
    bulkheads:
      one: {maxConcurrent: 1, maxQueue: 0}
  targets:
    apps:
      flaky: {timeout: short, retry: careful}
      dead: {circuitBreaker: quick}
      limited: {rateLimit: two}
      cached: {cache: minute}
      softened: {fallback: soft}
      stormy: {fault: storm}
      paused: {fallback: paused}
      absent: {fallback: called}
      front: {inbound: {bulkhead: one}}
"#;

/// The app under several names, each with a policy of its own.
fn outside(port: u16) -> String {
    let names = ["flaky", "dead", "limited", "cached", "softened", "stormy", "paused", "spare"];
    let endpoint = |name: &&str| {
        format!(
            "apiVersion: dapr.io/v1alpha1\nkind: HTTPEndpoint\nmetadata: {{name: {name}}}\nspec: {{baseUrl: \"http://127.0.0.1:{port}\"}}\n"
        )
    };
    names.iter().map(endpoint).collect::<Vec<_>>().join("---\n")
}

const FLAGS: &str = "
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: settings}
spec: {type: configuration.outrigger, version: v1}
";

fn start(app: &App) -> Result<Node> {
    Start::sidecar("front")
        .app_port(app.port)
        .resource("rules.yaml", FILE)
        .resource("outside.yaml", &outside(app.port))
        .resource("flags.yaml", FLAGS)
        .ready()
}

fn call(node: &Node, target: &str, headers: &[(&str, &str)]) -> Result<Response> {
    node.send("GET", &format!("/v1.0/invoke/{target}/method/x"), headers, b"")
}

/// How often a decision was made.
fn decided(node: &Node, reason: &str, target: &str) -> Result<u64> {
    let text = http::send(node.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    let line = text.lines().find(|line| {
        line.starts_with("outrigger_policy_decisions_total")
            && line.contains(&format!("reason=\"{reason}\""))
            && line.contains(&format!("target=\"app_{target}\""))
    });
    let count = line.and_then(|line| line.rsplit(' ').next()).unwrap_or("0");
    Ok(count.parse()?)
}

/// The binary's output for a command about the policies of `node`.
fn policy(node: &Node, words: &[&str]) -> Result<Value> {
    let mut command = Command::new(tools::binary()?);
    command.arg("policy").args(words).args(["-o", "json"]);
    command.args(["--dapr-http-port", &node.ports.http.to_string()]);
    let output = command.env_clear().env("HOME", node.home.path()).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{words:?}: {stderr}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

#[test]
fn retries_limits_and_breakers() -> Result<()> {
    let status = Arc::new(AtomicU16::new(503));
    let says = Arc::clone(&status);
    let app = App::start(move |incoming| match incoming.header("outrigger-attempt") {
        // The second attempt succeeds, if there is one.
        Some("2") => Reply::status(200).body("again"),
        _ => Reply::status(says.load(Ordering::Acquire)).with("retry-after", "0"),
    })?;
    let node = start(&app)?;
    // No runtime header goes to an external endpoint, so the app cannot see the attempt: the status changes instead.
    let calls = || app.seen().iter().filter(|seen| seen.path == "/x").count();
    let failed = call(&node, "flaky", &[])?;
    ensure!(failed.status == 503 && failed.header("outrigger-retry") == Some("no"), "{failed:?}");
    ensure!(calls() == 3, "{} attempts", calls());
    ensure!(decided(&node, "retry.pushed_back", "flaky")? + decided(&node, "retry", "flaky")? == 2);

    // Three failures open the breaker; while it is open the app is not called; then a probe closes it.
    for _ in 0..3 {
        ensure!(call(&node, "dead", &[])?.status == 503);
    }
    let before = calls();
    let refused = call(&node, "dead", &[])?;
    ensure!(refused.text().contains("circuit breaker is open"), "{refused:?}");
    ensure!(calls() == before, "the target of an open breaker was asked");
    status.store(200, Ordering::Release);
    eventually("the probe", || call(&node, "dead", &[]).ok().filter(|answer| answer.status == 200));

    // Held open by an operator, then released.
    let held = policy(&node, &["open", "dead"])?;
    ensure!(held[0]["stands"] == "open", "{held}");
    ensure!(call(&node, "dead", &[])?.text().contains("held open by an operator"));
    policy(&node, &["auto", "dead"])?;
    ensure!(call(&node, "dead", &[])?.status == 200);

    for _ in 0..2 {
        ensure!(call(&node, "limited", &[])?.status == 200);
    }
    let over = call(&node, "limited", &[])?;
    ensure!(over.status == 429 && over.header("retry-after").is_some(), "{over:?}");
    ensure!(over.header("ratelimit-policy") == Some("\"limited\";q=2;w=3600"), "{over:?}");
    ensure!(over.header("ratelimit").is_some_and(|value| value.contains("r=0")), "{over:?}");
    node.assert_no_panic();
    Ok(())
}

#[test]
fn the_cache_coalesces_calls_and_serves_while_the_target_is_down() -> Result<()> {
    let gate = Arc::new(AtomicBool::new(false));
    let status = Arc::new(AtomicU16::new(200));
    let opened = Arc::clone(&gate);
    let says = Arc::clone(&status);
    let app = App::start(move |incoming| {
        if incoming.path == "/x" {
            eventually("the gate", || opened.load(Ordering::Acquire).then_some(()));
        }
        Reply::status(says.load(Ordering::Acquire)).body("kept")
    })?;
    let node = start(&app)?;
    let port = node.ports.http;
    let readers: Vec<_> = (0..50)
        .map(|_| {
            let path = "/v1.0/invoke/cached/method/x";
            Builder::new().spawn(move || http::send(port, "GET", path, &[], b""))
        })
        .collect::<std::io::Result<_>>()?;
    let app_calls = || app.seen().iter().filter(|seen| seen.path == "/x").count();
    eventually("the one call", || (app_calls() == 1).then_some(()));
    gate.store(true, Ordering::Release);
    for reader in readers {
        let answer = reader.join().map_err(|_| anyhow::anyhow!("a reader panicked"))??;
        ensure!(answer.status == 200 && answer.text() == "kept", "{answer:?}");
        ensure!(answer.header("cache-status").is_some(), "{answer:?}");
    }
    ensure!(app_calls() == 1, "{} calls for fifty readers", app_calls());
    let hit = call(&node, "cached", &[])?;
    ensure!(
        hit.header("cache-status").is_some_and(|value| value.starts_with("outrigger; hit")),
        "{hit:?}"
    );
    ensure!(hit.header("age").is_some() && app_calls() == 1, "{hit:?}");
    ensure!(decided(&node, "cache.hit", "cached")? >= 1);
    status.store(503, Ordering::Release);
    let stale = call(&node, "cached", &[("cache-control", "no-cache")])?;
    ensure!(
        stale.status == 200 && stale.header("outrigger-degraded") == Some("stale"),
        "{stale:?}"
    );
    policy(&node, &["clear-cache", "cached"])?;
    ensure!(call(&node, "cached", &[])?.status == 503);
    node.assert_no_panic();
    Ok(())
}

#[test]
fn fallbacks_fault_injection_and_load_shedding() -> Result<()> {
    let status = Arc::new(AtomicU16::new(503));
    let gate = Arc::new(AtomicBool::new(false));
    let says = Arc::clone(&status);
    let opened = Arc::clone(&gate);
    let app = App::start(move |incoming| match incoming.path.as_str() {
        "/slow" => {
            eventually("the gate", || opened.load(Ordering::Acquire).then_some(()));
            Reply::status(200)
        }
        _ => Reply::status(says.load(Ordering::Acquire)).body("own"),
    })?;
    let node = start(&app)?;
    // Both targets are down, so only the constant is left; once one recovers, its response is kept.
    let fixed = call(&node, "softened", &[])?;
    ensure!(
        fixed.text() == "[]" && fixed.header("outrigger-degraded") == Some("static"),
        "{fixed:?}"
    );
    status.store(200, Ordering::Release);
    let own = call(&node, "softened", &[])?;
    ensure!(own.text() == "own" && own.header("outrigger-degraded").is_none(), "{own:?}");
    status.store(500, Ordering::Release);
    let kept = call(&node, "softened", &[])?;
    let degraded = kept.header("outrigger-degraded").unwrap_or_default();
    ensure!(kept.text() == "own" && degraded.starts_with("last-good; age="), "{kept:?}");
    status.store(403, Ordering::Release);
    ensure!(call(&node, "softened", &[])?.status == 403, "a refusal was papered over");
    ensure!(decided(&node, "fallback.last_good", "softened")? == 1);

    // A caller that opts in gets the injected fault, until it expires.
    status.store(200, Ordering::Release);
    let chaos = [("x-chaos", "1")];
    ensure!(call(&node, "stormy", &[])?.status == 200);
    eventually("the end of the fault", || {
        call(&node, "stormy", &chaos).ok().filter(|answer| answer.status == 200)
    });
    let ended = policy(&node, &["status", "stormy"])?;
    ensure!(ended[0]["stands"] == "off", "{ended}");

    // One permit at the app itself: the second call is told when to retry, and probes need no permit.
    let port = node.ports.http;
    let slow = Builder::new()
        .spawn(move || http::send(port, "GET", "/v1.0/invoke/front/method/slow", &[], b""))?;
    eventually("the slow call", || {
        app.seen().iter().any(|seen| seen.path == "/slow").then_some(())
    });
    let shed = call(&node, "front", &[])?;
    ensure!(shed.status == 503 && shed.header("retry-after").is_some(), "{shed:?}");
    ensure!(node.get("/v1.0/healthz")?.status == 204);
    gate.store(true, Ordering::Release);
    let slow = slow.join().map_err(|_| anyhow::anyhow!("the caller panicked"))??;
    ensure!(slow.status == 200 && call(&node, "front", &[])?.status == 200, "{slow:?}");
    // A call whose deadline has passed does not reach the app.
    let before = app.seen().len();
    let late = call(&node, "front", &[("outrigger-timeout-ms", "0")])?;
    ensure!(late.status == 504 && app.seen().len() == before, "{late:?}");
    node.assert_no_panic();
    Ok(())
}

#[test]
fn a_flag_pauses_a_target_and_grpc_has_fallbacks_too() -> Result<()> {
    let status = Arc::new(AtomicU16::new(200));
    let says = Arc::clone(&status);
    let app = App::start(move |_| {
        let answer = Reply::status(says.load(Ordering::Acquire)).body("\0\0\0\0\u{5}\n\u{3}own");
        answer.with("content-type", "application/grpc")
    })?;
    let node = start(&app)?;
    let switch = |variant: &str| -> Result<()> {
        let flag = format!(r#"{{"default": "{variant}"}}"#);
        let put = node.send("PUT", "/v1.0-alpha1/flags/shop-paused", &[], flag.as_bytes())?;
        ensure!(put.status == 200, "{put:?}");
        Ok(())
    };
    let is_marked = |how: Option<&'static str>| {
        let answer = call(&node, "paused", &[]).ok();
        answer.filter(|answer| answer.header("outrigger-degraded") == how)
    };
    ensure!(is_marked(None).is_some(), "it is asked while there is no such flag");
    switch("on")?;
    let paused = eventually("the flag", || is_marked(Some("static; flag=\"shop-paused\"")));
    ensure!(paused.text() == "later" && decided(&node, "fallback.flagged", "paused")? >= 1);
    switch("off")?;
    eventually("the target", || is_marked(None));

    // A missing app, called as gRPC clients do: another target responds, or the constant.
    let message = node.home.write("message", "\0\0\0\0\0")?;
    let sent = format!("@{}", message.display());
    let url = format!("http://127.0.0.1:{}", node.ports.grpc);
    let grpc_call = |method: &str| {
        let headers = ["content-type: application/grpc", "te: trailers", "dapr-app-id: absent"];
        let mut words = vec!["--http2-prior-knowledge", "--include", "--data-binary", &sent];
        words.extend(headers.iter().flat_map(|header| ["-H", header]));
        let url = format!("{url}/shop.{method}");
        words.push(&url);
        curl(&words)
    };
    let spare = grpc_call("Catalogue/List")?;
    ensure!(
        spare.contains("outrigger-degraded: alternate; target=\"spare\"") && spare.contains("own"),
        "{spare}"
    );
    status.store(503, Ordering::Release);
    let fixed = grpc_call("Catalogue/List")?;
    ensure!(fixed.contains("outrigger-degraded: static") && fixed.contains("sorry"), "{fixed}");
    let other = grpc_call("Cart/Pay")?;
    ensure!(other.contains("grpc-status: 5") && !other.contains("outrigger-degraded"), "{other}");
    node.assert_no_panic();
    Ok(())
}

#[test]
fn an_edited_file_drops_no_call_and_is_explained() -> Result<()> {
    let app = App::start(|_| Reply::status(200).body("ok"))?;
    let node = start(&app)?;
    let over = Arc::new(AtomicBool::new(false));
    let port = node.ports.http;
    let made = Arc::new(AtomicUsize::new(0));
    let ended = Arc::clone(&over);
    let count = Arc::clone(&made);
    let steady = Builder::new().spawn(move || -> Result<()> {
        let mut connection = Connection::open(port)?;
        while !ended.load(Ordering::Acquire) {
            for target in ["flaky", "cached", "softened"] {
                let path = format!("/v1.0/invoke/{target}/method/x");
                let answer = connection.request("GET", &path, &[], b"")?;
                ensure!(answer.status == 200, "{target} was answered {answer:?}");
                count.fetch_add(1, Ordering::AcqRel);
            }
        }
        Ok(())
    })?;
    eventually("some calls", || (made.load(Ordering::Acquire) > 10).then_some(()));
    // The limit is raised under load; the unchanged cache keeps its entries.
    node.home.write(
        "resources/rules.yaml",
        &FILE.replace("{calls: 2, period: 1h}", "{calls: 5, period: 1h}"),
    )?;
    eventually("the edited file", || node.log().contains("resources reloaded").then_some(()));
    let after = made.load(Ordering::Acquire);
    eventually("more calls", || (made.load(Ordering::Acquire) > after + 10).then_some(()));
    over.store(true, Ordering::Release);
    steady.join().map_err(|_| anyhow::anyhow!("the caller panicked"))??;
    let kept = call(&node, "cached", &[])?;
    ensure!(kept.header("cache-status").is_some_and(|value| value.contains("hit")), "{kept:?}");

    let parts = |target: &str| -> Result<Vec<(String, String, String)>> {
        let rows = policy(&node, &["explain", target])?;
        let rows = rows.as_array().context("no rows")?;
        let text = |row: &Value, name: &str| row[name].as_str().unwrap_or_default().to_owned();
        Ok(rows
            .iter()
            .map(|row| (text(row, "part"), text(row, "does"), text(row, "from")))
            .collect())
    };
    for (target, part, says, from) in [
        ("cached", "cache", "longer when the target fails", "caches.minute at"),
        ("softened", "fallback", "a call to spare", "fallbacks.soft at"),
        ("paused", "fallback", "while the feature flag shop-paused is on", "fallbacks.paused at"),
        ("absent", "fallback", "gRPC 2,4,13-15, of shop.Catalogue/*", "fallbacks.called at"),
        ("stormy", "fault", "aborted with HTTP 503 of calls with x-chaos", "faults.storm at"),
        ("flaky", "connect", "1s to reach", "timeouts.short at"),
        ("limited", "rate", "5 calls in", "rateLimits.two at"),
        ("front", "bulkhead", "1 at once", "bulkheads.one at"),
    ] {
        let parts = parts(target)?;
        let found = parts.iter().find(|(name, ..)| name == part);
        let (_, does, origin) =
            found.with_context(|| format!("{target} has no {part}: {parts:?}"))?;
        ensure!(does.contains(says) && origin.contains(from), "{target}: {does} [{origin}]");
    }
    node.assert_no_panic();
    Ok(())
}

#[test]
fn a_command_reaches_every_instance_and_takes_names_with_their_namespace() -> Result<()> {
    let app = App::start(|_| Reply::status(200))?;
    let shared = Folder::new("instances")?;
    let start = |id: &str, namespace: &str| {
        Start::sidecar(id)
            .app_port(app.port)
            .data(&shared.join("data"))
            .flag("--namespace", namespace)
            .environment("XDG_RUNTIME_DIR", shared.path())
            .resource("rules.yaml", FILE)
            .ready()
    };
    let _callees = [start("dead", "team-b")?, start("dead", "default")?];
    let callers = [start("web", "team-b")?, start("web", "team-b")?];
    let works = |caller, callee| call(caller, callee, &[]).is_ok_and(|it| it.status == 200);
    let all_work = |callee| callers.iter().all(|caller| works(caller, callee));
    eventually("both callees", || (all_work("dead") && all_work("dead.default")).then_some(()));
    for (named, cut, other) in
        [("team-b/dead", "dead", "dead.default"), ("default/dead", "dead.default", "dead")]
    {
        let set = |verb| {
            let mut command = Command::new(tools::binary()?);
            command.args(["policy", verb, named, "-a", "team-b/web"]).env_clear();
            let output = command.env("XDG_RUNTIME_DIR", shared.path()).output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            Ok(())
        };
        set("open")?;
        ensure!(!callers.iter().any(|caller| works(caller, cut)) && all_work(other), "{named}");
        set("auto")?;
    }
    Ok(())
}

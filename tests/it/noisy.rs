//! Many callers and many instances, in the real binary: isolation from a noisy caller, and session affinity.

use anyhow::{Context, Result, ensure};
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, http};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::Builder,
};

const FILE: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: rules}
spec:
  policies:
    rateLimits:
      each: {calls: 3, period: 1h, by: caller}
    loadBalancers:
      home: {strategy: sticky, stickyBy: {header: x-user}}
    bulkheads:
      dealt: {maxConcurrent: 16, maxQueue: 0, shards: {by: {header: x-tenant}, count: 16, perKey: 4}}
      common: {maxConcurrent: 16, maxQueue: 0}
  targets:
    apps:
      sharded: {bulkhead: dealt}
      crowded: {bulkhead: common}
      shop: {inbound: {rateLimit: each}}
      carts: {loadBalancer: home}
";

fn outside(port: u16) -> String {
    let endpoint = |name: &&str| {
        format!(
            "apiVersion: dapr.io/v1alpha1\nkind: HTTPEndpoint\nmetadata: {{name: {name}}}\nspec: {{baseUrl: \"http://127.0.0.1:{port}\"}}\n"
        )
    };
    ["sharded", "crowded"].iter().map(endpoint).collect::<Vec<_>>().join("---\n")
}

/// Which share of the calls of a hundred tenants fails while one has as many calls hanging as the bulkhead has permits.
fn lost(node: &Node, app: &App, target: &str) -> Result<f64> {
    let port = node.ports.http;
    let hang = format!("/v1.0/invoke/{target}/method/hang/{target}");
    let noisy = (0..20).map(|_| {
        let hang = hang.clone();
        let headers = [("x-tenant", "noisy")];
        Builder::new().spawn(move || http::send(port, "GET", &hang, &headers, b""))
    });
    let noisy = noisy.collect::<std::io::Result<Vec<_>>>()?;
    let hanging = |path: &str| app.seen().iter().filter(|seen| seen.path == path).count();
    let path = format!("/hang/{target}");
    // The calls that got no permit were rejected at once.
    eventually("all calls of the noisy one", || {
        let refused = noisy.iter().filter(|call| call.is_finished()).count();
        (refused + hanging(&path) == 20).then_some(())
    });
    let mut failed = 0;
    for number in 0..200 {
        let tenant = format!("tenant-{}", number % 100);
        let path = format!("/v1.0/invoke/{target}/method/quick");
        let answer = node.send("GET", &path, &[("x-tenant", tenant.as_str())], b"")?;
        failed += u32::from(answer.status != 200);
    }
    Ok(f64::from(failed) / 200.0)
}

#[test]
fn a_hanging_tenant_blocks_only_its_own_shards() -> Result<()> {
    let gate = Arc::new(AtomicBool::new(false));
    let opened = Arc::clone(&gate);
    let app = App::start(move |incoming| {
        if incoming.path.starts_with("/hang") {
            eventually("the gate", || opened.load(Ordering::Acquire).then_some(()));
        }
        Reply::status(200)
    })?;
    let node = Start::sidecar("front")
        .resource("rules.yaml", FILE)
        .resource("outside.yaml", &outside(app.port))
        .ready()?;
    let dealt = lost(&node, &app, "sharded");
    let common = lost(&node, &app, "crowded");
    gate.store(true, Ordering::Release);
    let dealt = dealt?;
    let common = common?;
    ensure!(dealt < 0.01, "{dealt} of the others' calls failed");
    ensure!(common > 0.99, "the experiment proves nothing: without shards {common} failed");
    node.assert_no_panic();
    Ok(())
}

#[test]
fn an_app_limits_each_of_its_callers_whatever_process_they_are_in() -> Result<()> {
    let data = Folder::new("noisy")?;
    let app = App::start(|_| Reply::status(200))?;
    let start = |id: &str| Start::sidecar(id).resource("rules.yaml", FILE).data(data.path());
    let shop = start("shop").app_port(app.port).ready()?;
    let noisy = start("noisy").ready()?;
    let quiet = start("quiet").ready()?;
    let call = |node: &Node| node.get("/v1.0/invoke/shop/method/x");
    let first = eventually("the app", || call(&noisy).ok().filter(|answer| answer.status == 200));
    let left = first.header("ratelimit").context("no word of what is left")?;
    ensure!(left.starts_with("\"shop\";r=2;t="), "{left}");
    for _ in 0..2 {
        ensure!(call(&noisy)?.status == 200);
    }
    let over = call(&noisy)?;
    ensure!(over.status == 429 && over.code() == "ERR_DIRECT_INVOKE", "{over:?}");
    ensure!(over.header("ratelimit-policy") == Some("\"shop\";q=3;w=3600"), "{over:?}");
    let wait: u64 = over.header("retry-after").context("no word of when")?.parse()?;
    ensure!((1_000..=1_200).contains(&wait), "{over:?}");
    ensure!(call(&quiet)?.status == 200 && call(&shop)?.status == 200, "others were refused");
    for node in [shop, noisy, quiet] {
        node.assert_no_panic();
    }
    Ok(())
}

#[test]
fn a_session_stays_with_its_instance_and_moves_only_when_that_is_gone() -> Result<()> {
    const NAMES: [&str; 3] = ["one", "two", "three"];
    let data = Folder::new("sticky")?;
    let start = |id: &str| Start::sidecar(id).resource("rules.yaml", FILE).data(data.path());
    let apps = NAMES.map(|name| App::start(move |_| Reply::status(200).body(name)));
    let apps = apps.into_iter().collect::<Result<Vec<_>>>()?;
    let front = start("front").ready()?;
    let mut carts = Vec::new();
    for app in &apps {
        carts.push(start("carts").app_port(app.port).ready()?);
    }
    let instance_of = |user: usize| {
        let headers = [("x-user", format!("user-{user}"))];
        let headers = headers.each_ref().map(|(name, value)| (*name, value.as_str()));
        let answer = front.send("GET", "/v1.0/invoke/carts/method/x", &headers, b"").ok()?;
        (answer.status == 200).then(|| answer.text())
    };
    let homes =
        || (0..30).map(|user| Some((user, instance_of(user)?))).collect::<Option<BTreeMap<_, _>>>();
    // Until all three are known.
    let before = eventually("all instances", || {
        let homes = homes()?;
        NAMES.iter().all(|name| homes.values().any(|home| home == name)).then_some(homes)
    });
    ensure!(homes().as_ref() == Some(&before), "sessions moved although nothing has changed");
    carts[0].kill()?;
    let after = eventually("the others", homes);
    for (user, home) in &before {
        let now = after.get(user).context("a user is gone")?;
        ensure!((home == "one") != (home == now), "user {user} went from {home} to {now}");
    }
    front.assert_no_panic();
    Ok(())
}

#[test]
fn a_call_that_times_out_in_the_bulkhead_queue_does_not_reach_the_app() -> Result<()> {
    const ONE: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: one}
spec:
  policies:
    bulkheads: {one: {maxConcurrent: 1, maxQueue: 10, maxWait: 10s}}
  targets:
    apps: {front: {inbound: {bulkhead: one}}}
";
    let gate = Arc::new(AtomicBool::new(false));
    let opened = Arc::clone(&gate);
    let app = App::start(move |incoming| {
        if incoming.path == "/slow" {
            eventually("the gate", || opened.load(Ordering::Acquire).then_some(()));
        }
        Reply::status(200)
    })?;
    let node = Start::sidecar("front").app_port(app.port).resource("one.yaml", ONE).ready()?;
    let port = node.ports.http;
    let call = move |path: &str, time: &str| {
        let path = format!("/v1.0/invoke/front/method/{path}");
        http::send(port, "GET", &path, &[("outrigger-timeout-ms", time)], b"")
    };
    let slow = Builder::new().spawn(move || call("slow", "30000"))?;
    let seen = |path: &str| app.seen().iter().any(|seen| seen.path == path);
    eventually("the slow call", || seen("/slow").then_some(()));
    let late = call("late", "100")?;
    ensure!(late.status == 503 || late.status == 504, "{late:?}");
    gate.store(true, Ordering::Release);
    let slow = slow.join().map_err(|_| anyhow::anyhow!("the caller panicked"))??;
    ensure!(slow.status == 200 && call("after", "10000")?.status == 200, "{slow:?}");
    ensure!(!seen("/late"), "the app was asked for what no caller waits for");
    node.assert_no_panic();
    Ok(())
}

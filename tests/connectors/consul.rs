//! Discovery by a real Consul agent, between runtimes with data folders of their own.

use anyhow::{Result, ensure};
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, ports, servers::Consul, tools};
use serde_json::{Value, json};
use std::{process::Command, time::Duration};

/// A runtime of `app_id` that uses Consul with these `settings`, which are written into its data folder.
fn runtime(app_id: &str, data: &Folder, settings: &Value) -> Result<Start> {
    let configuration = json!({
        "apiVersion": "dapr.io/v1alpha1",
        "kind": "Configuration",
        "metadata": { "name": "consul" },
        "spec": { "nameResolution": { "component": "consul", "configuration": settings } },
    });
    let file = data.write("consul.yaml", &configuration.to_string())?;
    Ok(Start::sidecar(app_id).data(data.path()).flag("--config", &file.display().to_string()))
}

/// The app `orders` on a host with the certificate authority, and the app `shop` on a host that calls it.
struct Hosts {
    orders: Node,
    shop: Node,
    peer_port: u16,
    app: App,
    _folders: [Folder; 2],
}

impl Hosts {
    fn start(settings: &Value) -> Result<Self> {
        let north = Folder::new("north")?;
        let app = App::start(|_| Reply::json(&json!([])))?;
        let peer_port = ports::free();
        let orders = runtime("orders", &north, settings)?
            .app_port(app.port)
            .switch("--enable-mtls")
            .flag("--peer-port", &peer_port.to_string())
            .environment("DAPR_HOST_IP", "127.0.0.1")
            .ready()?;

        let mut command = Command::new(tools::binary()?);
        command.args(["ca", "token", "--app-id", "shop", "-o", "name", "--data-dir"]);
        let join_token = String::from_utf8(command.arg(north.path()).output()?.stdout)?;
        let south = Folder::new("south")?;
        let shop = runtime("shop", &south, settings)?
            .flag("--ca", &format!("https://127.0.0.1:{peer_port}"))
            .flag("--join-token", join_token.trim())
            .flag("--peer-port", &ports::free().to_string())
            .ready()?;
        Ok(Self { orders, shop, peer_port, app, _folders: [north, south] })
    }

    fn call_succeeds(&self) -> bool {
        let timeout = [("outrigger-timeout-ms", "2000")];
        let response = self.shop.send("GET", "/v1.0/invoke/orders/method/total", &timeout, b"");
        response.is_ok_and(|response| response.status == 200)
    }
}

/// Waits until the gauge `name` of `node` is `value`.
fn wait_for_gauge(node: &Node, name: &str, value: u8) {
    eventually(&format!("{name} is {value}"), || {
        let page = outrigger_tests::http::send(node.ports.metrics, "GET", "/metrics", &[], b"");
        let is_sample = |line: &str| line.starts_with(name) && line.ends_with(&format!(" {value}"));
        page.ok()?.text().lines().any(is_sample).then_some(())
    });
}

fn wait_for_problem(node: &Node, kind: &str) {
    eventually(kind, || {
        node.get("/v1.0-alpha1/problems").ok()?.text().contains(kind).then_some(())
    });
}

#[test]
fn calls_outlast_an_agent_that_is_down_and_forgets_the_registration() -> Result<()> {
    let mut consul = Consul::stopped()?;
    let mut hosts = Hosts::start(&json!({
        "client": {
            "address": format!("https://127.0.0.1:{}", consul.tls_port),
            "token": Consul::TOKEN,
            "tlsConfig": { "caFile": consul.certificate(), "address": "localhost" },
        },
        "selfRegister": true,
        "selfDeregister": true,
    }))?;
    wait_for_problem(&hosts.orders, "consul-not-registered");

    consul.start()?;
    wait_for_gauge(&hosts.orders, "outrigger_consul_registered", 1);
    eventually("orders is called", || hosts.call_succeeds().then_some(()));
    ensure!(consul.instances("shop")?.is_empty(), "an app without a port is not registered");

    consul.kill();
    eventually("the outage is noticed", || {
        assert!(hosts.call_succeeds(), "{}", hosts.shop.log());
        hosts.shop.log().contains("lookups of orders.default in Consul fail").then_some(())
    });
    wait_for_problem(&hosts.shop, "consul-lookups-failing");

    consul.start()?;
    eventually("orders is registered again", || {
        assert!(hosts.call_succeeds(), "{}", hosts.shop.log());
        consul.instances("orders").ok()?.pop()
    });
    wait_for_gauge(&hosts.shop, "outrigger_consul_failing_lookups", 0);

    for node in [&hosts.orders, &hosts.shop] {
        let shown = node.log() + &node.output() + &node.get("/v1.0/metadata")?.text();
        ensure!(!shown.contains(Consul::TOKEN), "{shown}");
    }
    hosts.orders.stop()?;
    ensure!(consul.request("GET", "agent/services")? == json!({}), "{}", hosts.orders.log());
    Ok(())
}

#[test]
fn a_watch_follows_maintenance_of_a_service_with_its_own_checks() -> Result<()> {
    let mut consul = Consul::stopped()?;
    consul.start()?;
    let hosts = Hosts::start(&json!({
        "client": { "address": format!("127.0.0.1:{}", consul.port), "token": Consul::TOKEN },
        "useCache": true,
        "queryOptions": { "useCache": true, "filter": "Service.Tags contains \"of orders\"" },
        "advancedRegistration": {
            "id": "orders-1",
            "name": "${APP_ID}",
            "port": "${APP_PORT}",
            "address": "${HOST_ADDRESS}",
            "tags": ["of ${APP_ID}"],
            "check": {
                "checkID": "daprHealth:${APP_ID}",
                "name": "Dapr Health Status",
                "interval": "1s",
                "http": "http://${HOST_ADDRESS}:${DAPR_HTTP_PORT}/v1.0/healthz",
            },
        },
    }))?;

    let listed = eventually("orders passes its check", || consul.instances("orders").ok()?.pop());
    ensure!(listed["Service"]["Port"] == hosts.app.port, "{listed}");
    let peer_port = hosts.peer_port.to_string();
    ensure!(listed["Service"]["Meta"]["DAPR_PORT"] == peer_port, "{listed}");
    eventually("orders is called", || hosts.call_succeeds().then_some(()));

    consul.request("PUT", "agent/service/maintenance/orders-1?enable=true")?;
    eventually("orders gets no calls", || (!hosts.call_succeeds()).then_some(()));
    consul.request("PUT", "agent/service/maintenance/orders-1?enable=false")?;
    eventually("orders is called again", || hosts.call_succeeds().then_some(()));
    Ok(())
}

#[test]
fn a_restart_keeps_the_maintenance_and_a_check_that_cannot_pass_is_listed() -> Result<()> {
    let mut consul = Consul::stopped()?;
    consul.start()?;
    let data = Folder::new("maintenance")?;
    let app = App::start(|_| Reply::json(&json!([])))?;
    let start = |checks: Value| -> Result<Node> {
        let settings = json!({
            "client": { "address": format!("127.0.0.1:{}", consul.port), "token": Consul::TOKEN },
            "advancedRegistration": { "id": "orders-1", "name": "orders", "checks": checks },
        });
        runtime("orders", &data, &settings)?
            .app_port(app.port)
            .switch("--enable-mtls")
            .flag("--peer-port", &ports::free().to_string())
            .environment("DAPR_HOST_IP", "127.0.0.1")
            .ready()
    };

    let mut first = start(json!([{ "checkID": "unreported", "ttl": "1s" }]))?;
    wait_for_problem(&first, "the check unreported does not pass");
    consul.request("PUT", "agent/service/maintenance/orders-1?enable=true")?;
    first.stop()?;

    let port = format!("127.0.0.1:{}", app.port);
    let _second = start(json!([{ "checkID": "port", "tcp": port, "interval": "1s" }]))?;
    let checks = eventually("the new check is registered", || {
        consul.request("GET", "agent/checks").ok().filter(|checks| checks["port"].is_object())
    });
    ensure!(checks["_service_maintenance:orders-1"].is_object(), "{checks}");

    consul.request("PUT", "agent/service/maintenance/orders-1?enable=false")?;
    eventually("the old check is gone", || consul.instances("orders").ok()?.pop());
    Ok(())
}

#[test]
fn an_address_that_other_hosts_cannot_reach_is_refused() -> Result<()> {
    let consul = Consul::stopped()?;
    let data = Folder::new("loopback")?;
    let client = json!({ "address": format!("127.0.0.1:{}", consul.port) });
    let mut node = runtime("orders", &data, &json!({ "client": client, "selfRegister": true }))?
        .app_port(ports::free())
        .switch("--enable-mtls")
        .flag("--peer-port", &ports::free().to_string())
        .launch()?;
    ensure!(!node.wait(Duration::from_secs(60))?.success());
    let log = node.log();
    ensure!(log.contains("OUTR-0032") && log.contains("--peer-listen-address"), "{log}");
    Ok(())
}

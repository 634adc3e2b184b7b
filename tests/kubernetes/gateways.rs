//! A Gateway from its creation to its deletion. The definitions of the Gateway API arrive after the controller has started.

use crate::harness::{
    APP_PORT, Endpoint, Namespace, RELEASE, SYSTEM, app, gateway_api_definitions, kubectl, until,
};
use anyhow::{Result, ensure};
use outrigger_tests::{Folder, http::Response, servers};
use serde_json::{Value, json};
use std::{process::Command, time::Instant};

const NAME: &str = "main-outrigger";
const PODS: &str = "outrigger.dev/gateway=main-outrigger";
const GATEWAY: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: main
  annotations: {outrigger.dev/service-type: ClusterIP, outrigger.dev/replicas: '1'}
spec:
  gatewayClassName: outrigger
  listeners:
    - {name: web, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
    - {name: secure, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site}]}}
    - {name: raw, port: 7000, protocol: TCP, allowedRoutes: {namespaces: {from: All}}}
";

struct Scene {
    edge: Namespace,
    shop: Namespace,
    web: Endpoint,
}

#[test]
fn a_gateway_serves_apps_and_services_and_follows_its_resources() -> Result<()> {
    kubectl(&["apply", "--server-side", "-f", &gateway_api_definitions().to_string_lossy()])?;
    let edge =
        Namespace::labelled("edge", &[("pod-security.kubernetes.io/enforce", "restricted")])?;
    let shop = Namespace::create("shop")?;
    edge.wait("gatewayclass/outrigger", |it| has(&it["status"], "Accepted", "Accepted"))?;
    edge.apply(GATEWAY)?;
    edge.apply(app("orders", &[]))?;
    shop.start_app("stock", &[])?;
    shop.kubectl(&[
        "expose",
        "deployment/stock",
        "--name=plain",
        "--port=80",
        &format!("--target-port={APP_PORT}"),
    ])?;
    edge.wait(&format!("deployment/{NAME}"), Value::is_object)?;
    edge.rollout(&format!("deployment/{NAME}"))?;
    let gateway = edge.wait("gateway/main", |it| has(&it["status"], "Programmed", "Programmed"))?;
    let scene = Scene { web: edge.service(NAME, 80)?, edge, shop };
    assert_eq!(gateway["status"]["addresses"][0]["value"], scene.web.address.ip().to_string());

    scene.backends()?;
    scene.tcp()?;
    scene.issue("the first certificate")?;
    let certificate = scene.issue("a renewed certificate")?;
    scene.policies(&certificate)?;

    assert_eq!(scene.edge.get(&format!("deployment/{NAME}"))?["metadata"]["generation"], 1);
    scene.edge.delete("gateway/main")?;
    scene.edge.wait("httproute/all", |it| it["status"]["parents"] == json!([]))?;
    until("the end of the Gateway's objects", || {
        let left =
            scene.edge.kubectl(&["get", "deployments,services,pdb", "-l", PODS, "-o", "name"])?;
        ensure!(left.trim().is_empty(), "{left}");
        Ok(())
    })
}

fn has(status: &Value, kind: &str, reason: &str) -> bool {
    status["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|it| it["type"] == kind && it["reason"] == reason)
}

fn object(api_version: &str, kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

#[expect(clippy::disallowed_methods, reason = "the time is only reported")]
fn timed<T>(what: &str, probe: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    let found = until(what, probe)?;
    eprintln!("{what}: in force after {:?}", began.elapsed());
    Ok(found)
}

impl Scene {
    fn route(&self, name: &str, path: &str, backend: &str) -> Value {
        let rule = json!({"matches": [{"path": {"value": path}}], "backendRefs": [{"name": backend, "port": 80}]});
        let spec =
            json!({"parentRefs": [{"name": "main", "namespace": self.edge.name}], "rules": [rule]});
        object("gateway.networking.k8s.io/v1", "HTTPRoute", name, &spec)
    }

    fn expect(&self, what: &str, path: &str, key: &str, status: u16) -> Result<Response> {
        timed(what, || {
            let response =
                self.web.send("GET", path, &[("host", "shop.test"), ("x-api-key", key)], b"")?;
            ensure!(response.status == status, "{}: {}", response.status, response.text());
            Ok(response)
        })
    }

    fn backends(&self) -> Result<()> {
        let Self { edge, shop, .. } = self;
        self.expect("the Service", "/", "", 404)?;
        shop.apply(self.route("plain", "/plain", "plain"))?;
        let seen = self.expect("a route to a Service", "/plain", "", 200)?.json();
        assert_eq!(seen["headers"]["host"], "shop.test");
        assert!(seen["headers"]["dapr-caller-app-id"].is_null());

        let mut across = self.route("across", "/across", "plain");
        across["spec"]["rules"][0]["backendRefs"][0]["namespace"] = json!(shop.name);
        edge.apply(across)?;
        self.expect("a route without a grant", "/across", "", 500)?;
        edge.wait("httproute/across", |it| {
            has(&it["status"]["parents"][0], "ResolvedRefs", "RefNotPermitted")
        })?;
        let grant = json!({
            "from": [{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": edge.name}],
            "to": [{"group": "", "kind": "Service"}],
        });
        shop.apply(object("gateway.networking.k8s.io/v1beta1", "ReferenceGrant", "edge", &grant))?;
        self.expect("a ReferenceGrant", "/across", "", 200)?;
        shop.delete("referencegrant/edge")?;
        self.expect("its deletion", "/across", "", 500)?;

        shop.apply(self.route("stock", "/stock", "stock"))?;
        self.expect("a route to an isolated app", "/stock", "", 403)?;
        let node = format!("{RELEASE}-0");
        kubectl(&[
            "-n",
            SYSTEM,
            "exec",
            &node,
            "--",
            "outrigger",
            "namespace",
            "grant",
            &shop.name,
            "--to",
            &edge.name,
            "--calls",
            "stock",
        ])?;
        self.expect("a grant of calls", "/stock", "", 200)?;

        edge.rollout("deployment/orders")?;
        edge.apply(self.route("all", "/", "orders-dapr"))?;
        let seen = self.expect("a route to an app", "/", "", 200)?.json();
        assert_eq!(seen["headers"]["dapr-caller-app-id"], NAME);
        Ok(())
    }

    fn tcp(&self) -> Result<()> {
        let spec = json!({
            "parentRefs": [{"name": "main", "namespace": self.edge.name}],
            "rules": [{"backendRefs": [{"name": "plain", "port": 80}]}],
        });
        self.shop.apply(object("gateway.networking.k8s.io/v1alpha2", "TCPRoute", "raw", &spec))?;
        self.shop.wait("tcproute/raw", |route| {
            has(&route["status"]["parents"][0], "Accepted", "Accepted")
        })?;

        let raw = self.edge.service(NAME, 7000)?;
        let seen = timed("a TCPRoute", || raw.send("GET", "/", &[], b""))?.json();
        assert!(seen["headers"].is_object() && seen["headers"]["x-forwarded-for"].is_null());
        Ok(())
    }

    fn issue(&self, what: &str) -> Result<Folder> {
        let folder = Folder::new("certificate")?;
        servers::make_certificate(folder.path())?;
        let [certificate, key] =
            ["server.crt", "server.key"].map(|it| std::fs::read_to_string(folder.join(it)));
        let data = json!({"tls.crt": certificate?, "tls.key": key?});
        self.edge.apply(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "site"}, "stringData": data}))?;
        self.expect_tls(what, &folder)?;
        Ok(folder)
    }

    fn expect_tls(&self, what: &str, certificate: &Folder) -> Result<()> {
        timed(what, || {
            let output = Command::new("curl")
                .args(["-sSf", "-m", "20", "--noproxy", "*", "--cacert", "server.crt"])
                .args([
                    "--connect-to",
                    &format!("::{}:", self.web.address.ip()),
                    "https://localhost/",
                ])
                .current_dir(certificate.path())
                .output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            Ok(())
        })
    }

    fn policies(&self, certificate: &Folder) -> Result<()> {
        let edge = &self.edge;
        let policy =
            |spec: Value| edge.apply(object("outrigger.dev/v1", "RoutePolicy", "staff", &spec));
        let contract = |path: &str| {
            let document = json!({"openapi": "3.0.3", "paths": {path: {"get": {"responses": {}}}}});
            edge.apply(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "api"}, "data": {"api.json": document.to_string()}}))
        };
        let mut admin = self.route("admin", "/admin", "orders");
        let staff = json!({"group": "outrigger.dev", "kind": "RoutePolicy", "name": "staff"});
        admin["spec"]["rules"][0]["filters"] =
            json!([{"type": "ExtensionRef", "extensionRef": staff}]);
        edge.apply(&admin)?;
        self.expect("a route before its policy", "/admin", "", 500)?;
        contract("/admin/other")?;
        policy(json!({"apiKey": {}, "openapi": {"file": "api/api.json"}}))?;
        self.expect("a policy", "/admin", "", 401)?;
        let pod = edge.ready_pod(PODS)?;
        let created = pod.exec("gateway", &["outrigger", "api-key", "create", "ada"])?;
        let key = created.trim();
        self.expect("an API key", "/admin", key, 404)?;
        contract("/admin")?;
        self.expect("a changed contract", "/admin", key, 200)?;

        // Even a new pod gets the last good versions.
        edge.wait("routepolicy/staff", |it| has(&it["status"], "Ready", "Ready"))?;
        policy(json!({"allow": "(("}))?;
        edge.wait("routepolicy/staff", |it| has(&it["status"], "Ready", "UnsupportedValue"))?;
        admin["spec"]["rules"][0] =
            json!({"matches": [{"path": {"type": "RegularExpression", "value": "("}}]});
        edge.apply(&admin)?;
        edge.wait("httproute/admin", |it| {
            has(&it["status"]["parents"][0], "Accepted", "UnsupportedValue")
        })?;
        edge.kubectl(&["patch", "secret/site", "-p", r#"{"stringData": {"tls.key": "broken"}}"#])?;
        edge.wait("gateway/main", |it| {
            has(&it["status"]["listeners"][1], "ResolvedRefs", "InvalidCertificateRef")
        })?;
        edge.delete(&format!("pod/{}", pod.name))?;
        assert_eq!(edge.ready_pod(PODS)?.port(80).get("/admin")?.status, 401);
        self.expect("a new pod", "/admin", key, 200)?;
        self.expect_tls("the last good certificate", certificate)?;

        edge.delete("routepolicy/staff")?;
        self.expect("the deletion of a policy", "/admin", key, 500).map(drop)
    }
}

//! What an annotated pod gets from the controller, and how it starts and stops with its sidecar.

use crate::{
    harness::{APP_IMAGE, Namespace, app, until},
    load::Load,
};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

#[test]
fn a_restricted_pod_gets_a_sidecar_and_a_service() -> Result<()> {
    let namespace =
        Namespace::labelled("inject", &[("pod-security.kubernetes.io/enforce", "restricted")])?;
    let annotations =
        [("dapr.io/sidecar-listen-addresses", "0.0.0.0"), ("dapr.io/log-levle", "debug")];
    let warnings = namespace.apply(app("shop", &annotations))?;
    ensure!(warnings.contains("did you mean dapr.io/log-level?"), "{warnings}");
    namespace.rollout("deployment/shop")?;
    let pod = namespace.ready_pod("dapr.io/app-id=shop,dapr.io/sidecar-injected=true")?;
    ensure!(pod.exec("app", &["env"])?.contains("APP_PROTOCOL=http"));
    ensure!(!pod.exec("app", &["ls", "/var/run/secrets"])?.contains("outrigger.dev"));
    // Kubernetes adds this one when it runs admission again, as a cloud's webhook adds a workload identity.
    pod.exec("daprd", &["ls", "/var/run/secrets/kubernetes.io/serviceaccount/token"])?;

    for url in ["http://shop-dapr:3500/v1.0/invoke/shop/method/hello", "http://shop-dapr:9090/"] {
        until(url, || pod.exec("app", &["wget", "-qO-", url]))?;
    }
    ensure!(!pod.seen("/hello")?.is_empty());
    namespace.apply(app("shop", &[("dapr.io/enabled", "false")]))?;
    namespace.wait("services", |list| list["items"] == json!([]))?;
    Ok(())
}

#[test]
fn an_invalid_annotation_is_reported_at_apply_and_stops_the_pods() -> Result<()> {
    let namespace = Namespace::create("invalid")?;
    let warnings = namespace.apply(app("shop", &[("dapr.io/app-port", "eighty")]))?;
    ensure!(warnings.contains("its pods will be refused"), "{warnings}");
    namespace.wait("deployment/shop", |deployment| {
        deployment["status"].to_string().contains("dapr.io/app-port cannot be used")
    })?;
    Ok(())
}

#[test]
fn a_job_of_root_with_a_pluggable_container_finds_its_sidecar_ready_and_completes() -> Result<()> {
    let namespace = Namespace::create("job")?;
    let annotations = json!({ "dapr.io/enabled": "true", "dapr.io/app-id": "job", "dapr.io/pluggable-components": "plugin" });
    let script = "wget -qO- http://localhost:$DAPR_HTTP_PORT/v1.0/metadata";
    let spec = json!({
        "restartPolicy": "Never",
        "securityContext": { "runAsUser": 0 },
        "containers": [
            { "name": "app", "image": APP_IMAGE, "command": ["sh", "-c", script] },
            { "name": "plugin", "image": APP_IMAGE },
        ],
    });
    namespace.apply(json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": { "name": "job" },
        "spec": { "backoffLimit": 0, "template": { "metadata": { "annotations": annotations }, "spec": spec } },
    }))?;
    let job = namespace.wait("job/job", |job| job["status"]["conditions"].is_array())?;
    ensure!(job["status"]["failed"].is_null(), "{}", job["status"]);
    Ok(())
}

#[test]
fn a_terminating_app_gets_no_new_calls_and_keeps_its_api() -> Result<()> {
    const CALL: &str = "/v1.0/invoke/stock/method/count";
    let namespace = Namespace::with_default_components("terminating")?;
    let mut stock = app("stock", &[]);
    stock["spec"]["replicas"] = 2.into();
    let spec = &mut stock["spec"]["template"]["spec"];
    // The app outlives the deletion of its pod for as long as the test wants.
    let wait = "while [ -s /tmp/hold ]; do sleep 1; done";
    spec["containers"][0]["lifecycle"] =
        json!({ "preStop": { "exec": { "command": ["sh", "-c", wait] } } });
    spec["terminationGracePeriodSeconds"] = 300.into();
    namespace.apply(&stock)?;
    let caller = namespace.start_app("shop", &[])?.sidecar();
    namespace.rollout("deployment/stock")?;
    let leaving = namespace.pods("app=stock")?.pop().context("no pod")?;
    let is_called = || -> Result<bool> {
        let responses: Vec<Value> =
            (0..30).map(|_| Ok(caller.get(CALL)?.json())).collect::<Result<_>>()?;
        Ok(responses.iter().any(|response| response["pod"] == leaving.name))
    };
    until("calls to the pod", || is_called()?.then_some(()).context("it gets none"))?;

    let load = Load::also_reading(caller.clone(), &[CALL])?;
    leaving.exec("app", &["sh", "-c", "echo 1 > /tmp/hold"])?;
    namespace.kubectl(&["delete", "pod", &leaving.name, "--wait=false"])?;
    until("the drain", || (!is_called()?).then_some(()).context("it still gets calls"))?;
    for (path, body) in [
        ("/v1.0/state/statestore", json!([{ "key": "last", "value": 1 }])),
        ("/v1.0/publish/pubsub/farewells", json!({})),
    ] {
        let response = leaving.sidecar().post(path, &body)?;
        ensure!(response.status == 204, "{path}: {}", response.text());
    }
    // The command may end with its container, so its outcome says nothing.
    drop(leaving.exec("app", &["sh", "-c", ": > /tmp/hold"]));
    namespace.wait("pods", |pods| !pods.to_string().contains(&leaving.name))?;
    load.finish()?.ensure_no_failure()
}

#[test]
fn a_slow_handler_of_a_terminating_pod_runs_once() -> Result<()> {
    let namespace = Namespace::with_default_components("slow")?;
    let mut worker = app("worker", &[]);
    let subscriptions = json!([{ "pubsubname": "pubsub", "topic": "work", "route": "/slow" }]);
    let container = &mut worker["spec"]["template"]["spec"]["containers"][0];
    container["env"] = json!([{ "name": "SUBSCRIPTIONS", "value": subscriptions.to_string() }]);
    container["lifecycle"] = json!({ "preStop": { "exec": { "command": ["sleep", "14"] } } });
    namespace.apply(&worker)?;
    // The second pod would get the first event again before it gets its own.
    for number in [1, 2] {
        let pod = namespace.ready_pod("app=worker")?;
        pod.sidecar().post("/v1.0/publish/pubsub/work", &json!(number))?;
        let seen = until("the event", || {
            let seen = pod.seen("/slow")?;
            ensure!(seen.iter().any(|request| request["body"]["data"] == number));
            Ok(seen)
        })?;
        ensure!(seen.len() == 1, "{seen:?}");
        namespace.kubectl(&["delete", "pod", &pod.name])?;
    }
    Ok(())
}

#[test]
fn commands_in_the_sidecar_know_its_secrets_and_its_namespace() -> Result<()> {
    let namespace = Namespace::with_default_components("commands")?;
    namespace.kubectl(&["create", "secret", "generic", "login", "--from-literal=key=swordfish"])?;
    let header = json!({ "name": "x-key", "secretKeyRef": { "name": "login", "key": "key" } });
    namespace.apply(json!({
        "apiVersion": "dapr.io/v1alpha1",
        "kind": "HTTPEndpoint",
        "metadata": { "name": "echo" },
        "spec": { "baseUrl": "http://127.0.0.1:8080", "headers": [header] },
    }))?;
    let pod = namespace.start_app("shop", &[])?;
    let report = pod.exec("daprd", &["outrigger", "doctor"])?;
    ensure!(report.contains("resources can be used"), "{report}");

    for callee in ["shop", "echo"] {
        let slo = json!({
            "apiVersion": "outrigger.dev/v1",
            "kind": "SLO",
            "metadata": { "name": callee },
            "spec": { "calls": { "app": callee, "from": "shop" }, "target": "99%" },
        });
        pod.sidecar().get(&format!("/v1.0/invoke/{callee}/method/hello"))?;
        let script = format!("echo '{slo}' | outrigger slo apply -f -");
        until("the call to be counted", || {
            let output = pod.exec("daprd", &["sh", "-c", &script])?;
            ensure!(output.contains("operations so far"), "{output}");
            Ok(())
        })?;
    }
    Ok(())
}

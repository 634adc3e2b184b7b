//! The store under load while its pods restart, grow in number, are evicted or lose power; and apps while it is down.

use crate::{
    harness::{
        APP_IMAGE, APP_PORT, NODES, Namespace, Pod, RELEASE, Release, STORE_PODS, SYSTEM, app,
        drain, power_off, until,
    },
    load::{Load, Report},
};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

const STORE: &str = "statefulset/outrigger";
const SHOP: &str = "deployment/shop";
const SHOP_PODS: &str = "app.kubernetes.io/name=shop";
const STATE: &str = "/v1.0/state/statestore";
/// Reading a stream takes several reads of one snapshot, which only the node that has begun it can serve.
const STREAM: &str = "/v1.0-alpha1/streams/pubsub/accounts/a";
const HEALTH_PORT: u16 = 3501;
const METRICS_PORT: u16 = 9090;

/// A release with the app `shop`.
fn install(prefix: &str, anti_affinity: &str) -> Result<Release> {
    let values = [
        format!("antiAffinity={anti_affinity}"),
        format!("apps.shop.image={APP_IMAGE}"),
        format!("apps.shop.port={APP_PORT}"),
        "apps.shop.replicas=1".to_owned(),
    ];
    let namespace = Namespace::create(prefix)?;
    let state = component("statestore", "state.outrigger", &json!([]));
    let pubsub = component(
        "pubsub",
        "pubsub.outrigger",
        &json!([{ "name": "streams", "value": "accounts" }]),
    );
    namespace.apply(json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": "outrigger-resources" },
        "data": { "state.yaml": state.to_string(), "pubsub.yaml": pubsub.to_string() },
    }))?;
    let release = Release::install_in(namespace, &values.each_ref().map(String::as_str))?;
    release.namespace.rollout(SHOP)?;
    Ok(release)
}

fn under_load(
    release: &Release,
    what: &str,
    change: impl FnOnce() -> Result<()>,
) -> Result<Report> {
    let sidecar = release.namespace.ready_pod(SHOP_PODS)?.sidecar();
    let appended = sidecar.post(STREAM, &json!({ "events": [{ "type": "opened", "data": 1 }] }))?;
    ensure!(appended.status < 300, "{}", appended.text());
    let load = Load::also_reading(sidecar, &[STREAM])?;
    change()?;
    let report = load.finish()?;
    eprintln!("{what}: {report}");
    Ok(report)
}

fn has_metric(pod: &Pod, line: &str) -> Result<bool> {
    Ok(pod.port(METRICS_PORT).get("/metrics")?.text().lines().any(|it| it == line))
}

fn ensure_voters(namespace: &Namespace, count: usize) -> Result<()> {
    let pods = namespace.pods(STORE_PODS)?;
    ensure!(pods.len() == count, "{} pods", pods.len());
    for pod in &pods {
        ensure!(pod.is_ready(), "{} is not ready", pod.name);
        ensure!(
            has_metric(pod, &format!("outrigger_cluster_voters {count}.0"))?,
            "{} counts other voters",
            pod.name
        );
    }
    Ok(())
}

fn address_of(namespace: &Namespace, pod: &str) -> String {
    format!("{pod}.{RELEASE}.{}.svc:50002", namespace.name)
}

/// Returns the leader, after setting up the worst case: the app uses that pod, and was given no other. It runs on another machine.
fn attach_shop_to_leader(namespace: &Namespace) -> Result<Pod> {
    let leader = until("a leader", || {
        let leads = |pod: &Pod| has_metric(pod, "outrigger_cluster_is_leader 1.0").unwrap_or(false);
        namespace.pods(STORE_PODS)?.into_iter().find(leads).context("no pod leads")
    })?;
    let store = format!("outrigger://{}", address_of(namespace, &leader.name));
    let pod = json!({
        "nodeName": NODES.iter().find(|node| **node != leader.node),
        "containers": [{ "name": "daprd", "env": [{ "name": "OUTRIGGER_STORE", "value": store }] }],
    });
    let patch = json!({ "spec": { "template": { "spec": pod } } });
    namespace.kubectl(&["patch", SHOP, "--patch", &patch.to_string()])?;
    namespace.rollout(SHOP)?;
    Ok(leader)
}

#[test]
fn no_request_fails_during_a_rolling_restart() -> Result<()> {
    let release = install("restart", "required")?;
    let namespace = &release.namespace;
    ensure_voters(namespace, 3)?;
    // Without the chart's pause, the pods restart faster than DNS follows.
    let pod = json!({
        "metadata": { "annotations": { "restarted": "true" } },
        "spec": { "containers": [{ "name": "outrigger", "readinessProbe": { "initialDelaySeconds": 0 } }] },
    });
    let patch = json!({ "spec": { "minReadySeconds": 0, "template": pod } });
    let restart = || {
        namespace.kubectl(&["patch", STORE, "--patch", &patch.to_string()])?;
        namespace.rollout(STORE)
    };
    under_load(&release, "rolling restart", restart)?.ensure_no_failure()
}

#[test]
fn no_request_fails_during_an_upgrade_to_five_voters_and_the_way_back() -> Result<()> {
    let release = install("growth", "preferred")?;
    let namespace = &release.namespace;
    // The upgrade also replaces the first three pods, since their settings change.
    under_load(&release, "upgrade to five voters", || release.upgrade(&["replicas=5"]))?
        .ensure_no_failure()?;
    ensure_voters(namespace, 5)?;

    let refusal = release.upgrade(&["replicas=3"]).err().context("voters were dropped")?;
    ensure!(format!("{refusal:#}").contains("outrigger cluster remove"), "{refusal:#}");
    let shrink = || {
        for last in [4, 3] {
            let pod = format!("{RELEASE}-{last}");
            namespace.kubectl(&["scale", STORE, &format!("--replicas={last}")])?;
            namespace.delete(&format!("pvc/data-{pod}"))?;
            let remove = ["outrigger", "cluster", "remove", &address_of(namespace, &pod)];
            until("the removal", || namespace.ready_pod(STORE_PODS)?.exec("outrigger", &remove))?;
        }
        release.upgrade(&["replicas=3"])
    };
    under_load(&release, "back to three voters", shrink)?.ensure_no_failure()?;
    ensure_voters(namespace, 3)
}

#[test]
fn no_request_fails_while_the_machine_of_the_leader_is_drained() -> Result<()> {
    let release = install("drain", "required")?;
    let leader = attach_shop_to_leader(&release.namespace)?;
    let maintain = || {
        drain(&leader.node)?.end()?;
        until("three voters", || ensure_voters(&release.namespace, 3))
    };
    under_load(&release, "drain", maintain)?.ensure_no_failure()
}

#[test]
fn work_goes_on_after_the_machine_of_the_leader_loses_power() -> Result<()> {
    let release = install("power", "required")?;
    let leader = attach_shop_to_leader(&release.namespace)?;
    let mut outage = None;
    under_load(&release, "power loss", || {
        outage = Some(power_off(&leader.node)?);
        Ok(())
    })?;
    let recover = || {
        outage.context("the machine is off")?.end()?;
        until("three voters", || ensure_voters(&release.namespace, 3))
    };
    under_load(&release, "power back", recover)?.ensure_no_failure()
}

/// Keeps the store of the shared release stopped.
struct StoppedStore(Namespace);

impl StoppedStore {
    fn new() -> Result<Self> {
        let stopped = Self(Namespace::existing(SYSTEM));
        stopped.0.kubectl(&["scale", STORE, "--replicas=0"])?;
        stopped.0.wait(STORE, |store| store["status"]["replicas"] == 0)?;
        Ok(stopped)
    }
}

impl Drop for StoppedStore {
    fn drop(&mut self) {
        let started = self.0.kubectl(&["scale", STORE, "--replicas=3"]);
        if let Err(error) = started.and_then(|_| self.0.rollout(STORE)) {
            eprintln!("the store is not back: {error:#}");
        }
    }
}

fn component(name: &str, type_name: &str, metadata: &Value) -> Value {
    json!({
        "apiVersion": "dapr.io/v1alpha1",
        "kind": "Component",
        "metadata": { "name": name },
        "spec": { "type": type_name, "version": "v1", "metadata": metadata },
    })
}

fn call(from: &Pod, app_id: &str) -> Result<()> {
    let response = from.sidecar().get(&format!("/v1.0/invoke/{app_id}/method/x"))?;
    ensure!(response.status == 200, "{}", response.text());
    Ok(())
}

#[test]
fn calls_and_external_components_go_on_while_the_store_is_down() -> Result<()> {
    let namespace = Namespace::create("store-down")?;
    namespace.apply(component("statestore", "state.outrigger", &json!([])))?;
    let bank = namespace.start_app("bank", &[])?;
    let url = format!("http://{}/outside", bank.port(APP_PORT).address);
    namespace.apply(component(
        "outside",
        "bindings.http",
        &json!([{ "name": "url", "value": url }]),
    ))?;
    let shop = namespace.start_app("shop", &[])?;
    let save = |key: &str| shop.sidecar().post(STATE, &json!([{ "key": key, "value": 1 }]));
    ensure!(save("before")?.status == 204);
    until("a call", || call(&shop, "bank"))?;

    let stopped = StoppedStore::new()?;
    namespace.apply(app("late", &[]))?;
    ensure!(save("during")?.status >= 500);
    call(&shop, "bank")?;
    let sent = shop.sidecar().post("/v1.0/bindings/outside", &json!({ "operation": "get" }))?;
    ensure!(sent.status == 200, "{}", sent.text());
    ensure!(shop.port(HEALTH_PORT).get("/v1.0/healthz")?.status == 204);
    let late =
        until("the new pod", || namespace.pods("app=late")?.pop().context("it has no address"))?;
    ensure!(!late.is_ready());

    // A sidecar that restarts now is not ready, but passes its liveness probe.
    // The end of the container may cut the command off.
    drop(bank.exec("daprd", &["kill", "1"]));
    namespace.wait(&format!("pod/{}", bank.name), |pod| {
        let sidecar = &pod["status"]["initContainerStatuses"][0];
        sidecar["restartCount"] == 1 && sidecar["started"] == true
    })?;
    ensure!(bank.port(HEALTH_PORT).get("/v1.0/healthz")?.status >= 500);

    drop(stopped);
    for app_id in ["bank", "late"] {
        namespace.ready_pod(&format!("app={app_id}"))?;
        until("a call", || call(&shop, app_id))?;
    }
    ensure!(shop.sidecar().get(&format!("{STATE}/before"))?.json() == 1);
    Ok(())
}

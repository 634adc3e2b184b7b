//! The chart on real pods: installation, backups, and the upgrade of a released installation.

use crate::{
    harness::{
        APP_IMAGE, APP_PORT, CONTROLLER_PODS, IMAGE, NODES, Namespace, Pod, RELEASE,
        RELEASED_IMAGE, Release, STORE_PODS, SYSTEM, app, helm, outrigger, until,
    },
    load::Load,
};
use anyhow::{Result, ensure};
use outrigger_tests::Folder;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const RESTORE: &str = include_str!("../../deploy/kubernetes/restore.yaml");
const RESTRICTED: (&str, &str) = ("pod-security.kubernetes.io/enforce", "restricted");
const STATE: &str = "/v1.0/state/statestore";

fn save(pod: &Pod, key: &str, value: &str) -> Result<()> {
    let response = pod.sidecar().post(STATE, &json!([{ "key": key, "value": value }]))?;
    ensure!(response.status == 204, "{}", response.text());
    Ok(())
}

fn read(pod: &Pod, key: &str) -> Result<Value> {
    Ok(pod.sidecar().get(&format!("{STATE}/{key}"))?.json())
}

/// The values for an app `orders` of the chart.
fn orders_values() -> String {
    format!("apps.orders.image={APP_IMAGE},apps.orders.port={APP_PORT},apps.orders.replicas=1")
}

fn orders_pod(release: &Release) -> Result<Pod> {
    release.namespace.rollout("deployment/orders")?;
    release.namespace.ready_pod("app.kubernetes.io/name=orders")
}

#[test]
fn one_installation_serves_an_annotated_app_under_the_restricted_policy() -> Result<()> {
    let system = Release::shared().namespace;
    system.rollout("statefulset/outrigger")?;
    system.rollout("deployment/outrigger-controller")?;
    let machines: BTreeSet<String> =
        system.pods(STORE_PODS)?.into_iter().map(|pod| pod.node).collect();
    assert_eq!(Vec::from_iter(machines), NODES);
    assert_eq!(system.pods(CONTROLLER_PODS)?.len(), 2);
    for budget in ["pdb/outrigger", "pdb/outrigger-controller"] {
        system.wait(budget, |budget| budget["status"]["disruptionsAllowed"] == 1)?;
    }
    // Kubernetes warns of each running pod that the label would forbid.
    let (label, level) = RESTRICTED;
    let label = format!("{label}={level}");
    system.kubectl(&[
        "label",
        "namespace",
        SYSTEM,
        &label,
        "--dry-run=server",
        "--warnings-as-errors",
    ])?;

    let shop = Namespace::labelled(
        "install",
        &[RESTRICTED, ("outrigger.dev/default-components", "true")],
    )?;
    let pod = shop.start_app("orders", &[])?;
    save(&pod, "order-1", "paid")?;
    assert_eq!(read(&pod, "order-1")?, "paid");
    Ok(())
}

#[test]
fn a_scheduled_backup_restores_a_store_that_has_lost_all_volumes() -> Result<()> {
    let namespace = Namespace::labelled("backups", &[RESTRICTED])?;
    namespace.apply(json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": { "name": "backups" },
        "spec": { "accessModes": ["ReadWriteMany"], "resources": { "requests": { "storage": "1Gi" } } },
    }))?;
    let values = format!("{},backups.claim=backups,backups.every=2s", orders_values());
    let release = Release::install_in(namespace, &[&values, "backups.to=first"])?;
    save(&orders_pod(&release)?, "order-1", "paid-before-the-loss")?;
    wait_for_backup(&release, "/backups/first", "paid-before-the-loss")?;

    // Helm's default way to wait takes an object that it has not seen yet for deleted, stops early, and may then fail.
    let namespace = release.namespace;
    helm(&[
        "uninstall",
        RELEASE,
        "--namespace",
        &namespace.name,
        "--cascade=foreground",
        "--wait=legacy",
    ])?;
    namespace.kubectl(&["delete", "pvc", "--selector", STORE_PODS])?;

    // The edits that the file's comments ask for.
    let restore = RESTORE
        .replace(concat!("outrigger:", env!("CARGO_PKG_VERSION")), IMAGE)
        .replace("s3://BUCKET/PREFIX", "/backups/first")
        .replace("# - {name: backups", "- {name: backups");
    namespace.apply(restore)?;
    let job =
        namespace.wait("job/outrigger-restore", |job| job["status"]["conditions"].is_array())?;
    let log = namespace.kubectl(&["logs", "job/outrigger-restore"])?;
    ensure!(job["status"]["conditions"][0]["reason"] == "CompletionsReached", "{log}");
    namespace.delete("job/outrigger-restore")?;

    let release = Release::install_in(namespace, &[&values, "backups.to=second"])?;
    let pod = orders_pod(&release)?;
    assert_eq!(read(&pod, "order-1")?, "paid-before-the-loss");
    save(&pod, "order-2", "paid-after-the-restore")?;
    wait_for_backup(&release, "/backups/second", "paid-after-the-restore")
}

/// Waits until a restore from `folder` contains `value`.
fn wait_for_backup(release: &Release, folder: &str, value: &str) -> Result<()> {
    let node = release.namespace.ready_pod(STORE_PODS)?;
    let script = format!(
        "outrigger restore {folder} --data-dir /tmp/trial-$$ && busybox grep -rq {value} /tmp/trial-$$"
    );
    until("a backup with the value", || node.exec("outrigger", &["sh", "-c", &script])).map(drop)
}

#[test]
#[expect(clippy::print_stdout, reason = "the figures are for the reader, and no assertion")]
fn a_released_installation_upgrades_and_rolls_back_under_load() -> Result<()> {
    let release = Release::install_released("upgrade", &[&orders_values()])?;
    let namespace = &release.namespace;
    let orders = orders_pod(&release)?;
    until("the first write", || save(&orders, "order-1", "paid"))?;

    // The upgrade replaces the chart's apps, so the load goes through a pod that keeps the released sidecar.
    let manifest = app("till", &[]).to_string();
    let script = format!("echo '{manifest}' | outrigger k8s inject - --image {RELEASED_IMAGE}");
    let released_till = orders.exec("daprd", &["sh", "-c", &script])?;
    namespace.apply(&released_till)?;
    let till = namespace.ready_pod("app=till")?;
    until("the first write", || save(&till, "receipt-1", "printed"))?;

    let load = Load::start(till.sidecar())?;
    release.upgrade(&[])?;
    let report = load.finish()?;
    println!("upgrade from the release: {report}");
    report.ensure_no_failure()?;

    for node in namespace.pods(STORE_PODS)? {
        assert_eq!(node.object["spec"]["containers"][0]["image"], IMAGE);
    }
    let orders = orders_pod(&release)?;
    assert_eq!(read(&orders, "order-1")?, "paid");
    for (caller, id, callee) in [(&till, "orders", &orders), (&orders, "till", &till)] {
        until("a call between the versions", || {
            let response = caller.sidecar().get(&format!("/v1.0/invoke/{id}/method/hello"))?;
            ensure!(response.json()["pod"] == callee.name, "{}", response.text());
            Ok(())
        })?;
    }

    let folder = Folder::new("inject")?;
    let file = folder.write("till.json", &manifest)?;
    let injected = outrigger(&["k8s", "inject", &file.to_string_lossy(), "--image", IMAGE])?;
    namespace.apply(String::from_utf8(injected.stdout)?)?;
    namespace.rollout("deployment/till")?;
    assert_eq!(read(&namespace.ready_pod("app=till")?, "receipt-1")?, "printed");

    // Sidecars go back first.
    namespace.apply(released_till)?;
    namespace.rollout("deployment/till")?;
    let till = namespace.ready_pod("app=till")?;
    until("the first write", || save(&till, "receipt-2", "printed"))?;
    let load = Load::start(till.sidecar())?;
    helm(&["rollback", RELEASE, "--namespace", &namespace.name])?;
    namespace.rollout("statefulset/outrigger")?;
    let report = load.finish()?;
    println!("rollback to the release: {report}");
    report.ensure_no_failure()
}

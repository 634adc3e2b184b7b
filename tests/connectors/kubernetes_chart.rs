//! Which releases of the chart get the controller, what its webhook stops, and which values are refused. No pod runs here.

use super::kubernetes::{objects, stdout};
use anyhow::{Result, ensure};
use outrigger_tests::{servers::Kubernetes, tools, wait};
use serde_json::{Value, json};
use std::process::Command;

const CHART: &str = "deploy/helm/outrigger";
const RELEASED_CHART: &str = "tests/released/chart";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// Runs Helm with a command line whose arguments have no spaces.
fn helm(cluster: &Kubernetes, namespace: &str, line: &str) -> Result<String> {
    stdout(cluster.helm(namespace)?.current_dir(tools::root()).args(line.split(' ')).output()?)
}

fn template(values: &str) -> Result<Vec<Value>> {
    let mut helm = Command::new(tools::helm()?);
    helm.current_dir(tools::root())
        .args(["template", "core", CHART, "-n", "shop", "--set", values]);
    Ok(objects(&stdout(helm.output()?)?))
}

fn create_namespace(cluster: &Kubernetes, name: &str, labels: &Value) -> Result<()> {
    cluster
        .make("/api/v1/namespaces", &json!({ "metadata": { "name": name, "labels": labels } }))?;
    create_default_account(cluster, name)
}

fn create_default_account(cluster: &Kubernetes, namespace: &str) -> Result<()> {
    let account = json!({ "metadata": { "name": "default" } });
    cluster.make(&format!("/api/v1/namespaces/{namespace}/serviceaccounts"), &account)
}

/// Gives the user `app` all rights in one namespace.
fn hand_over(cluster: &Kubernetes, namespace: &str) -> Result<()> {
    let binding = json!({
        "metadata": { "name": "owner" },
        "roleRef": { "kind": "ClusterRole", "name": "cluster-admin" },
        "subjects": [{ "kind": "User", "name": "app" }],
    });
    cluster.make(&format!("{RBAC}/namespaces/{namespace}/rolebindings"), &binding)
}

#[test]
fn upgrades_add_no_controller_unasked_and_a_cluster_gets_only_one() -> Result<()> {
    let cluster = Kubernetes::start()?;
    create_namespace(&cluster, "shop", &json!({}))?;
    hand_over(&cluster, "shop")?;
    let as_admin = |line: String| helm(&cluster, "shop", &line);
    let as_tenant = |line: String| as_admin(format!("{line} --kube-as-user=app"));
    let controller = |release: &str| {
        let path = format!("/apis/apps/v1/namespaces/shop/deployments/{release}-controller");
        cluster.get(&path).ok().map(|mut deployment| deployment["spec"].take())
    };

    for (release, flag) in [("one", "--reuse-values"), ("two", "--reset-values")] {
        as_tenant(format!("install {release} {RELEASED_CHART} --set=gateway.enabled=true"))?;
        let path = format!("/api/v1/namespaces/shop/secrets/{release}");
        let secret = cluster.get(&path)?;
        as_tenant(format!("upgrade {release} {CHART} {flag}"))?;
        assert_eq!(cluster.get(&path)?["data"], secret["data"]);
        assert_eq!(controller(release), None);
    }
    let refusal = as_tenant(format!("install three {CHART}")).unwrap_err().to_string();
    ensure!(refusal.contains("set controller.enabled=false"), "{refusal}");
    as_tenant(format!("install three {CHART} --set=controller.enabled=false"))?;

    // The reused values lack the controller's defaults. The result is the same with them, and `auto` keeps the controller.
    as_admin(format!("upgrade one {CHART} --reuse-values --set=controller.enabled=true"))?;
    let with_reused_values = controller("one");
    assert!(with_reused_values.is_some());
    as_admin(format!("upgrade one {CHART} --reset-values"))?;
    assert_eq!(controller("one"), with_reused_values);

    as_admin(format!("install four {CHART}"))?;
    assert_eq!(controller("four"), None);
    let refusal = as_admin(format!("upgrade two {CHART} --set=controller.enabled=true"))
        .unwrap_err()
        .to_string();
    ensure!(refusal.contains("the release one in the namespace shop"), "{refusal}");

    let removal = format!("upgrade one {CHART} --set=controller.enabled=false");
    let refusal = as_admin(removal.clone()).unwrap_err().to_string();
    ensure!(refusal.contains("confirmRevision=5"), "{refusal}");
    as_admin(format!("{removal},confirmRevision=5"))?;
    let store = cluster.get("/apis/apps/v1/namespaces/shop/statefulsets/one")?;
    assert_eq!(store["spec"]["template"]["spec"]["serviceAccountName"], "default");

    let notes = helm(&cluster, "default", &format!("install five {CHART}"))?;
    ensure!(notes.contains("in a namespace without apps"), "{notes}");
    Ok(())
}

#[test]
fn an_upgrade_restarts_no_node_that_the_majority_needs() -> Result<()> {
    const STORE: &str = "/apis/apps/v1/namespaces/default/statefulsets/core/status";
    let cluster = Kubernetes::start()?;
    let upgrade = |values: &str| {
        helm(
            &cluster,
            "default",
            &format!("upgrade --install core {CHART} --reuse-values --set={values}"),
        )
    };
    let set_ready = |nodes: u32| {
        let mut store = cluster.get(STORE)?;
        store["status"] = json!({ "replicas": 3, "readyReplicas": nodes });
        cluster.replace(STORE, &store)
    };
    upgrade("image=first")?;
    set_ready(2)?;
    upgrade("apps.orders.image=orders")?;
    let refusal = upgrade("image=second").unwrap_err().to_string();
    ensure!(refusal.contains("only 2 of the store's 3 nodes"), "{refusal}");
    upgrade("image=second,confirmRevision=3")?;
    ensure!(upgrade("image=third").is_err(), "the confirmation was reused");
    // A store that is down already may need the upgrade as its repair.
    set_ready(1)?;
    upgrade("image=third").map(drop)
}

#[test]
fn a_restart_is_refused_while_the_store_cannot_spare_a_node() -> Result<()> {
    const STORE: &str = "/apis/apps/v1/namespaces/default/statefulsets/core";
    let cluster = Kubernetes::start()?;
    helm(
        &cluster,
        "default",
        &format!("install core {CHART} --set=controller.enabled=true,image=first"),
    )?;
    let restart = |ready: u32, image: &str| {
        let mut store = cluster.get(STORE)?;
        store["status"] = json!({ "replicas": 3, "readyReplicas": ready });
        cluster.replace(&format!("{STORE}/status"), &store)?;
        let mut store = cluster.get(STORE)?;
        let unique = store["metadata"]["resourceVersion"].clone();
        let pod = &mut store["spec"]["template"];
        pod["metadata"]["annotations"]["kubectl.kubernetes.io/restartedAt"] = unique;
        pod["spec"]["containers"][0]["image"] = image.into();
        cluster.replace(STORE, &store)
    };
    let refusal = wait::eventually("the policy", || restart(2, "first").err()).to_string();
    ensure!(refusal.contains("only a bare majority"), "{refusal}");
    for ready in [3, 1, 0] {
        restart(ready, "first")?;
    }
    // As `kubectl rollout undo` after a bad image.
    restart(2, "second")
}

#[test]
fn nodes_delay_their_stop_only_while_a_rollback_to_the_released_chart_is_likely() -> Result<()> {
    let cluster = Kubernetes::start()?;
    helm(&cluster, "default", &format!("install core {RELEASED_CHART}"))?;
    for (image, is_delayed) in
        [("second", true), ("second", true), ("third", false), ("third", false)]
    {
        helm(&cluster, "default", &format!("upgrade core {CHART} --set=image={image}"))?;
        let store = cluster.get("/apis/apps/v1/namespaces/default/statefulsets/core")?;
        let node = &store["spec"]["template"]["spec"]["containers"][0];
        assert_eq!(node["lifecycle"]["preStop"].is_object(), is_delayed, "{node}");
    }
    Ok(())
}

#[test]
fn a_controller_that_is_down_stops_only_its_pods_and_only_until_it_is_uninstalled() -> Result<()> {
    let cluster = Kubernetes::start()?;
    create_namespace(&cluster, "plain", &json!({}))?;
    create_namespace(&cluster, "chosen", &json!({ "outrigger.dev/enabled": "true" }))?;
    create_namespace(&cluster, "excluded", &json!({ "outrigger.dev/enabled": "false" }))?;
    create_default_account(&cluster, "kube-system")?;
    helm(&cluster, "plain", &format!("install outrigger {CHART}"))?;

    let is_stopped = |namespace: &str, enabled: Option<&str>, spec: &Value| {
        let annotations = enabled.map(|value| json!({ "dapr.io/enabled": value }));
        let pod = json!({ "metadata": { "generateName": "pod", "annotations": annotations }, "spec": spec });
        let Err(error) = cluster.make(&format!("/api/v1/namespaces/{namespace}/pods"), &pod) else {
            return false;
        };
        assert!(error.to_string().contains("failed calling webhook"), "{error}");
        true
    };
    let app = json!({ "name": "app", "image": "app" });
    let sidecar = json!({ "name": "daprd", "image": "sidecar" });
    let bare = json!({ "containers": [app] });
    let of_dapr = json!({ "containers": [app, sidecar] });
    let native_of_dapr = json!({ "containers": [app], "initContainers": [sidecar] });
    let injected =
        json!({ "containers": [app, sidecar], "volumes": [{ "name": "outrigger-resources" }] });

    wait::eventually("the webhook", || is_stopped("plain", Some("true"), &bare).then_some(()));
    for (namespace, enabled, spec, expected) in [
        ("plain", Some("Yes"), &bare, true),
        ("plain", Some("false"), &bare, false),
        ("plain", None, &bare, false),
        ("plain", Some("true"), &of_dapr, false),
        ("plain", Some("true"), &native_of_dapr, false),
        ("chosen", Some("true"), &of_dapr, true),
        ("chosen", Some("true"), &injected, false),
        ("excluded", Some("true"), &bare, false),
        ("kube-system", Some("true"), &bare, false),
    ] {
        assert_eq!(
            is_stopped(namespace, enabled, spec),
            expected,
            "{namespace} {enabled:?} {spec}"
        );
    }

    helm(&cluster, "plain", "uninstall outrigger")?;
    wait::eventually("pods without the webhook", || {
        (!is_stopped("plain", Some("true"), &bare)).then_some(())
    });
    Ok(())
}

#[test]
fn rendering_without_a_cluster_is_repeatable_and_adds_the_controller_only_when_asked() -> Result<()>
{
    let has_webhook = |all: &[Value]| all.iter().any(|object| object["webhooks"].is_array());
    assert!(!has_webhook(&template("existingSecret=ours")?));
    let values = "existingSecret=ours,controller.enabled=true";
    let first = template(values)?;
    assert!(has_webhook(&first));
    assert_eq!(template(values)?, first);
    Ok(())
}

#[test]
fn nodes_get_the_bucket_and_its_credentials() -> Result<()> {
    let all = template("backups.to=s3://b/p,backups.secret=aws,backups.recipients={age1a,age1b}")?;
    let store = all.iter().find(|object| object["kind"] == "StatefulSet").unwrap();
    let node = &store["spec"]["template"]["spec"]["containers"][0];
    for flag in ["--backup-to=s3://b/p", "--backup-keep=7d", "--backup-recipient=age1b"] {
        ensure!(node["args"].as_array().unwrap().contains(&json!(flag)), "{flag} is not in {node}");
    }
    assert_eq!(node["envFrom"], json!([{ "secretRef": { "name": "aws" } }]));
    Ok(())
}

#[test]
fn values_that_would_lose_backups_or_expose_the_secret_are_refused() {
    for (values, expected) in [
        ("backups.to=folder", "backups.claim must name"),
        ("backups.claim=disk", "no backup would be taken"),
        ("backups.to=s3://b/p,backups.claim=disk", "leave backups.claim empty"),
        ("backups.to=../tmp,backups.claim=disk", "/backups/to"),
        ("backups.to=s3://b/p,backups.every=daily", "/backups/every"),
        ("backup.to=s3://b/p", "'backup' not allowed"),
        ("privateBacklog=true", "set controller.enabled=true"),
        ("secretReader.namespaces={shop}", "could read the cluster's secret"),
    ] {
        let refusal = template(values).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{values}: {refusal}");
    }
}

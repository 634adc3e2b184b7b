//! The controller's own objects, its restarts, and what it does beside the objects of an installation of Dapr.

use crate::harness::{CONTROLLER_PODS, Namespace, SYSTEM, app, kubectl, stop_controller, until};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

const DEPLOYMENT: &str = "deployment/outrigger-controller";
const SECRET: &str = "secret/outrigger-controller";
const WEBHOOKS: &str =
    "mutatingwebhookconfiguration/outrigger.outrigger-system.outrigger-controller";
const DAPR_IMAGE: &str = "localhost/daprd";

/// The pod that the API server would create for an app, to which Dapr's injector may have added its sidecar.
fn admitted(namespace: &Namespace, has_daprd: bool) -> Result<String> {
    let mut pod = app("shop", &[])["spec"]["template"].take();
    if has_daprd {
        pod["spec"]["containers"] =
            json!([pod["spec"]["containers"][0], { "name": "daprd", "image": DAPR_IMAGE }]);
    }
    namespace.kubectl(&[
        "run",
        "shop",
        "--image=unused",
        "--dry-run=server",
        "-o=json",
        &format!("--overrides={pod}"),
    ])
}

fn is_injected(pod: &str) -> bool {
    pod.contains("OUTRIGGER_CONTROLLER_ROOT")
}

#[test]
fn a_deleted_root_and_bundle_are_restored() -> Result<()> {
    let system = Namespace::existing(SYSTEM);
    let data = system.get(SECRET)?["data"].take();
    system.delete(SECRET)?;
    let patch = json!([{ "op": "remove", "path": "/webhooks/0/clientConfig/caBundle" }]);
    kubectl(&["patch", WEBHOOKS, "--type=json", "-p", &patch.to_string()])?;
    system.wait(SECRET, |secret| secret["data"] == data)?;
    system.wait(WEBHOOKS, |it| it["webhooks"][0]["clientConfig"]["caBundle"] == data["ca.crt"])?;
    Ok(())
}

#[test]
fn pods_are_admitted_throughout_a_restart_and_the_lease_moves() -> Result<()> {
    let system = Namespace::existing(SYSTEM);
    let namespace = Namespace::create("restart")?;
    let old = system.pods(CONTROLLER_PODS)?;
    system.kubectl(&["rollout", "restart", DEPLOYMENT])?;
    let mut admissions = Vec::new();
    until("the old replicas to exit", || {
        admissions.push(admitted(&namespace, false));
        let names = system.kubectl(&["get", "pods", "-o=name"])?;
        ensure!(old.iter().all(|pod| !names.contains(&pod.name)), "{names}");
        Ok(())
    })?;
    for admission in admissions {
        ensure!(is_injected(&admission?));
    }
    let new = system.pods(CONTROLLER_PODS)?;
    system.wait("lease/outrigger-controller", |lease| {
        new.iter().any(|pod| lease["spec"]["holderIdentity"] == pod.name)
    })?;
    Ok(())
}

#[test]
fn without_the_controller_only_pods_that_need_it_are_refused() -> Result<()> {
    let namespace = Namespace::create("absent")?;
    let outage = stop_controller()?;
    ensure!(
        admitted(&namespace, false)
            .is_err_and(|error| format!("{error:#}").contains("failed calling webhook"))
    );
    ensure!(admitted(&namespace, true)?.contains(DAPR_IMAGE));
    namespace.kubectl(&["run", "plain", "--image=unused", "--dry-run=server"])?;
    outage.end()
}

#[test]
fn beside_dapr_a_label_moves_a_namespace() -> Result<()> {
    let namespace = Namespace::create("beside")?;
    namespace.apply("---\n{apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, metadata: {name: dapr-sidecar-injector}}")?;
    let outcome = move_from_dapr(&namespace);
    namespace.delete("mutatingwebhookconfiguration/dapr-sidecar-injector")?;
    outcome
}

fn move_from_dapr(namespace: &Namespace) -> Result<()> {
    until("the controller to notice Dapr", || {
        ensure!(!is_injected(&admitted(namespace, false)?));
        Ok(())
    })?;
    namespace.kubectl(&["create", "service", "clusterip", "old-dapr", "--clusterip=None"])?;
    namespace.kubectl(&["label", "service", "old-dapr", "dapr.io/enabled=true"])?;
    let theirs = namespace.get("service/old-dapr")?;
    kubectl(&["label", "namespace", &namespace.name, "outrigger.dev/enabled=true"])?;
    let pod = admitted(namespace, true)?;
    ensure!(is_injected(&pod) && !pod.contains(DAPR_IMAGE), "{pod}");
    for id in ["old", "recent"] {
        let mut deployment = app(id, &[]);
        deployment["spec"]["replicas"] = 0.into();
        namespace.apply(deployment)?;
    }
    namespace.wait("service/recent-dapr", Value::is_object)?;
    ensure!(namespace.get("service/old-dapr")? == theirs);
    Ok(())
}

#[test]
fn the_conversion_of_subscriptions_is_taken_over_on_command() -> Result<()> {
    let namespace = Namespace::create("conversion")?;
    let subscription = json!({
        "apiVersion": "dapr.io/v1alpha1",
        "kind": "Subscription",
        "metadata": { "name": "orders" },
        "spec": { "pubsubname": "pubsub", "topic": "orders", "route": "/orders" },
    });
    namespace.apply(subscription)?;
    ensure!(
        namespace.get("subscriptions.v2alpha1.dapr.io/orders")?["spec"]["routes"]["default"]
            == "/orders"
    );

    let webhook = json!({ "clientConfig": { "service": { "name": "dapr-webhook" } } });
    let patch = json!({ "spec": { "conversion": { "webhook": webhook } } });
    kubectl(&["patch", "crd/subscriptions.dapr.io", "--type=merge", "-p", &patch.to_string()])?;
    let old_version = "subscriptions.v1alpha1.dapr.io/orders";
    let broken = until("the conversion to fail", || {
        ensure!(namespace.get(old_version).is_err());
        Ok(())
    });
    Namespace::existing(SYSTEM).kubectl(&[
        "exec",
        DEPLOYMENT,
        "--",
        "outrigger",
        "controller",
        "take-over-conversion",
    ])?;
    namespace.wait(old_version, |subscription| subscription["spec"]["route"] == "/orders")?;
    broken
}

#[test]
fn an_object_that_is_nested_too_deeply_harms_no_other() -> Result<()> {
    let configuration = |name: &str, spec: &Value| json!({ "apiVersion": "dapr.io/v1alpha1", "kind": "Configuration", "metadata": { "name": name }, "spec": spec });
    let deep = configuration("deep", &(0..200).fold(json!(1), |inner, _| json!({ "a": inner })));
    // Nothing is validated there, but the controller's watch covers all namespaces.
    let unserved = Namespace::labelled("deep", &[("outrigger.dev/enabled", "false")])?;
    unserved.apply(&deep)?;
    let served = Namespace::create("shallow")?;
    ensure!(
        served.apply(&deep).is_err_and(|error| format!("{error:#}").contains("denied the request"))
    );
    served.apply(configuration("good", &json!({})))?;
    served.wait("configuration/good", |good| good["status"]["conditions"].is_array())?;
    Ok(())
}

#[test]
fn calls_prefer_ready_pods_with_and_without_the_controller() -> Result<()> {
    let namespace = Namespace::create("ready")?;
    let mut stock = app("stock", &[]);
    stock["spec"]["replicas"] = 2.into();
    let probe = json!({ "command": ["sh", "-c", "[ ! -s /tmp/unready ]"] });
    stock["spec"]["template"]["spec"]["containers"][0]["readinessProbe"] =
        json!({ "exec": probe, "periodSeconds": 1, "timeoutSeconds": 10 });
    namespace.apply(&stock)?;
    let caller = namespace.start_app("shop", &[])?.sidecar();
    namespace.rollout("deployment/stock")?;
    let pods = namespace.pods("app=stock")?;
    let until_called = |expected: [bool; 2]| {
        until("the calls to move", || {
            let call = |_| Ok(caller.get("/v1.0/invoke/stock/method/count")?.json());
            let responses: Vec<Value> = (0..30).map(call).collect::<Result<_>>()?;
            ensure!(responses.iter().all(|it| it["pod"].is_string()), "{responses:?}");
            let called =
                [0, 1].map(|index| responses.iter().any(|it| it["pod"] == pods[index].name));
            ensure!(called == expected, "{called:?}");
            Ok(())
        })
    };
    for (pod, script, expected) in [
        (&pods[0], "echo 1 > /tmp/unready", [false, true]),
        (&pods[1], "echo 1 > /tmp/unready", [true, true]),
        (&pods[0], ": > /tmp/unready", [true, false]),
    ] {
        pod.exec("app", &["sh", "-c", script])?;
        until_called(expected)?;
    }
    let outage = stop_controller()?;
    until_called([true, false])?;
    outage.end()
}

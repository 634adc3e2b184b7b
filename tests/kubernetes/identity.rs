//! What the token of a pod opens, and what it does not.

use crate::harness::{Namespace, Pod, RELEASE, STORE_PODS, SYSTEM, app, until};
use anyhow::{Context, Result, ensure};
use outrigger_kubernetes::names::METRICS_PORT;
use serde_json::json;

const STATE: &str = "/v1.0/state/statestore";
const SIDECAR: &str = "daprd";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn on_store(command: &str) -> Result<String> {
    Namespace::existing(SYSTEM).kubectl(&words(&format!("exec {RELEASE}-0 -- {command}")))
}

fn token(namespace: &Namespace, arguments: &str) -> Result<String> {
    Ok(namespace.kubectl(&words(&format!("create token {arguments}")))?.trim().to_owned())
}

#[test]
fn equal_app_ids_in_two_namespaces_share_nothing_until_it_is_granted() -> Result<()> {
    let live = Namespace::with_default_components("live")?;
    let trial = Namespace::with_default_components("trial")?;
    trial.apply(app("shop", &[]))?;
    let pods = [live.start_app("shop", &[])?, trial.ready_pod("app=shop")?];
    for pod in &pods {
        let sidecar = pod.sidecar();
        let name = &pod.namespace;
        ensure!(sidecar.post(STATE, &json!([{ "key": "k", "value": name }]))?.status == 204);
        let lock = json!({ "resourceId": "k", "lockOwner": name, "expiryInSeconds": 600 });
        let locked = sidecar.post("/v1.0-alpha1/lock/lockstore", &lock)?;
        ensure!(locked.json()["success"] == true, "{}", locked.text());
    }
    for pod in &pods {
        ensure!(pod.sidecar().get(&format!("{STATE}/k"))?.json() == pod.namespace);
        ensure!(pod.sidecar().get("/v1.0/invoke/shop/method/x")?.json()["pod"] == pod.name);
    }
    let across = || pods[1].sidecar().get(&format!("/v1.0/invoke/shop.{}/method/x", live.name));
    ensure!(across()?.status == 403);
    on_store(&format!("outrigger namespace grant {} --to {} --calls shop", live.name, trial.name))?;
    until("a granted call", || {
        let response = across()?;
        ensure!(response.json()["pod"] == pods[0].name, "{}", response.text());
        Ok(())
    })?;
    has_no_secret(&live, &pods[0])
}

#[test]
fn the_store_tells_a_backlog_only_to_its_namespace() -> Result<()> {
    let own = Namespace::create("backlog")?;
    let node = Namespace::existing(SYSTEM).ready_pod(STORE_PODS)?.port(METRICS_PORT);
    let path = format!("/scale/{}/shop", own.name);
    assert_eq!(node.get(&path)?.status, 403);
    for (namespace, status) in [(&own, 200), (&Namespace::existing("default"), 403)] {
        let bearer = format!("Bearer {}", token(namespace, "default")?);
        assert_eq!(node.send("GET", &path, &[("authorization", &bearer)], b"")?.status, status);
    }
    Ok(())
}

fn has_no_secret(namespace: &Namespace, pod: &Pod) -> Result<()> {
    ensure!(namespace.get("secrets")?["items"] == json!([]));
    let visible = [pod.object.to_string(), pod.exec(SIDECAR, &["env"])?].concat();
    let of_store = on_store("env")?;
    for name in ["OUTRIGGER_CLUSTER_SECRET=", "OUTRIGGER_ADMIN_TOKEN="] {
        let secret = of_store.lines().find_map(|line| line.strip_prefix(name)).context(name)?;
        ensure!(!visible.contains(secret), "the pod has {name}");
    }
    for folder in ["/var/run/secrets/outrigger.dev", "/var/run/outrigger"] {
        pod.exec(SIDECAR, &["ls", folder])?;
        ensure!(pod.exec("app", &["ls", folder]).is_err(), "the app sees {folder}");
    }
    Ok(())
}

/// The output of a second runtime in the sidecar's container that has `token`. It names another namespace, so it ends even if
/// it gets a certificate.
fn start_with(pod: &Pod, token: &str) -> Result<String> {
    let script = r#"echo "$0" > /tmp/token; unset OUTRIGGER_CONTROLLER OUTRIGGER_CONTROLLER_ROOT
        outrigger sidecar --app-id second --namespace other --pod-token-file /tmp/token --data-dir /tmp/second-$$ 2>&1 || true"#;
    pod.exec(SIDECAR, &["sh", "-c", script, token])
}

#[test]
fn other_audiences_and_deleted_pods_get_no_certificate() -> Result<()> {
    let namespace = Namespace::create("tokens")?;
    let pod = namespace.start_app("shop", &[])?;
    // It needs a token, and no machine.
    namespace.apply(json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": "brief", "labels": { "dapr.io/app-id": "brief" } },
        "spec": { "schedulerName": "none", "containers": [{ "name": "app", "image": "none" }] },
    }))?;
    let bound = "default --bound-object-kind Pod --bound-object-name brief";
    let valid = token(&namespace, &format!("{bound} --audience outrigger"))?;
    for (token, reason) in [
        (valid.clone(), &*format!("is bound to the namespace {}", namespace.name)),
        (token(&namespace, bound)?, "audience"),
        (token(&namespace, &format!("{bound} --audience vault"))?, "audience"),
        (token(&namespace, "default --audience outrigger")?, "does not belong to a pod"),
    ] {
        let output = start_with(&pod, &token)?;
        ensure!(output.contains(reason), "{reason}: {output}");
    }
    namespace.delete("pod/brief")?;
    let output = start_with(&pod, &valid)?;
    ensure!(output.contains("gets no certificate"), "{output}");
    Ok(())
}

#[test]
fn the_namespace_default_is_isolated_and_has_its_own_operators() -> Result<()> {
    let default = Namespace::existing("default");
    let checked =
        default.start_app("operated", &[]).and_then(|pod| check_operators(&default, &pod));
    default.kubectl(&words("delete deployment,rolebinding operated --ignore-not-found"))?;
    checked
}

fn check_operators(default: &Namespace, pod: &Pod) -> Result<()> {
    ensure!(pod.sidecar().get("/v1.0-alpha1/namespace")?.json()["state"] == "isolated");
    let audit = |token: &str| {
        let headers = [("outrigger-admin-token", token)];
        pod.sidecar().send("GET", "/v1.0-alpha1/console/audit", &headers, b"")
    };
    let team = Namespace::create("team")?;
    team.kubectl(&words("create serviceaccount ops"))?;
    let binding = format!(
        "create rolebinding operated --clusterrole edit --serviceaccount {}:ops",
        team.name
    );
    team.kubectl(&words(&binding))?;
    let tokens = [token(&team, "ops --audience outrigger-admin")?, token(&team, "ops")?];
    ensure!(audit("")?.status == 403);
    for refused in [&token(default, "default")?, &tokens[0]] {
        let response = audit(refused)?;
        ensure!(response.text().contains("needs the verb operate"), "{}", response.text());
    }
    default.kubectl(&words(&binding))?;
    for token in &tokens {
        until("an operator's request", || {
            let response = audit(token)?;
            ensure!(response.status == 200, "{}", response.text());
            Ok(())
        })?;
    }
    let link = pod.exec(SIDECAR, &words("outrigger console --print"))?;
    ensure!(link.contains("http://127.0.0.1:3580"), "{link}");
    Ok(())
}

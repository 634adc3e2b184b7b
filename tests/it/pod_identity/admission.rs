//! Which pods are admitted, and what they reach.

use super::{SYSTEM, Store, root, until_logged, value};
use crate::remote_store::{app, invoked, refusal, set};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{Folder, Node, cluster::SECRET, eventually, http};
use serde_json::json;

#[test]
fn concurrent_first_pods_isolate_their_namespace_once() -> Result<()> {
    // During an upgrade, not every node gives certificates.
    let store = Store::with(3, |at, start| {
        start.environment("OUTRIGGER_ADMIT_PODS", (at > 0).to_string())
    })?;
    let namespaces = ["live", "default", SYSTEM];
    let mut pairs = Vec::new();
    for namespace in namespaces {
        let pod = || store.pod(namespace, "shop")?.launch();
        pairs.push([pod()?, pod()?]);
    }
    pairs.iter_mut().flatten().try_for_each(Node::wait_ready)?;
    for (at, [writer, _]) in pairs.iter().enumerate() {
        set(writer, "k", &json!(at))?;
    }
    for (at, [_, reader]) in pairs.iter().enumerate() {
        ensure!(value(reader, "k")? == at.to_string());
        ensure!(reader.get("/v1.0-alpha1/namespace")?.json()["state"] == "isolated");
    }
    let common = store.sidecar("default", "stock").flag("--cluster-secret", SECRET).ready()?;
    ensure!(value(&common, "k")?.is_empty());
    assert_eq!(store.command("namespace list -o name")?, "default.pods\nlive\nsystem.pods");
    assert_eq!(store.command("host list")?.matches("(pods)@").count(), namespaces.len());
    let second_range = store.command("namespace create live.pods");
    ensure!(second_range.is_err_and(|error| error.to_string().contains("already knows")));
    Ok(())
}

#[test]
fn a_refused_pod_says_why() -> Result<()> {
    let store = Store::of(1)?;
    store.command("namespace create gone")?;
    store.command("namespace delete gone --yes")?;
    for (namespace, token, reason) in [
        ("live", "api:live:shop", "does not accept the token"),
        ("live", "outrigger:live:deleted", "was deleted or has ended"),
        ("live", "outrigger:trial:shop", "bound to the namespace trial"),
        ("off", "outrigger:off:shop", "does not serve the namespace off"),
        ("gone", "outrigger:gone:shop", "outrigger namespace create gone"),
    ] {
        let log = refusal(store.with_token(store.sidecar(namespace, "shop"), token)?)?;
        ensure!(log.contains(reason) && !log.contains(token), "{log}");
    }
    let with_root = |root: &str| {
        anyhow::Ok(store.pod("live", "shop")?.environment("OUTRIGGER_STORE_ROOT", root))
    };
    ensure!(refusal(with_root("AAAA")?)?.contains("incomplete or damaged"));
    until_logged(&with_root(&root("of another cluster")?)?.launch()?, "has another secret");

    store.api.install_dapr();
    ensure!(refusal(store.pod("live", "shop")?)?.contains("outrigger.dev/enabled=true"));
    set(&store.pod("on", "shop")?.ready()?, "k", &json!(1))?;
    assert_eq!(store.command("namespace list -o name")?, "on\ntrial");
    Ok(())
}

#[test]
fn a_namespace_with_data_is_refused_until_the_data_has_moved() -> Result<()> {
    for (namespace, name) in
        [("live", "live"), ("default", "default.pods"), (SYSTEM, "system.pods")]
    {
        let store = Store::of(1)?;
        let with_secret = || store.sidecar(namespace, "shop").flag("--cluster-secret", SECRET);
        let mut earlier = with_secret().ready()?;
        set(&earlier, "k", &json!(1))?;
        // The first look decides, so one namespace is looked at while nothing runs.
        let is_running = namespace != "default";
        if !is_running {
            earlier.stop()?;
        }
        let way_out = format!("namespace create {name}");
        let log = refusal(store.pod(namespace, "shop")?)?;
        ensure!(log.contains(&way_out), "{log}");
        if is_running {
            ensure!(value(&earlier, "k")? == "1");
            earlier.stop()?;
        }
        ensure!(store.command(&format!("app delete {namespace}.pods/shop --yes")).is_err());
        store.command(&format!("{way_out} --move *"))?;
        let mut pod = store.pod(namespace, "shop")?.ready()?;
        ensure!(value(&pod, "k")? == "1");
        if name == namespace {
            ensure!(value(&with_secret().ready()?, "k")? == "1");
        } else {
            ensure!(refusal(with_secret())?.contains(&format!("the data of shop is in {name}")));
        }
        let path = format!("/scale/{namespace}/shop");
        let scale = |node: &Node| http::send(node.ports.metrics, "GET", &path, &[], b"");
        for node in [&pod, &store.nodes[0]] {
            // It is 503 if the store is slow to answer.
            eventually("the backlog", || scale(node).ok().filter(|answer| answer.status == 200));
        }
        pod.stop()?;
        store.command(&format!("app delete {name}/shop --yes"))?;
    }
    Ok(())
}

#[test]
fn the_store_keeps_an_app_of_pods_out_of_the_common_range() -> Result<()> {
    let mut store = Store::of(1)?;
    set(&store.pod("default", "shop")?.ready()?, "k", &json!(1))?;
    // Taking the nodes' app id does not shut them out.
    store.pod(SYSTEM, "outrigger")?.ready()?;
    store.nodes[0].kill()?;
    // It starts without the store, so it cannot check for itself.
    let with_secret = store.sidecar("default", "shop").flag("--cluster-secret", SECRET).ready()?;
    store.nodes[0] = store.node(0).ready()?;
    eventually("a refusal", || {
        value(&with_secret, "k").ok().filter(|text| text.contains("is in default.pods"))
    });
    set(&store.nodes[0], "k", &json!(1))
}

const ACCESS: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: access}
spec:
  mtls: {enabled: true}
  accessControl:
    defaultAction: deny
    trustDomain: firm
    policies:
      - {appId: shop, namespace: default, trustDomain: firm, defaultAction: allow}
      - {appId: bank, namespace: live, trustDomain: firm, defaultAction: allow}
";

#[test]
fn calls_follow_grants_and_access_lists_also_without_the_store() -> Result<()> {
    let mut store = Store::of(1)?;
    let folder = Folder::new("access")?;
    let config = folder.write("access.yaml", ACCESS)?.display().to_string();
    let callee = app("any")?;
    let pod = |namespace, app_id| {
        store.pod(namespace, app_id)?.app_port(callee.port).flag("--config", &config).ready()
    };
    let shop = pod("default", "shop")?;
    let stock = pod("default", "stock")?;
    let bank = pod("live", "bank")?;
    let namesake = pod("live", "shop")?;
    let of_public_domain = store.pod("default", "shop")?.ready()?;
    let is_forbidden = |by: &Node, app: &str| {
        let response = || by.get(&format!("/v1.0/invoke/{app}/method/x")).ok();
        eventually(app, || response().filter(|it| it.status == 403));
    };
    is_forbidden(&shop, "bank.live");
    store.command("namespace grant live --to default.pods --calls bank")?;
    store.command("namespace grant default.pods --to live --calls *")?;
    let allowed = [
        (&shop, "stock", "default"),
        (&shop, "bank.live", "default"),
        (&bank, "stock.default", "live"),
    ];
    for has_store in [true, false] {
        for (by, app, namespace) in allowed {
            eventually(app, || invoked(by, app));
            let call = callee.seen().into_iter().rfind(|it| it.path == "/x").context("no call")?;
            assert_eq!(call.header("dapr-caller-namespace"), Some(namespace));
        }
        is_forbidden(&shop, "shop.live");
        is_forbidden(&stock, "bank.live");
        is_forbidden(&namesake, "bank");
        is_forbidden(&of_public_domain, "stock");
        ensure!(invoked(&shop, "bank").is_none());
        if has_store {
            store.nodes[0].kill()?;
        }
    }
    Ok(())
}

#[test]
fn a_grant_or_revocation_that_would_miss_the_pods_is_refused() -> Result<()> {
    let store = Store::of(1)?;
    store.command("namespace create live")?;
    store.command("namespace grant live --to default --calls earlier")?;
    store.pod("default", "shop")?.ready()?;
    for verb in ["grant", "revoke"] {
        for sides in ["live --to default", "default --to live"] {
            let line = format!("namespace {verb} {sides} --calls bank");
            ensure!(store.command(&line).is_err_and(|it| it.to_string().contains("default.pods")));
            store.command(&format!("{line} --without-pods"))?;
            store.command(&line.replace("default", "default.pods"))?;
        }
    }
    Ok(())
}

//! The chart, the plain manifests and `outrigger k8s inject`, against the API server of Kubernetes.

use anyhow::{Result, ensure};
use outrigger_tests::{App, Folder, Reply, Start, http, ports, servers::Kubernetes, tools};
use serde_json::{Value, json};
use std::{
    fs,
    process::{Command, Output},
};

const WORKLOADS: &str = include_str!("fixtures/workloads.yaml");
const APPS: &str = include_str!("../../deploy/kubernetes/apps.yaml");
const CLUSTER: &str = include_str!("../../deploy/kubernetes/cluster.yaml");
const CORE: &str = "/api/v1/namespaces/shop";

pub(super) fn stdout(output: Output) -> Result<String> {
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Gives `input` on standard input if `file` is `-`.
fn inject_from(file: &str, input: impl AsRef<[u8]>) -> Result<Output> {
    let folder = Folder::new("inject")?;
    fs::write(folder.join("app.yaml"), input)?;
    let mut command = Command::new(tools::binary()?);
    command.current_dir(folder.path()).stdin(fs::File::open(folder.join("app.yaml"))?);
    Ok(command.args(["k8s", "inject", file]).output()?)
}

fn inject(input: &str) -> Result<String> {
    stdout(inject_from("-", input)?)
}

pub(super) fn objects(text: &str) -> Vec<Value> {
    let (documents, _) = outrigger_resources::manifests("text".as_ref(), Ok(text.as_bytes()));
    documents.iter().map(outrigger_resources::Manifest::to_json).collect()
}

fn pod(annotations: &str, spec: &str) -> String {
    format!(
        "kind: Pod\nmetadata: {{name: a, annotations: {{dapr.io/enabled: 'true', {annotations}}}}}\nspec: {spec}\n"
    )
}

#[test]
fn the_chart_the_plain_manifests_and_the_command_agree() -> Result<()> {
    for (name, kept) in [("cluster", CLUSTER), ("apps", APPS)] {
        let mut render = Command::new(tools::root().join("deploy/kubernetes/render.sh"));
        let rendered = stdout(render.arg(name).env("HELM", tools::helm()?).output()?)?;
        ensure!(rendered == kept, "in deploy/kubernetes, run: ./render.sh {name} > {name}.yaml");
        assert_eq!(objects(&inject(kept)?), objects(kept));
    }
    Ok(())
}

#[test]
fn keda_scales_an_app_by_its_backlog() -> Result<()> {
    let mut helm = Command::new(tools::helm()?);
    helm.args(["template", "core"]).arg(tools::root().join("deploy/helm/outrigger"));
    helm.args([
        "-n",
        "shop",
        "--set",
        "apps.mail.image=m,apps.mail.autoscale.min=0,apps.mail.autoscale.max=4",
    ]);
    let all = objects(&stdout(helm.output()?)?);
    let spec = |kind: &str| &all.iter().find(|object| object["kind"] == kind).unwrap()["spec"];
    assert!(spec("Deployment")["replicas"].is_null());
    assert_eq!(spec("ScaledObject")["minReplicaCount"], 0);
    let url = "http://core.shop.svc:9090/scale/shop/mail";
    let trigger = json!({ "url": url, "valueLocation": "backlog", "targetValue": "100" });
    assert_eq!(spec("ScaledObject")["triggers"][0]["metadata"], trigger);
    assert_eq!(spec("ScaledObject")["triggers"][1]["metadata"]["valueLocation"], "busy");
    Ok(())
}

#[test]
fn the_api_server_accepts_all_of_it_under_the_restricted_policy() -> Result<()> {
    let cluster = Kubernetes::start()?;
    let labels = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
    cluster
        .make("/api/v1/namespaces", &json!({ "metadata": { "name": "shop", "labels": labels } }))?;
    cluster
        .make(&format!("{CORE}/serviceaccounts"), &json!({ "metadata": { "name": "default" } }))?;
    let chart = tools::root().join("deploy/helm/outrigger");
    let install = |name: &str, chart: &std::path::Path, values: &str| {
        stdout(
            cluster
                .helm("shop")?
                .args(["upgrade", "--install", name])
                .arg(chart)
                .args(["--set", values])
                .output()?,
        )
    };
    install("outrigger", &chart, "apps.orders.image=orders,apps.orders.port=8080")?;
    let secret = cluster.get(&format!("{CORE}/secrets/outrigger"))?;
    install(
        "outrigger",
        &chart,
        "apps.orders.image=orders,replicas=5,antiAffinity=preferred,nodeSelector.disk=ssd",
    )?;
    assert_eq!(cluster.get(&format!("{CORE}/secrets/outrigger"))?["data"], secret["data"]);
    ensure!(install("outrigger", &chart, "replicas=2").is_err());
    // An upgrade adds the admin token to a Secret that lacks it, and keeps the cluster's secret.
    for (values, has_token) in [("adminToken=false", false), ("apps.orders.image=orders", true)] {
        install("outrigger", &chart, values)?;
        let data = &cluster.get(&format!("{CORE}/secrets/outrigger"))?["data"];
        assert_eq!(data["cluster-secret"], secret["data"]["cluster-secret"]);
        assert_eq!(data["admin-token"].is_string(), has_token, "{values}");
    }

    let gateway = "apps.orders.image=orders,gateway.enabled=true,gateway.tlsSecrets={shop.example}";
    install("outrigger", &chart, gateway)?;
    assert_eq!(
        cluster.get(&format!("{CORE}/services/outrigger-gateway"))?["spec"]["ports"][0]["targetPort"],
        8080
    );

    // As a chart, so that Kubernetes' own YAML reader gets the command's output.
    let injected = Folder::new("chart")?;
    injected.write("Chart.yaml", "{apiVersion: v2, name: shop, version: 1.0.0}")?;
    injected.write("templates/all.yaml", &inject(WORKLOADS)?)?;
    install("shop", injected.path(), "")?;
    assert_eq!(
        cluster.get(&format!("{CORE}/configmaps/texts"))?["data"],
        objects(WORKLOADS)[2]["data"]
    );

    // No controller runs, so the test creates the pods.
    let spec = |path: &str| {
        anyhow::Ok(cluster.get(&format!("/apis/apps/v1/namespaces/shop/{path}"))?["spec"]["template"]["spec"].take())
    };
    let mut node = spec("statefulsets/outrigger")?;
    let shop = spec("deployments/shop")?;
    assert_eq!(shop["volumes"][0]["secret"]["defaultMode"], 0o440);
    let claim = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "data" } });
    node["volumes"].as_array_mut().unwrap().push(claim);
    let job = cluster.get("/apis/batch/v1/namespaces/shop/cronjobs/report")?;
    let job = &job["spec"]["jobTemplate"]["spec"]["template"]["spec"];
    assert_eq!(job["initContainers"][0]["restartPolicy"], "Always");
    let admit = |spec: &Value| {
        cluster.make(
            &format!("{CORE}/pods"),
            &json!({ "metadata": { "generateName": "pod" }, "spec": spec }),
        )
    };
    admit(&spec("deployments/outrigger-gateway")?)?;
    admit(&spec("deployments/outrigger-controller")?)?;
    for spec in [&node, &shop, job, &spec("deployments/orders")?] {
        admit(spec)?;
    }
    node["containers"][0]["securityContext"].take();
    ensure!(admit(&node).unwrap_err().to_string().contains("PodSecurity"));
    Ok(())
}

#[test]
fn annotations_configure_the_sidecar() -> Result<()> {
    let output = inject_from("-", WORKLOADS)?;
    let warning = "warning: Deployment shop: dapr.io/app-protocl has no effect; did you mean dapr.io/app-protocol?\n";
    assert_eq!(String::from_utf8_lossy(&output.stderr), warning);
    let spec = &objects(&stdout(output)?)[0]["spec"]["template"]["spec"];
    let app = &spec["containers"][0];
    let sidecar = &spec["containers"][1];
    let secret = |name, from, key| json!({ "name": name, "valueFrom": { "secretKeyRef": { "name": from, "key": key } } });
    for (list, item) in [
        (&app["env"], json!({ "name": "DAPR_GRPC_PORT", "value": "50011" })),
        (&app["volumeMounts"], json!({ "name": "outrigger-sockets", "mountPath": "/sockets" })),
        (&sidecar["args"], json!("--app-id=shop")),
        (&sidecar["args"], json!("--dapr-listen-addresses=[::1],127.0.0.1")),
        (&sidecar["args"], json!("--config=/etc/outrigger/config/tracing.yaml")),
        (&sidecar["env"], json!({ "name": "NO_PROXY", "value": "a,b" })),
        (&sidecar["env"], json!({ "name": "MODE", "value": "x=1" })),
        (&sidecar["env"], secret("PASSWORD", "db", "password")),
        (&sidecar["env"], secret("DAPR_API_TOKEN", "api", "token")),
        (
            &sidecar["volumeMounts"],
            json!({ "name": "keys", "mountPath": "/keys", "readOnly": true }),
        ),
    ] {
        ensure!(list.as_array().unwrap().contains(&item), "{item} is not in {list}");
    }
    let mut admin_token = secret("OUTRIGGER_ADMIN_TOKEN", "outrigger", "admin-token");
    admin_token["valueFrom"]["secretKeyRef"]["optional"] = true.into();
    ensure!(sidecar["env"].as_array().unwrap().contains(&admin_token));
    ensure!(!app.to_string().contains("ADMIN_TOKEN"), "{app}");
    assert_eq!(sidecar["resources"], json!({ "limits": { "memory": "256Mi" } }));
    assert_eq!(sidecar["readinessProbe"]["failureThreshold"], 9);
    assert_eq!(spec["terminationGracePeriodSeconds"], 70);
    Ok(())
}

#[test]
fn the_injected_flags_start_a_sidecar_that_answers_its_probes() -> Result<()> {
    let app = App::start(|_| Reply::json(&json!([])))?;
    let resources = Folder::new("resources")?;
    let health = ports::free();
    let annotations =
        format!("dapr.io/app-port: {}, dapr.io/enable-app-health-check: yes", app.port);
    let sidecar = &objects(&inject(&pod(&annotations, "{containers: [{name: a}]}"))?)[0]["spec"]["containers"]
        [1];
    let mut start = Start::sidecar("a").environment("APP_PORT", "");
    for flag in &sidecar["args"].as_array().unwrap()[1..] {
        let flag = flag.as_str().unwrap().replace("$(POD_IP)", "127.0.0.1");
        let flag = flag.replace("public-port=3501", &format!("public-port={health}"));
        start = start
            .switch(&flag.replace("/etc/outrigger/resources", &resources.path().to_string_lossy()));
    }
    let _node = start.ready()?;
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let path = sidecar[probe]["httpGet"]["path"].as_str().unwrap();
        assert_eq!(http::send(health, "GET", path, &[], b"")?.status, 204, "{probe}");
    }
    Ok(())
}

#[test]
fn injection_is_idempotent_in_any_encoding() -> Result<()> {
    let once = inject(WORKLOADS)?;
    let windows = format!("\u{feff}{}", WORKLOADS.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for input in [once.as_bytes(), windows.as_bytes(), &utf16] {
        assert_eq!(stdout(inject_from("app.yaml", input)?)?, once);
    }
    assert_eq!(objects(&inject(&format!("{:#}", objects(WORKLOADS)[1]))?)[0], objects(&once)[1]);
    let edit = |text: &str| text.replace("dapr.io/config: tracing", "dapr.io/log-level: debug");
    assert_eq!(inject(&edit(&once))?, inject(&edit(WORKLOADS))?);
    Ok(())
}

#[test]
fn bad_input_is_refused_and_nothing_is_printed() -> Result<()> {
    let one = "{containers: [{name: a}]}";
    for (input, expected) in [
        (pod("dapr.io/app-port: http", one), "dapr.io/app-port"),
        (pod("dapr.io/app-port: 9090", one), "used twice"),
        (pod("dapr.io/app-id: a b", one), "cannot be an app id"),
        (pod("dapr.io/env: [a]", one), "must be text"),
        (pod("dapr.io/env: a", one), "NAME=VALUE"),
        (pod("dapr.io/volume-mounts: 'v:/v'", one), "not a volume"),
        (pod("dapr.io/sidecar-liveness-probe-threshold: -1", one), "probe-threshold"),
        (pod("", "7"), "a mapping"),
        (pod("", "{}"), "no containers"),
        (pod("", "{containers: [a]}"), "a mapping"),
        (pod("", "{containers: [{env: {a: b}}]}"), "must be a list"),
        ("just text".to_owned(), "no kind"),
        ("a: [".to_owned(), "app.yaml:"),
        ("#".repeat(2 << 20), "larger than"),
    ] {
        let output = inject_from("app.yaml", format!("{}---\n{input}", pod("", one)))?;
        let report = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(2) && output.stdout.is_empty(),
            "{expected}: {report}"
        );
        ensure!(report.contains("OUTR-") && report.contains(expected), "{expected}: {report}");
    }
    Ok(())
}

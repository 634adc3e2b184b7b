//! What the webhook makes of pods, alone and between other webhooks.

use super::{Connection, Injector, has, items, list, variable};
use outrigger_kubernetes::names::SAFE_TO_EVICT_ANNOTATION;
use serde_json::{Value, json};

fn pod(annotations: &[(&str, &str)]) -> Value {
    let mut pod = json!({ "spec": { "containers": [{ "name": "app", "image": "shop" }] } });
    for (name, value) in [("enabled", "true"), ("app-id", "shop")].iter().chain(annotations) {
        pod["metadata"]["annotations"][format!("dapr.io/{name}")] = (*value).into();
    }
    pod
}

fn admit(pod: &mut Value, components: &[Value]) -> Vec<String> {
    let resources = json!({ "requests": { "cpu": "50m", "memory": "64Mi" } });
    let injector =
        Injector { resources: serde_json::from_value(resources).unwrap(), pull_policy: None };
    let connection = Connection { image: "ours".to_owned(), ..Connection::default() };
    injector.admit(pod, &connection, components).unwrap()
}

fn push(object: &mut Value, key: &str, item: Value) {
    list(object, key).unwrap().push(item);
}

fn names(array: &Value) -> Vec<&str> {
    items(array).iter().map(|item| item["name"].as_str().unwrap()).collect()
}

fn component(name: &str, image: &str, scopes: &[&str]) -> Value {
    let container =
        json!({ "image": image, "volumeMounts": [{ "name": "cache", "mountPath": "/cache" }] });
    let annotations = json!({ "dapr.io/component-container": container.to_string() });
    json!({ "metadata": { "name": name, "annotations": annotations }, "scopes": scopes })
}

#[test]
fn the_app_keeps_its_own_variables_and_gets_no_credentials() {
    let mut pod = pod(&[("app-protocol", "grpc"), ("app-ssl", "true")]);
    push(&mut pod["spec"]["containers"][0], "env", variable("DAPR_HTTP_PORT", "1"));
    admit(&mut pod, &[]);
    let env = [
        variable("DAPR_HTTP_PORT", "1"),
        variable("DAPR_GRPC_PORT", "50001"),
        variable("APP_PROTOCOL", "grpcs"),
    ];
    assert_eq!(pod["spec"]["containers"], json!([{ "name": "app", "image": "shop", "env": env }]));
    assert!(!pod.to_string().contains("secretKeyRef"));
}

#[test]
fn a_second_call_keeps_the_workload_identity_that_another_webhook_has_added() {
    for (is_native, sidecar) in
        [("true", "/spec/initContainers/0"), ("false", "/spec/containers/1")]
    {
        let mut pod = pod(&[("enable-native-sidecar", is_native), ("env", "OUTRIGGER_STORE=mine")]);
        admit(&mut pod, &[]);
        let sidecar = pod.pointer_mut(sidecar).unwrap();
        push(sidecar, "env", variable("AZURE_CLIENT_ID", "id"));
        push(sidecar, "volumeMounts", json!({ "name": "azure-identity-token" }));
        let before = pod.clone();
        admit(&mut pod, &[]);
        assert_eq!(pod, before);
    }
}

#[test]
fn only_volumes_without_data_are_offered_to_the_autoscaler() {
    let listed = |mut pod: Value, components: &[Value]| {
        admit(&mut pod, components);
        pod["metadata"]["annotations"][SAFE_TO_EVICT_ANNOTATION].clone()
    };
    let store = ("env", "OUTRIGGER_STORE=outrigger://store");
    let mut own = pod(&[store]);
    own["metadata"]["annotations"][SAFE_TO_EVICT_ANNOTATION] = "mine".into();
    assert_eq!(listed(own, &[]), "mine,outrigger-scratch");

    // The component's volume `cache` may have data.
    let plugged = pod(&[store, ("inject-pluggable-components", "true")]);
    assert_eq!(
        listed(plugged, &[component("store", "a", &[])]),
        "dapr-components-unix-domain-socket,outrigger-scratch"
    );
    assert_eq!(listed(pod(&[("env", "OUTRIGGER_STORE=")]), &[]), Value::Null);
}

#[test]
fn a_body_size_without_limit_is_admitted() {
    let mut pod = pod(&[("max-body-size", "-1"), ("read-buffer-size", "-1")]);
    admit(&mut pod, &[]);
    assert!(
        items(&pod["spec"]["initContainers"][0]["args"]).contains(&json!("--max-body-size=-1"))
    );
}

#[test]
fn a_restored_pod_gets_the_current_root() {
    let mut pod = pod(&[]);
    admit(&mut pod, &[]);
    let connection = Connection { controller_root: "new".to_owned(), ..Connection::default() };
    Injector::default().admit(&mut pod, &connection, &[]).unwrap();
    assert!(
        items(&pod["spec"]["initContainers"][0]["env"])
            .contains(&variable("OUTRIGGER_CONTROLLER_ROOT", "new"))
    );
}

#[test]
fn the_sidecar_of_dapr_is_replaced_each_time_that_it_is_added() {
    const SOCKETS: &str = "dapr-components-unix-domain-socket";
    let mut pod = pod(&[("inject-pluggable-components", "true")]);
    for _ in 0..2 {
        let spec = &mut pod["spec"];
        push(spec, "containers", json!({ "name": "daprd", "image": "daprio/daprd" }));
        push(
            spec,
            "containers",
            json!({ "name": "store", "image": "a", "volumeMounts": [{ "name": SOCKETS }] }),
        );
        push(spec, "volumes", json!({ "name": "dapr-identity-token" }));
        push(spec, "volumes", json!({ "name": SOCKETS }));
        admit(&mut pod, &[component("store", "a", &[])]);
        assert_eq!(names(&pod["spec"]["containers"]), ["app"]);
        assert_eq!(names(&pod["spec"]["initContainers"]), ["store", "daprd"]);
        assert_eq!(pod["spec"]["initContainers"][1]["image"], "ours");
        assert_eq!(
            names(&pod["spec"]["volumes"]),
            [SOCKETS, "outrigger-scratch", "outrigger-memory", "outrigger-token"]
        );
    }
}

#[test]
fn a_sidecar_of_k8s_inject_is_left_alone() {
    let mut pod = pod(&[]);
    push(&mut pod["spec"], "containers", json!({ "name": "daprd" }));
    push(&mut pod["spec"], "volumes", json!({ "name": "outrigger-resources" }));
    let before = pod.clone();
    admit(&mut pod, &[]);
    assert_eq!(pod, before);
}

#[test]
fn pluggable_components_in_scope_start_before_the_sidecar_once_for_each_image() {
    let mut pod = pod(&[("inject-pluggable-components", "true"), ("pluggable-components", "own")]);
    push(&mut pod["spec"], "containers", json!({ "name": "own", "image": "own" }));
    admit(
        &mut pod,
        &[
            component("a.b", "a", &["shop"]),
            component("same", "a", &[]),
            component("other", "c", &["bank"]),
        ],
    );
    assert_eq!(names(&pod["spec"]["initContainers"]), ["own", "a-b", "daprd"]);
    assert!(has(&pod["spec"]["volumes"], "cache"));
    assert!(pod["spec"]["initContainers"][2]["startupProbe"].is_object());
}

#[test]
fn literal_values_of_a_pluggable_container_are_shown_only_with_consent() {
    let mut pod = pod(&[("inject-pluggable-components", "true")]);
    let mut components = [component("store", "a", &[])];
    let container = json!({ "image": "a", "env": [variable("PASSWORD", "hunter2")] });
    components[0]["metadata"]["annotations"]["dapr.io/component-container"] =
        container.to_string().into();
    let refusal = Injector::default().admit(&mut pod.clone(), &Connection::default(), &components);
    assert!(!refusal.unwrap_err().to_string().contains("hunter2"));
    components[0]["metadata"]["annotations"]["outrigger.dev/public-container"] = "true".into();
    admit(&mut pod, &components);
    assert!(has(&pod["spec"]["initContainers"][0]["env"], "PASSWORD"));
}

#[test]
fn pull_secrets_are_added_to_those_of_the_pod() {
    let mut pod = pod(&[]);
    push(&mut pod["spec"], "imagePullSecrets", json!({ "name": "own" }));
    let connection = Connection { pull_secrets: vec!["ours".to_owned()], ..Connection::default() };
    Injector::default().admit(&mut pod, &connection, &[]).unwrap();
    assert_eq!(names(&pod["spec"]["imagePullSecrets"]), ["own", "ours"]);
}

#[test]
fn a_proxy_beside_the_app_does_not_wait_for_the_sidecar() {
    let mut pod = pod(&[]);
    push(&mut pod["spec"], "containers", json!({ "name": "proxy" }));
    admit(&mut pod, &[]);
    let sidecar = &pod["spec"]["initContainers"][0];
    assert!(sidecar["startupProbe"].is_null());
    assert_eq!(sidecar["livenessProbe"]["initialDelaySeconds"], super::START_SECONDS_MAX);
}

#[test]
fn an_annotation_replaces_the_defaults_of_its_resource() {
    let mut pod = pod(&[("sidecar-cpu-limit", "10m")]);
    admit(&mut pod, &[]);
    let expected = json!({ "limits": { "cpu": "10m" }, "requests": { "memory": "64Mi" } });
    assert_eq!(pod["spec"]["initContainers"][0]["resources"], expected);
}

#[test]
fn only_an_image_of_dapr_is_ignored() {
    for (image, used, warnings) in
        [("host:5000/dapr/daprd:1.15", "ours", 1), ("daprd/mine:1", "daprd/mine:1", 0)]
    {
        let mut pod = pod(&[("sidecar-image", image)]);
        assert_eq!(admit(&mut pod, &[]).len(), warnings);
        assert_eq!(pod["spec"]["initContainers"][0]["image"], used);
    }
}

#[test]
fn a_pod_that_could_not_run_is_refused() {
    for (annotation, reason) in [
        (("app-id", ""), "needs the annotation"),
        (("app-id", "Shop"), "cannot be \"Shop\""),
        (("app-port", "50002"), "used twice"),
    ] {
        let failure = Injector::default()
            .admit(&mut pod(&[annotation]), &Connection::default(), &[])
            .unwrap_err();
        assert!(failure.what().contains(reason), "{failure}");
    }
}

#[test]
fn the_drain_fills_the_grace_period_unless_an_annotation_sets_it() {
    for (period, annotation, expected) in [
        (None, None, Some("23")),
        (Some(600), None, Some("593")),
        (Some(1), None, Some("5")),
        (None, Some(("block-shutdown-duration", "10s")), Some("13")),
        (None, Some(("graceful-shutdown-seconds", "-1")), Some("23")),
        (None, Some(("graceful-shutdown-seconds", "2")), None),
        (None, Some(("env", "OUTRIGGER__SHUTDOWN__GRACE=3")), Some("3")),
    ] {
        let mut pod = pod(annotation.as_slice());
        pod["spec"]["terminationGracePeriodSeconds"] = json!(period);
        admit(&mut pod, &[]);
        let env = items(&pod["spec"]["initContainers"][0]["env"]);
        let drain = env.iter().find(|it| it["name"] == super::DRAIN_VARIABLE);
        assert_eq!(drain.and_then(|it| it["value"].as_str()), expected, "{annotation:?}");
    }
}

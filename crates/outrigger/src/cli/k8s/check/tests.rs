//! The findings for the objects of a namespace `shop`.

use super::{
    Finding, findings,
    inventory::Inventory,
    secrets::{Secret, Secrets},
};
use outrigger_calls::{OutboundClient, OutboundSettings};
use outrigger_kernel::TokioWorld;
use outrigger_resources::Severity::{self, Error, Note, Warning};
use outrigger_server::middleware::MiddlewareContext;
use serde_json::{Value, json};
use std::sync::Arc;

fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name, "namespace": "shop" }, "spec": spec })
}

fn resource(kind: &str, name: &str, spec: Value) -> Value {
    object("dapr.io/v1alpha1", kind, name, spec)
}

fn component(name: &str, type_name: &str, entries: &[(&str, &str)]) -> Value {
    let entries = entries.iter().map(|(name, value)| json!({ "name": name, "value": value }));
    resource(
        "Component",
        name,
        json!({ "type": type_name, "version": "v1", "metadata": Vec::from_iter(entries) }),
    )
}

fn with_password(name: &str, store: &str, secret: &str, key: &str) -> Value {
    let mut redis = component(name, "state.redis", &[("redisHost", "redis:6379")]);
    let password =
        json!({ "name": "redisPassword", "secretKeyRef": { "name": secret, "key": key } });
    redis["spec"]["metadata"].as_array_mut().unwrap().push(password);
    redis["auth"] = json!({ "secretStore": store });
    redis
}

fn app(id: &str, more: &[(&str, &str)]) -> Value {
    let mut annotations = json!({ "dapr.io/enabled": "true", "dapr.io/app-id": id });
    for (name, value) in more {
        annotations[format!("dapr.io/{name}")] = json!(value);
    }
    let pod = json!({ "metadata": { "annotations": annotations }, "spec": { "containers": [{ "name": "app" }] } });
    object("apps/v1", "Deployment", id, json!({ "template": pod }))
}

/// The errors and warnings.
fn check(objects: &[Value]) -> Vec<Finding> {
    let world = TokioWorld::new();
    let outbound = OutboundClient::new(OutboundSettings::default(), Arc::clone(&world) as _);
    let secrets = Secrets::from([
        ("redis".to_owned(), Secret::Keys(["password".to_owned()].into())),
        ("hidden".to_owned(), Secret::Forbidden),
    ]);
    let inventory = Inventory::new("shop", objects.to_vec());
    let mut found = findings(&inventory, &secrets, &MiddlewareContext { outbound, world }).unwrap();
    found.retain(|finding| finding.severity != Note);
    found
}

#[track_caller]
fn assert_finds(objects: &[Value], expected: &[(Severity, &str, &str)]) {
    let found = check(objects);
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (finding, (severity, object, words)) in found.iter().zip(expected) {
        assert_eq!((finding.severity, &*finding.object), (*severity, *object), "{found:#?}");
        assert!(format!("{} {}", finding.message, finding.remedy).contains(words), "{found:#?}");
    }
}

#[tokio::test]
async fn an_unsupported_type_is_an_error_only_if_an_app_depends_on_it() {
    let mut queue = component("queue", "pubsub.rocketmq", &[("nameServer", "queue")]);
    let expected = |severity| [(severity, "component/queue", "pubsub.rocketmq")];
    assert_finds(&[app("cart", &[]), queue.clone()], &expected(Error));
    let mut plugged = app("cart", &[("inject-pluggable-components", "true")]);
    plugged["spec"]["template"]["spec"]["securityContext"] = json!({ "fsGroup": 1000 });
    assert_finds(
        &[plugged, queue.clone(), component("own", "state.own", &[("depth", "1")])],
        &expected(Warning),
    );
    queue["scopes"] = json!(["retired"]);
    assert_finds(&[app("cart", &[]), queue], &expected(Warning));
}

#[tokio::test]
async fn an_invalid_resource_hides_no_other_finding() {
    let subscription = json!({ "pubsubname": "absent", "topic": "orders", "route": "/orders" });
    assert_finds(
        &[
            app("cart", &[("config", "cloudmap")]),
            resource("Component", "empty", json!({})),
            resource(
                "Configuration",
                "cloudmap",
                json!({ "nameResolution": { "component": "aws.cloudmap" } }),
            ),
            resource("Subscription", "orders", subscription),
        ],
        &[
            (Error, "component/empty", "type"),
            (Error, "configuration/cloudmap", "not supported"),
            (Warning, "subscription/orders", "absent"),
        ],
    );
}

#[tokio::test]
async fn secrets_are_looked_up_where_the_sidecar_would_get_them() {
    assert_finds(
        &[
            app("cart", &[("api-token-secret", "token")]),
            component("own", "secretstores.kubernetes", &[]),
            component(
                "file",
                "secretstores.local.file",
                &[("secretsFile", "/only/in/the/pod.json")],
            ),
            component("vault", "secretstores.gcp.secretmanager", &[]),
            with_password("a", "", "redis", "password"),
            with_password("b", "file", "any", "any"),
            with_password("c", "kubernetes", "absent", "password"),
            with_password("d", "own", "redis", "pass"),
            with_password("e", "vault", "redis", "password"),
            with_password("f", "", "hidden", "password"),
        ],
        &[
            (Error, "component/c", "no Secret absent"),
            (Error, "component/d", "no key pass"),
            (Error, "component/e", "secretstores.gcp.secretmanager"),
            (Error, "component/vault", "not supported"),
            (Error, "deployment/cart", "no Secret token"),
            (Warning, "component/f", "not checked"),
        ],
    );
}

#[tokio::test]
async fn names_that_differ_from_those_of_dapr_are_errors() {
    let by_namespace = ("keyPrefix", "namespace");
    let actors = ("actorStateStore", "true");
    let scoped = ("namespaceScoped", "true");
    let group = ("consumerID", "{namespace}");
    for (type_name, mut entries, differs) in [
        ("state.redis", vec![by_namespace, actors], false),
        ("state.redis", vec![by_namespace, actors, scoped], true),
        ("state.redis", vec![("keyPrefix", "Shop")], true),
        ("state.redis", vec![("keyPrefix", "appID")], false),
        ("state.redis", vec![("keyPrefix", "eu-{appID}")], false),
        ("state.sqlite", vec![], true),
        ("lock.redis", vec![by_namespace, scoped], true),
        ("pubsub.redis", vec![group, scoped], false),
        ("pubsub.redis", vec![group, ("namespaceScoped", "false")], true),
        ("pubsub.redis", vec![scoped], true),
    ] {
        entries.push(("redisHost", "redis:6379"));
        let found = check(&[app("cart", &[]), component("data", type_name, &entries)]);
        assert_eq!(found.iter().any(|it| it.severity == Error), differs, "{entries:?}: {found:#?}");
    }
}

#[tokio::test]
async fn each_workload_gets_the_verdict_of_the_webhook_once() {
    let pod = |name: &str, owner: &str, app: &Value| {
        let template = &app["spec"]["template"];
        let mut pod = object("v1", "Pod", name, template["spec"].clone());
        pod["metadata"]["annotations"] = template["metadata"]["annotations"].clone();
        pod["metadata"]["ownerReferences"] = json!([{ "kind": "ReplicaSet", "name": owner }]);
        pod
    };

    let cart = app("cart", &[("app-prot", "80")]);
    let of_rollout = app("web", &[("config", "absent")]);
    assert_finds(
        &[
            app("bank", &[("app-port", "eighty")]),
            cart.clone(),
            pod("cart-1-a", "cart-1", &cart),
            pod("web-1-a", "web-1", &of_rollout),
            pod("web-1-b", "web-1", &of_rollout),
        ],
        &[
            (Error, "deployment/bank", "app-port"),
            (Error, "pod/web-1-a", "configuration/absent"),
            (Warning, "deployment/cart", "app-prot has no effect"),
        ],
    );
}

#[tokio::test]
async fn calls_across_the_border_name_their_grant() {
    let mut cart = app("cart", &[("config", "access")]);
    cart["spec"]["template"]["spec"]["containers"][0]["envFrom"] =
        json!([{ "configMapRef": { "name": "urls" } }]);
    let mut urls = object("v1", "ConfigMap", "urls", Value::Null);
    urls["data"] = json!({ "PAY": "/v1.0/invoke/pay.bank/method/pay", "OWN": "cart.shop", "SERVICE": "web.default:80" });
    let mut pay = app("pay", &[]);
    pay["metadata"]["namespace"] = json!("bank");
    let mut web = app("web", &[]);
    web["metadata"]["namespace"] = json!("default");
    web["spec"]["template"]["spec"]["containers"][0]["args"] =
        json!(["--cart=cart.shop", "pay.bank"]);

    let policy = |id, action| json!({ "appId": id, "namespace": id, "trustDomain": "public", "defaultAction": action });
    let access = json!({ "defaultAction": "deny", "policies": [policy("audit", "allow"), policy("trial", "deny")] });
    let resiliency = json!({ "policies": { "timeouts": { "short": "1s" } }, "targets": { "apps": { "stock.depot": { "timeout": "short" } } } });
    assert_finds(
        &[
            cart,
            urls,
            pay,
            web,
            resource("Configuration", "access", json!({ "accessControl": access })),
            resource("Resiliency", "patience", resiliency),
        ],
        &[
            (Warning, "configuration/access", "grant shop --to audit --calls cart"),
            (Warning, "deployment/cart", "grant bank --to shop --calls pay"),
            (Warning, "deployment/web -n default", "grant shop --to default.pods --calls cart"),
            (Warning, "resiliency/patience", "grant depot --to shop --calls stock"),
        ],
    );
}

#[tokio::test]
async fn a_pluggable_container_that_the_webhook_would_refuse_is_found_before_the_move() {
    let cart = app("cart", &[("inject-pluggable-components", "true")]);
    let mut own = component("own", "state.own", &[("depth", "1")]);
    let container = json!({ "image": "own", "args": ["--verbose"] });
    own["metadata"]["annotations"] =
        json!({ "dapr.io/component-container": container.to_string() });
    assert_finds(&[cart, own], &[(Error, "deployment/cart", "outrigger.dev/public-container")]);
}

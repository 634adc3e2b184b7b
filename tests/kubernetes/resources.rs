//! Resources and secrets on their way from `kubectl` to sidecars, with and without the controller and the API server.
#![expect(clippy::print_stdout, reason = "the figures are for the reader, and no assertion")]

mod scale;

use crate::harness::{Namespace, Pod, SYSTEM, app, stop_api_server, stop_controller, until};
use anyhow::{Result, ensure};
use outrigger_kernel::{TokioWorld, World};
use serde_json::{Value, json};
use std::time::Duration;

const LAST_GOOD: &str = "outrigger.dev/last-good";
const PASSWORD: &str = "swordfish";

fn resource(kind: &str, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": "dapr.io/v1alpha1", "kind": kind, "metadata": { "name": name }, "spec": spec })
}

fn component(name: &str, type_name: &str, metadata: Value) -> Value {
    resource("Component", name, json!({ "type": type_name, "version": "v1", "metadata": metadata }))
}

fn store() -> Value {
    component("store", "state.outrigger", json!([]))
}

fn secret(name: &str, value: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name }, "stringData": { "key": value } })
}

fn from_secret(setting: &str, secret: &str) -> Value {
    json!({ "name": setting, "secretKeyRef": { "name": secret, "key": "key" } })
}

/// An endpoint of the app `shop` that leads back to its own pod, where the app shows the headers.
fn echo(colour: &str) -> Value {
    let headers = json!([from_secret("x-key", "login"), { "name": "x-colour", "value": colour }]);
    let mut endpoint = resource(
        "HTTPEndpoint",
        "echo",
        json!({ "baseUrl": "http://127.0.0.1:8080", "headers": headers }),
    );
    endpoint["scopes"] = json!(["shop"]);
    endpoint
}

fn header(pod: &Pod, name: &str) -> Result<Value> {
    Ok(pod.sidecar().get("/v1.0/invoke/echo/method/hello")?.json()["headers"][name].clone())
}

fn save(pod: &Pod, store: &str) -> Result<()> {
    let response = pod
        .sidecar()
        .post(&format!("/v1.0/state/{store}"), &json!([{ "key": "k", "value": 1 }]))?;
    ensure!(response.status == 204, "{}", response.text());
    Ok(())
}

/// Waits until the status of `object` is about its generation, and has this reason and count. Returns its error.
fn status(namespace: &Namespace, object: &str, reason: &str, loaded: &str) -> Result<String> {
    let found = namespace.wait(object, |it| {
        let status = &it["status"];
        status["observedGeneration"] == it["metadata"]["generation"]
            && status["conditions"][2]["reason"] == reason
            && status["loaded"] == loaded
    })?;
    Ok(found["status"]["error"].as_str().unwrap_or_default().to_owned())
}

/// How long it takes from the start of `kubectl apply` until `holds`.
fn time_to_force(
    namespace: &Namespace,
    change: &Value,
    holds: impl Fn() -> bool,
) -> Result<Duration> {
    const QUICK_POLLS: usize = 200;
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let world = runtime.block_on(async { TokioWorld::new() });
    let began = world.mono();
    namespace.apply(change)?;
    until("the change to be in force", || {
        let is_in_force = (0..QUICK_POLLS).any(|_| {
            std::thread::sleep(Duration::from_millis(20));
            holds()
        });
        ensure!(is_in_force);
        Ok(world.mono().since(began))
    })
}

#[test]
fn changes_of_resources_and_secrets_reach_the_sidecars_and_show_in_the_status() -> Result<()> {
    let namespace = Namespace::create("feed")?;
    assert!(!namespace.apply(echo("red"))?.contains("login"), "any pod could ask the webhook");
    let mut shop = app("shop", &[]);
    shop["spec"]["replicas"] = json!(3);
    namespace.apply(shop)?;
    status(&namespace, "httpendpoint/echo", "SecretNotResolved", "0/3")?;
    assert!(!namespace.pods("app=shop")?.iter().any(Pod::is_ready));
    namespace.apply(secret("login", PASSWORD))?;
    namespace.rollout("deployment/shop")?;
    status(&namespace, "httpendpoint/echo", "Loaded", "3/3")?;
    let pods = namespace.pods("app=shop")?;
    assert!(save(&pods[0], "statestore").is_err(), "the namespace has no default components");

    // The loader cannot know that the value is unusable. The sidecars refuse it, while other changes go on.
    namespace.apply(secret("prefix", &format!("{PASSWORD}||")))?;
    namespace.apply(component(
        "broken",
        "state.outrigger",
        json!([from_secret("keyPrefix", "prefix")]),
    ))?;
    assert!(status(&namespace, "component/broken", "NotLoaded", "0/3")?.starts_with("pod shop-"));
    let all_send = |name: &str, value: &str| {
        pods.iter().all(|pod| header(pod, name).is_ok_and(|it| it == value))
    };
    for colour in ["green", "blue", "white"] {
        let of_resource =
            time_to_force(&namespace, &echo(colour), || all_send("x-colour", colour))?;
        let value = format!("{PASSWORD}-{colour}");
        let of_secret =
            time_to_force(&namespace, &secret("login", &value), || all_send("x-key", &value))?;
        println!(
            "in force in 3 pods: a resource after {of_resource:.2?}, a secret after {of_secret:.2?}"
        );
    }
    namespace.delete("secret/login")?;
    status(&namespace, "httpendpoint/echo", "SecretNotResolved", "0/3")?;
    assert!(all_send("x-key", &format!("{PASSWORD}-white")));

    let refusal = namespace.apply(component("store", "stat.redis", json!([]))).unwrap_err();
    assert!(format!("{refusal:#}").contains("Did you mean state.redis?"), "{refusal:#}");
    let bogus = json!([{ "name": "durability", "value": "bogus" }]);
    let refusal = namespace.apply(component("store", "state.outrigger", bogus)).unwrap_err();
    assert!(format!("{refusal:#}").contains("or relaxed"), "{refusal:#}");
    assert!(
        namespace
            .apply(component("queue", "pubsub.rocketmq", json!([])))?
            .contains("not supported")
    );
    assert!(
        status(&namespace, "component/queue", "UnsupportedType", "0/3")?
            .contains("pubsub.rocketmq")
    );
    namespace.apply(component(
        "cache",
        "state.redis",
        json!([{ "name": "redisHost", "value": "localhost:6379" }]),
    ))?;
    status(&namespace, "component/cache", "Loaded", "3/3")?;
    assert!(save(&pods[0], "cache").is_err(), "the embedded store must not stand in for Redis");
    println!("{}", namespace.kubectl(&["get", "components"])?);

    let mut visible = namespace.get("events")?.to_string();
    assert!(visible.contains("NotLoaded") && visible.contains("UnsupportedType"));
    visible += &namespace.get("components,httpendpoints")?.to_string();
    visible += &pods[0].logs("daprd")?;
    visible += &Namespace::existing(SYSTEM).kubectl(&[
        "logs",
        "deployment/outrigger-controller",
        "--all-pods",
    ])?;
    assert!(!visible.contains(PASSWORD), "{visible}");
    Ok(())
}

#[test]
fn a_pod_gets_its_configuration_its_scopes_and_its_own_rights() -> Result<()> {
    let namespace = Namespace::with_default_components("rights")?;
    for object in [
        secret("login", PASSWORD),
        echo("red"),
        store(),
        app("mail", &[("dapr.io/config", "mail.strict")]),
    ] {
        namespace.apply(object)?;
    }
    namespace
        .wait("component/store", |it| it["status"]["error"].to_string().contains("mail.strict"))?;
    namespace.apply(resource(
        "Configuration",
        "mail.strict",
        json!({ "accessControl": { "defaultAction": "deny" } }),
    ))?;
    let pod = namespace.ready_pod("app=mail")?;
    status(&namespace, "configuration/mail.strict", "Loaded", "1/1")?;
    assert_eq!(pod.sidecar().get("/v1.0/invoke/mail/method/hello")?.status, 403);
    save(&pod, "statestore")?;
    save(&pod, "store")?;
    let copy = pod.exec("daprd", &["cat", "/var/run/outrigger/resources.json"])?;
    assert!(copy.contains("Component/store") && !copy.contains("HTTPEndpoint/echo"));
    let mut revoked = store();
    revoked["scopes"] = json!(["shop"]);
    time_to_force(&namespace, &revoked, || save(&pod, "store").is_err())?;

    let read = || pod.sidecar().get("/v1.0/secrets/kubernetes/login");
    assert!(read()?.text().contains("403"));
    namespace.kubectl(&["create", "role", "reader", "--verb=get", "--resource=secrets"])?;
    let account = format!("--serviceaccount={}:default", namespace.name);
    namespace.kubectl(&["create", "rolebinding", "reader", "--role=reader", &account])?;
    until("the role to apply", || {
        ensure!(read()?.json()["key"] == PASSWORD);
        Ok(())
    })
}

#[test]
fn the_pods_of_an_app_never_keep_their_actors_in_two_stores() -> Result<()> {
    let namespace = Namespace::with_default_components("actors")?;
    let mut shop = app("shop", &[]);
    shop["spec"]["template"]["spec"]["containers"][0]["env"] =
        json!([{ "name": "ACTORS", "value": r#"{"entities":["cart"]}"# }]);
    namespace.apply(&shop)?;
    let first = namespace.ready_pod("app=shop")?;
    until("an actor to run", || {
        ensure!(first.sidecar().post("/v1.0/actors/cart/1/method/add", &json!({}))?.status == 200);
        Ok(())
    })?;
    namespace.apply(component(
        "carts",
        "state.outrigger",
        json!([{ "name": "actorStateStore", "value": true }]),
    ))?;
    status(&namespace, "component/carts", "NotLoaded", "0/1")?;
    let scale =
        |replicas: &str| namespace.kubectl(&["scale", "deployment/shop", "--replicas", replicas]);
    scale("2")?;
    assert!(
        status(&namespace, "component/carts", "NotLoaded", "0/2")?
            .contains("scale the app to zero")
    );
    assert_eq!(namespace.pods("app=shop")?.iter().filter(|it| it.is_ready()).count(), 1);
    scale("0")?;
    status(&namespace, "component/carts", "Loaded", "0/0")?;
    shop["spec"]["template"]["metadata"]["annotations"]["dapr.io/env"] =
        "OUTRIGGER__RESOURCES__ALLOW_LEFTOVERS=true".into();
    namespace.apply(&shop)?;
    save(&namespace.ready_pod("app=shop")?, "carts")
}

#[test]
fn a_rollout_does_not_leave_the_outbox_of_a_changed_or_deleted_store_behind() -> Result<()> {
    let namespace = Namespace::create("outbox")?;
    let outbox = json!([
        { "name": "outboxPublishPubsub", "value": "events" },
        { "name": "outboxPublishTopic", "value": "orders" },
    ]);
    // Nothing listens at this address in the pod, so the event stays in the outbox.
    let down = json!([{ "name": "redisHost", "value": "localhost:6379" }]);
    namespace.apply(component("events", "pubsub.redis", down))?;
    namespace.apply(component("store", "state.outrigger", outbox.clone()))?;
    let first = namespace.start_app("shop", &[])?;
    let order =
        json!({ "operations": [{ "operation": "upsert", "request": { "key": "k", "value": 1 } }] });
    assert_eq!(first.sidecar().post("/v1.0/state/store/transaction", &order)?.status, 204);

    // The new pod starts with the outbox, although its Component has lost that in the same apply.
    namespace.apply(format!("{}\n---\n{}", store(), app("shop", &[("round", "2")])))?;
    namespace.rollout("deployment/shop")?;
    assert!(status(&namespace, "component/store", "NotLoaded", "0/1")?.contains("outbox"));

    namespace.delete("component/store")?;
    namespace.apply(app("shop", &[("round", "3")]))?;
    namespace
        .wait("component/events", |it| it["status"]["error"].to_string().contains("OUTR-0040"))?;
    assert_eq!(namespace.pods("app=shop")?.iter().filter(|it| it.is_ready()).count(), 1);

    let mut heir = outbox.as_array().cloned().unwrap_or_default();
    heir.push(json!({ "name": "adopts", "value": "embedded:store" }));
    namespace.apply(component("heir", "state.outrigger", heir.into()))?;
    namespace.rollout("deployment/shop")?;
    namespace.apply(component("events", "pubsub.outrigger", json!([])))?;
    let route = json!({ "pubsubname": "events", "topic": "orders", "route": "/orders" });
    status(&namespace, "component/events", "Loaded", "1/1")?;
    namespace.apply(resource("Subscription", "orders", route))?;
    until("the event to arrive", || {
        ensure!(!namespace.ready_pod("app=shop")?.seen("/orders")?.is_empty());
        Ok(())
    })
}

/// Starts the apps `shop` and `mail`, and returns the pod of the first.
fn start_shop(namespace: &Namespace) -> Result<Pod> {
    for object in [secret("login", PASSWORD), echo("red"), store(), app("mail", &[])] {
        namespace.apply(object)?;
    }
    let shop = namespace.start_app("shop", &[])?;
    namespace.ready_pod("app=mail")?;
    until("the first requests", || work(&shop))?;
    Ok(shop)
}

/// Uses the store, a secret and another app.
fn work(shop: &Pod) -> Result<()> {
    save(shop, "store")?;
    ensure!(header(shop, "x-key")? == PASSWORD);
    let response = shop.sidecar().get("/v1.0/invoke/mail/method/hello")?;
    ensure!(response.status == 200, "{}", response.text());
    Ok(())
}

/// Works for longer than it takes to give up a silent feed.
fn keep_working(shop: &Pod) -> Result<()> {
    const ROUNDS: u32 = 60;
    for _ in 0..ROUNDS {
        work(shop)?;
        std::thread::sleep(outrigger_kubernetes::feed::SILENCE_MAX * 3 / 2 / ROUNDS);
    }
    Ok(())
}

#[test]
fn traffic_and_the_last_good_version_outlive_the_controller() -> Result<()> {
    let namespace = Namespace::create("no-controller")?;
    let shop = start_shop(&namespace)?;
    namespace.wait("component/store", |it| it["metadata"]["annotations"][LAST_GOOD].is_string())?;
    let outage = stop_controller()?;
    keep_working(&shop)?;
    // The end of the container may cut the command off.
    drop(shop.exec("daprd", &["kill", "1"]));
    namespace.wait(&format!("pod/{}", shop.name), |it| {
        it["status"]["initContainerStatuses"][0]["restartCount"] == 1
    })?;
    until("the sidecar to start from its copy", || work(&shop))?;
    // No webhook refuses this now.
    namespace.apply(component("store", "stat.outrigger", json!([])))?;
    outage.end()?;

    assert!(status(&namespace, "component/store", "Invalid", "0/2")?.contains("stat.outrigger"));
    work(&shop)?;
    save(&namespace.start_app("new", &[])?, "store")
}

#[test]
fn traffic_outlives_the_api_server() -> Result<()> {
    let namespace = Namespace::create("no-api")?;
    let shop = start_shop(&namespace)?;
    let outage = stop_api_server()?;
    keep_working(&shop)?;
    outage.end()?;
    work(&shop)?;
    let is_changed = || header(&shop, "x-key").is_ok_and(|it| it == "other");
    let time = time_to_force(&namespace, &secret("login", "other"), is_changed)?;
    println!("the first change after the outage is in force after {time:.2?}");
    Ok(())
}

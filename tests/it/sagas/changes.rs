//! Running instances while names and schemas change around them.

use super::{accepted, approve, becomes, calls, document, services, shop, start};
use anyhow::Result;
use outrigger_tests::{Folder, Start, components::component, orders::until_shown, ports, wait};
use serde_json::json;

#[test]
fn an_instance_follows_renamed_components_and_apps() -> Result<()> {
    let app = services()?;
    let data = Folder::new("renames")?;
    let runtime = |[store, broker, callee]: [&str; 3], more: &str| {
        let steps = format!(
            "
  steps:
    - {{name: approve, wait: {{signal: approval}}}}
    - {{name: charge, locks: {{store: {store}, keys: [a]}}, call: {{app: {callee}, path: /do/charge}}}}
    - {{name: tell, publish: {{pubsub: {broker}, topic: news}}}}
  {more}"
        );
        let component = |name, kind| {
            format!(
                "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {name}}}\nspec: {{type: {kind}.outrigger, version: v1}}"
            )
        };
        let files = [
            document("Saga", "order", &steps),
            component(store, "state"),
            component(broker, "pubsub"),
        ];
        Start::sidecar("shop")
            .app_port(app.port)
            .data(data.path())
            .resource("all.yaml", &files.join("\n---\n"))
            .ready()
    };
    let mut old = runtime(["former-store", "former-bus", "former-app"], "")?;
    start(&old, "a", "undo")?;
    old.stop()?;
    let new = runtime(["statestore", "pubsub", "shop"], "renamed: {former-app: shop}")?;
    approve(&new, "a", "yes")?;
    becomes(&new, "a", "COMPLETED");
    assert_eq!((calls(&app, "a"), app.wait_for("/on/news", 1).len()), ("/do/charge".to_owned(), 1));
    Ok(())
}

#[test]
fn an_event_has_the_schema_version_of_the_start_of_its_instance() -> Result<()> {
    let app = services()?;
    let steps = "
  steps:
    - {name: approve, wait: {signal: approval}}
    - {name: tell, publish: {pubsub: pubsub, topic: news}}";
    let node = shop(&app, steps).ready()?;
    for (id, amount, upcast) in
        [("euros", 5, None), ("cents", 500, Some(r#"{"amount": data.amount * 100}"#))]
    {
        let schema = json!({"type": "object", "title": id, "required": ["amount"]}).to_string();
        let version = json!({"schemaType": "JSON", "schema": schema, "upcast": upcast});
        accepted(&node, "/v1.0-alpha1/schema-registry/subjects/news-value/versions", &version)?;
        accepted(
            &node,
            &format!("/v1.0-alpha1/sagas/order/start?instanceID={id}"),
            &json!({"amount": amount}),
        )?;
        // Times have milliseconds.
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    approve(&node, "euros", "yes")?;
    approve(&node, "cents", "yes")?;
    assert_eq!(
        Vec::from_iter(app.wait_for("/on/news", 2).iter().map(|it| it["data"]["amount"].clone())),
        [500, 500]
    );
    Ok(())
}

fn triggered(name: &str, when: &str) -> String {
    let spec = format!(
        "
  triggers: [{{pubsub: pubsub, topic: orders, when: '${{{when}}}'}}]
  steps: [{{name: a, call: {{app: shop, path: /do/order}}}}]"
    );
    document("Saga", name, &spec)
}

const ORDERS: &str = "/v1.0/publish/pubsub/orders";

#[test]
fn a_renamed_saga_does_not_start_before_its_backlog_is_handled() -> Result<()> {
    let app = services()?;
    let data = Folder::new("renames")?;
    let runtime = || Start::sidecar("shop").app_port(app.port).data(data.path()).components();
    let named = |name| runtime().resource("saga.yaml", &triggered(name, "true"));
    named("old").ready()?.stop()?;
    let mut publisher = runtime().ready()?;
    accepted(&publisher, ORDERS, &json!(1))?;
    publisher.stop()?;

    let mut refused = named("new").launch()?;
    assert!(!refused.wait(wait::SOON * 3)?.success());
    assert!(refused.log().contains("under the name shop--old"), "{}", refused.log());

    for (name, order) in [("old", 2), ("new", 3)] {
        let mut node = named(name).ready()?;
        accepted(&node, ORDERS, &json!(order))?;
        assert_eq!(app.wait_for("/do/order", order).len(), order);
        node.stop()?;
    }

    let mut rollback = named("old").launch()?;
    assert!(!rollback.wait(wait::SOON * 3)?.success());
    assert!(rollback.log().contains("shop--old has collected events"), "{}", rollback.log());
    Ok(())
}

#[test]
fn a_saga_is_not_renamed_beside_another_runtime() -> Result<()> {
    let app = services()?;
    let data = Folder::new("renames")?;
    let files = Folder::new("renamed-files")?;
    let name_it = |name| std::fs::write(files.path().join("saga.yaml"), triggered(name, "true"));
    let runtime = || {
        let start = Start::sidecar("shop").app_port(app.port).data(data.path());
        start.flag("--resources-path", &files.path().to_string_lossy())
    };
    name_it("old")?;
    let running = [runtime().ready()?, runtime().ready()?];
    name_it("new")?;
    for node in &running {
        wait::eventually("the reload is refused", || node.log().find("start both sagas"));
    }
    let mut deployed = runtime().launch()?;
    assert!(!deployed.wait(wait::SOON * 3)?.success());
    assert!(deployed.log().contains("start both sagas"), "{}", deployed.log());

    accepted(&running[0], ORDERS, &json!(1))?;
    assert_eq!(app.wait_for("/do/order", 1).len(), 1);
    Ok(())
}

#[test]
fn two_names_divide_the_events_by_their_conditions() -> Result<()> {
    let app = services()?;
    let both =
        [triggered("old", "event.data.order < 5000"), triggered("new", "event.data.order >= 5000")];
    let start = Start::sidecar("shop").app_port(app.port).components();
    let node = start.resource("sagas.yaml", &both.join("\n---\n")).ready()?;
    for order in [4999, 5000] {
        accepted(&node, ORDERS, &json!({"order": order}))?;
    }
    assert_eq!(app.wait_for("/do/order", 2).len(), 2);
    for name in ["old", "new"] {
        let listed = node.get(&format!("/v1.0-alpha1/workflows?name={name}"))?.json();
        assert_eq!(listed["workflows"].as_array().map(Vec::len), Some(1), "{listed}");
    }
    Ok(())
}

#[test]
fn a_second_trigger_is_refused_if_kafka_would_put_it_into_the_group_of_the_first() -> Result<()> {
    let brokers = format!("127.0.0.1:{}", ports::free());
    let runtime = |entry, names: &[&str]| {
        let metadata = [("brokers", &*brokers), ("authType", "none"), (entry, "shop")];
        let mut files = Vec::from_iter(names.iter().map(|name| triggered(name, "true")));
        files.push(component("pubsub", "pubsub.kafka", "v1", &metadata));
        Start::sidecar("shop")
            .flag("--components", "real")
            .resource("all.yaml", &files.join("\n---\n"))
    };
    let mut refused = runtime("consumerGroup", &["bill", "ship"]).launch()?;
    assert!(!refused.wait(wait::SOON)?.success());
    assert!(refused.log().contains("trigger 1 of bill and trigger 1 of ship"), "{}", refused.log());
    for allowed in [runtime("consumerGroup", &["bill"]), runtime("consumerID", &["bill", "ship"])] {
        until_shown(&allowed.launch()?, "/v1.0/metadata", "pubsub.kafka");
    }
    Ok(())
}

#[test]
fn neither_a_trigger_nor_a_subscription_in_code_reads_if_kafka_would_put_them_into_one_group()
-> Result<()> {
    let app = services()?;
    let brokers = format!("127.0.0.1:{}", ports::free());
    let metadata = [("brokers", &*brokers), ("authType", "none"), ("consumerGroup", "shop")];
    let node = Start::sidecar("shop")
        .app_port(app.port)
        .flag("--components", "real")
        .resource("kafka.yaml", &component("pubsub", "pubsub.kafka", "v1", &metadata))
        .resource("saga.yaml", &triggered("bill", "true").replace("topic: orders", "topic: news"))
        .launch()?;
    until_shown(&node, "/v1.0/metadata", "trigger 1 of bill and the app's subscription");
    wait::eventually("the trigger is held", || {
        node.log().find("is not read for bill: with the component's consumerGroup")
    });
    Ok(())
}

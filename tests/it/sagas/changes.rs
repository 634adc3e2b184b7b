//! Running instances while names and schemas change around them.

use super::{accepted, approve, becomes, calls, document, services, shop, start};
use anyhow::Result;
use outrigger_tests::{Folder, Start, wait};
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

fn triggered(name: &str, former_names: &str) -> String {
    let spec = format!(
        "
  formerNames: [{former_names}]
  triggers: [{{pubsub: pubsub, topic: orders}}]
  steps: [{{name: a, call: {{app: shop, path: /do/order}}}}]"
    );
    document("Saga", name, &spec)
}

#[test]
fn a_saga_with_former_names_handles_each_event_of_its_backlog_once() -> Result<()> {
    let app = services()?;
    let data = Folder::new("renames")?;
    let runtime = || Start::sidecar("shop").app_port(app.port).data(data.path()).components();
    runtime().resource("saga.yaml", &triggered("a", "")).ready()?.stop()?;
    for (count, name, former_names) in [(1, "a", ""), (2, "b", "a"), (3, "c", "a, b")] {
        // All events but the last are repeats. They have one key, so one that got stuck would hold up the last.
        let mut publisher = runtime().ready()?;
        for id in 1..=count {
            let query = format!(
                "metadata.cloudevent.id={id}&metadata.partitionKey=k&metadata.messageId={name}{id}"
            );
            accepted(&publisher, &format!("/v1.0/publish/pubsub/orders?{query}"), &json!(id))?;
        }
        publisher.stop()?;
        let mut node = runtime().resource("saga.yaml", &triggered(name, former_names)).ready()?;
        wait::eventually(name, || app.bodies("/do/order").contains(&json!(count)).then_some(()));
        let listed = node.get(&format!("/v1.0-alpha1/workflows?name={name}"))?.json();
        assert_eq!(listed["workflows"].as_array().map(Vec::len), Some(1), "{listed}");
        node.stop()?;
    }
    Ok(())
}

#[test]
fn former_names_that_are_added_late_repeat_no_event() -> Result<()> {
    let app = services()?;
    let data = Folder::new("renames")?;
    for (order, name, former_names) in [(1, "a", ""), (2, "b", ""), (3, "b", "a")] {
        let start = Start::sidecar("shop").app_port(app.port).data(data.path()).components();
        let mut node = start.resource("saga.yaml", &triggered(name, former_names)).ready()?;
        accepted(&node, "/v1.0/publish/pubsub/orders?metadata.partitionKey=k", &json!(order))?;
        wait::eventually(name, || app.bodies("/do/order").contains(&json!(order)).then_some(()));
        let listed = node.get("/v1.0-alpha1/workflows?name=b")?.json();
        assert_eq!(listed["workflows"].as_array().map(Vec::len), Some(order - 1), "{listed}");
        node.stop()?;
    }
    Ok(())
}

#[test]
fn two_sagas_cannot_share_a_trigger_through_a_former_name() -> Result<()> {
    let both = [triggered("a", ""), triggered("b", "a")].join("\n---\n");
    let mut node = Start::sidecar("shop").components().resource("sagas.yaml", &both).launch()?;
    assert!(!node.wait(wait::SOON)?.success());
    assert!(node.log().contains("is called a too"), "{}", node.log());
    Ok(())
}

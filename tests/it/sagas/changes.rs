//! Running instances while names and schemas change around them.

use super::{accepted, approve, becomes, calls, document, services, shop, start};
use anyhow::Result;
use outrigger_tests::{Folder, Start};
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

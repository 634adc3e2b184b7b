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
fn a_renamed_saga_gets_its_backlog_or_is_refused() -> Result<()> {
    let app = services()?;
    let data = Folder::new("renames")?;
    let runtime = || Start::sidecar("shop").app_port(app.port).data(data.path()).components();
    let with = |saga: &str| runtime().resource("saga.yaml", saga);
    let old = triggered("old", "true");
    with(&old).ready()?.stop()?;
    let mut publisher = runtime().ready()?;
    accepted(&publisher, ORDERS, &json!(1))?;
    publisher.stop()?;

    let edited = triggered("new", "event.data > 0");
    assert_refused(with(&edited), "under the name shop--old")?;
    let declared = format!("{edited}\n  renamed: {{old: new}}");
    let with_history = triggered("third", "true").replace("when:", "history: true, when:")
        + "\n  renamed: {old: third}";
    for (saga, order) in [(&declared, 2), (&old, 3), (&with_history, 4)] {
        let mut node = with(saga).ready()?;
        accepted(&node, ORDERS, &json!(order))?;
        assert_eq!(app.wait_for("/do/order", order).len(), order);
        node.stop()?;
    }
    assert_eq!(app.bodies("/do/order")[2..], [3, 4]);

    let both = || with(&format!("{old}\n---\n{edited}"));
    assert_refused(both(), "have the same trigger")?;
    let forced = both().switch("--allow-leftovers").ready()?;
    until_shown(&forced, "/v1.0-alpha1/problems", "do not run beside");
    Ok(())
}

fn assert_refused(start: Start, text: &str) -> Result<()> {
    let mut refused = start.launch()?;
    assert!(!refused.wait(wait::SOON * 3)?.success());
    assert!(refused.log().contains(text), "{}", refused.log());
    Ok(())
}

#[test]
fn a_saga_is_renamed_by_a_reload_beside_another_runtime() -> Result<()> {
    let app = services()?;
    let data = Folder::new("renames")?;
    let runtime = |name, when| {
        let start = Start::sidecar("shop").app_port(app.port).data(data.path());
        start
            .resource("broker.yaml", &component("pubsub", "pubsub.outrigger", "v1", &[]))
            .resource("saga.yaml", &triggered(name, when))
    };
    let mut old = runtime("old", "true").ready()?;
    let mut node = runtime("old", "true").ready()?;
    node.home.write("resources/saga.yaml", &triggered("renamed", "true"))?;
    until_shown(&node, "/v1.0-alpha1/sagas", "renamed");
    accepted(&node, ORDERS, &json!(1))?;
    assert_eq!(app.wait_for("/do/order", 1), [1]);
    old.stop()?;
    accepted(&node, ORDERS, &json!(2))?;
    assert_eq!(app.wait_for("/do/order", 2), [1, 2]);

    let edited = || runtime("edited", "event.data > 0");
    assert_refused(edited(), "start both sagas")?;
    node.stop()?;
    assert_refused(edited().switch("--strict-resources"), "start both sagas")?;
    let warned = edited().ready()?;
    wait::eventually("the warning", || warned.log().find("start both sagas"));
    // This saga has had no events, so it may be replaced while it runs.
    runtime("quiet", "event.data > 1").ready()?.stop()?;
    let too_late = triggered("edited", "event.data > 0") + "\n  renamed: {old: edited}";
    let start = Start::sidecar("shop").data(data.path()).components();
    assert_refused(start.resource("saga.yaml", &too_late), "other consumer groups than old")
}

#[test]
fn both_names_of_a_saga_share_its_schedule() -> Result<()> {
    let app = services()?;
    let data = Folder::new("renames")?;
    let spec = "
  triggers: [{schedule: '@every 1s', input: {at: '${time}'}}]
  steps: [{name: a, call: {app: shop, path: /do/bill}}]";
    let runtime = |name| {
        let start = Start::sidecar("shop").app_port(app.port).data(data.path());
        start.resource("saga.yaml", &document("Saga", name, spec)).ready()
    };
    let mut old = runtime("old")?;
    drop(app.wait_for("/do/bill", 1));
    let _new = runtime("new")?;
    let more = |count: usize| app.wait_for("/do/bill", app.bodies("/do/bill").len() + count);
    let runs = more(4);
    let times = std::collections::BTreeSet::from_iter(runs.iter().map(ToString::to_string));
    assert_eq!(times.len(), runs.len(), "{runs:?}");
    old.stop()?;
    more(2);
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
fn a_trigger_is_refused_if_its_name_would_put_it_into_the_group_of_replies() -> Result<()> {
    let data = Folder::new("reply-group")?;
    let runtime = |files: &[String]| {
        let start = Start::sidecar("shop").data(data.path()).components();
        start.resource("sagas.yaml", &files.join("\n---\n"))
    };
    let asking = |reply_topic: &str| {
        let step = format!(
            "{{name: ask, publish: {{pubsub: pubsub, topic: asked, replyTopic: {reply_topic}}}}}"
        );
        document("Saga", "ask", &format!(" {{steps: [{step}]}}"))
    };
    runtime(&[triggered("saga-replies", "true"), asking("answers")]).ready()?.stop()?;
    // A renamed saga keeps the groups of its first name.
    for name in ["saga-replies", "renamed"] {
        let mut refused = runtime(&[triggered(name, "true"), asking("orders")]).launch()?;
        assert!(!refused.wait(wait::SOON)?.success());
        assert!(refused.log().contains("give the trigger another `name`"), "{}", refused.log());
    }
    Ok(())
}

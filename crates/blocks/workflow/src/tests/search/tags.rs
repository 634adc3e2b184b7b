//! Tags that a document derives from the input.

use super::{filter, found, run, shop};
use crate::{
    Rerun, Workflows,
    batch::{BatchError, Plan, Verb},
    tests::{Setup, start},
};
use outrigger_resources::Body;
use serde_json::json;
use std::path::Path;

const DOCUMENT: &str = "
apiVersion: outrigger.dev/v1
kind: Workflow
metadata: {name: order}
scopes: [shop]
spec:
  tags: {customer: '${input.customer}', size: '${input.amount > 100 ? \"large\" : \"small\"}'}
";

pub(in crate::tests) fn load_document(workflows: &Workflows) {
    let (resources, _) = outrigger_resources::parse(Path::new("order.yaml"), DOCUMENT.as_bytes());
    let Body::Workflow(workflow) = &resources[0].body else { panic!("{resources:?}") };
    workflows.set_options([("order".to_owned(), workflow.options())]);
}

async fn of_customer(workflows: &Workflows, customer: &str) -> String {
    found(workflows, json!({"tags": {"customer": customer}})).await
}

#[tokio::test(start_paused = true)]
async fn a_start_gets_the_tags_that_its_input_has_values_for() {
    let setup = Setup::new();
    let shop = setup.app("shop");
    load_document(&shop);
    run(&setup, &shop, "whole", json!({"customer": 7, "amount": 200})).await;
    run(&setup, &shop, "lacking", json!({"amount": 200, "customer": null})).await;
    run(&setup, &shop, "given", json!({"customer": 7, "tags": {"customer": "8"}})).await;
    shop.start(start("text", "order", "no JSON")).await.unwrap();
    assert_eq!([of_customer(&shop, "7").await, of_customer(&shop, "8").await], ["whole", "given"]);
    assert_eq!(found(&shop, json!({"tags": {"size": "large"}})).await, "whole lacking");
}

#[tokio::test(start_paused = true)]
async fn children_next_runs_reruns_and_starts_by_other_apps_get_tags() {
    let setup = Setup::new();
    let shop = shop(&setup).await;
    run(&setup, &shop, "earlier", json!({"steps": ["pay"], "customer": "ann"})).await;
    load_document(&shop);
    let copy = Rerun { of: "earlier".to_owned(), id: "copy".to_owned(), ..Rerun::default() };
    shop.rerun(copy).await.unwrap();
    assert_eq!(of_customer(&shop, "ann").await, "copy");

    run(&setup, &shop, "parent", json!({"steps": ["child"], "next": {"customer": "bob"}})).await;
    assert_eq!(of_customer(&shop, "bob").await, "parent:0000");

    let again = json!({"steps": ["again"], "customer": "cy", "amount": 1, "next": {"amount": 200}});
    run(&setup, &shop, "loop", again).await;
    assert_eq!(found(&shop, json!({"tags": {"customer": "cy", "size": "large"}})).await, "loop");
    assert_eq!(found(&shop, json!({"tags": {"size": "small"}})).await, "");

    let from_outside = setup.app("pay").for_app(Some("shop")).unwrap();
    run(&setup, &from_outside, "foreign", json!({"customer": "di"})).await;
    assert_eq!(of_customer(&shop, "di").await, "foreign");
}

#[tokio::test(start_paused = true)]
async fn existing_instances_get_the_tags_of_a_new_document_and_go_on() {
    let setup = Setup::new();
    let shop = shop(&setup).await;
    // More than one batch.
    for number in 0..70 {
        shop.start(start(&format!("a{number}"), "order", r#"{"customer": "ann"}"#)).await.unwrap();
    }
    run(&setup, &shop, "open", json!({"steps": ["wait packed"], "customer": "bob"})).await;
    load_document(&shop);
    setup.pass(15).await;
    assert_eq!(of_customer(&shop, "ann").await.split(' ').count(), 70);

    shop.raise("open", "packed", None).await.unwrap();
    setup.pass(1).await;
    let ended = json!({"status": ["completed"], "tags": {"customer": "bob"}});
    assert_eq!(found(&shop, ended).await, "open");

    // As if a process with the earlier document had started it.
    shop.set_options([]);
    run(&setup, &shop, "late", json!({"customer": "cy"})).await;
    load_document(&shop);
    setup.pass(15).await;
    assert_eq!(of_customer(&shop, "cy").await, "late");
}

#[tokio::test(start_paused = true)]
async fn a_filter_with_a_tag_that_is_still_being_derived_warns_and_starts_no_batch() {
    let setup = Setup::new();
    let shop = shop(&setup).await;
    run(&setup, &shop, "old", json!({"customer": "ann"})).await;
    load_document(&shop);
    let of_ann = json!({"tags": {"customer": "ann"}});
    let purge = || Plan { filter: of_ann.to_string(), ..shop.new_plan(Verb::Purge) };
    assert!(shop.tag_warning(&filter(of_ann.clone())).await.unwrap().is_some());
    assert_eq!(shop.tag_warning(&filter(json!({"tags": {"given": "1"}}))).await, Ok(None));
    assert!(matches!(shop.count_for(&purge()).await, Err(BatchError::Untagged(_))));
    setup.pass(15).await;
    assert_eq!(shop.count_for(&purge()).await.unwrap().0.instances, 1);
}

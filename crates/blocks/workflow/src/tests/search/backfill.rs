//! Searches are correct beside an earlier release and after it, and the index is built again.

use super::{connect, filter, found, rows_of, run, shop};
use crate::{
    Workflows,
    names::EngineName,
    read::record,
    tables::{ALL_BY_TIME, Keys, Mark, TERMS, put},
    tests::Setup,
};
use outrigger_coordination::{Instance, Registry};
use outrigger_keyspace::Write;
use serde_json::json;

/// Leaves the instances `ids` as release 0.4 would have written them, and purges `gone` as that would.
async fn as_of_earlier_release(workflows: &Workflows, ids: &[&str]) {
    let space = &workflows.hub().space;
    let mut writes = Vec::new();
    for id in ids {
        let keys = Keys::from_text("shop", id);
        let mut stored = record(space, &EngineName::from_text("shop"), id).await.unwrap().unwrap();
        let rows = keys.index_writes(Some(stored.indexed()), None).into_iter();
        let is_term = |write: &Write| matches!(write, Write::Delete { key } if TERMS.range(&()).contains(key));
        writes.extend(rows.filter(is_term));
        stored.summary = None;
        writes.push(put(keys.record, &stored));
    }

    let keys = Keys::from_text("shop", "gone");
    let gone = record(space, &EngineName::from_text("shop"), "gone").await.unwrap().unwrap();
    writes.extend(keys.listing_writes(Some(&gone.indexed()), None));
    writes.push(Write::Delete { key: keys.record });
    space.write(writes).await.unwrap();
}

/// Starts instances, and returns the cause of the one that fails.
async fn fill(setup: &Setup, shop: &Workflows) -> String {
    for (id, step) in [("failed", "fail"), ("waits", "wait packed"), ("gone", "pay")] {
        run(setup, shop, id, json!({"steps": [step, "wait sent"], "tags": {"of": "ann"}})).await;
    }
    shop.terminate("gone", None, false).await.unwrap();
    let groups = shop.failures(&filter(json!({}))).await.unwrap().items;
    groups[0].sample.1.error().unwrap().cause.to_string()
}

async fn assert_found(shop: &Workflows, cause: &str) {
    assert_eq!(found(shop, json!({"tags": {"of": "ann"}})).await, "failed waits");
    assert_eq!(found(shop, json!({"cause": cause, "failedStep": "fail"})).await, "failed");
    assert_eq!(found(shop, json!({"waitingFor": "packed"})).await, "waits");
}

async fn assert_indexed(shop: &Workflows) {
    assert_eq!(rows_of(shop, "waits").await.len(), 4);
    assert_eq!(rows_of(shop, "gone").await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn the_index_waits_for_the_end_of_an_upgrade() {
    let setup = Setup::new();
    let shop = shop(&setup).await;
    let cause = fill(&setup, &shop).await;
    let registry = Registry::new(shop.hub().space.clone());
    let earlier =
        Instance { id: "old".to_owned(), version: "0.1.0".to_owned(), ..Instance::default() };
    registry.announce(&earlier, &[]).await.unwrap();
    setup.pass(1).await;
    as_of_earlier_release(&shop, &["failed", "waits"]).await;
    setup.pass(10).await;
    assert_found(&shop, &cause).await;

    registry.withdraw("old").await.unwrap();
    setup.pass(10).await;
    assert_indexed(&shop).await;
    assert_found(&shop, &cause).await;
    shop.raise("waits", "packed", None).await.unwrap();
    setup.pass(1).await;
    assert_eq!(found(&shop, json!({"waitingFor": "sent"})).await, "waits");
}

#[tokio::test(start_paused = true)]
async fn the_index_is_built_again_after_a_rollback() {
    let setup = Setup::new();
    let before = shop(&setup).await;
    let cause = fill(&setup, &before).await;
    // More than one batch of the build.
    for number in 0..70 {
        before.start(super::start(&format!("a{number}"), "other", "{}")).await.unwrap();
    }
    before.close().await;
    as_of_earlier_release(&before, &["failed", "waits", "a0", "a69"]).await;
    let listed = put(ALL_BY_TIME.key(&(EngineName::from_text("shop"),)), &Mark {});
    before.hub().space.write(vec![listed]).await.unwrap();

    let shop = setup.app("shop");
    assert_found(&shop, &cause).await;
    connect(&setup, &shop, crate::WORKER_CONCURRENCY);
    setup.pass(10).await;
    assert_indexed(&shop).await;
    assert_found(&shop, &cause).await;
    assert_eq!(shop.count(&filter(json!({"name": "other"}))).await.unwrap().instances, 70);
}

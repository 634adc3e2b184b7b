//! The index follows the life of an instance, at a small cost.

use super::{connect, filter, found, paged, rows_of, run, shop};
use crate::{
    Extension, Instance, Order, Rerun, Retention, Retry, WorkflowError,
    api::problems::problems,
    client::PurgeMode,
    findings::Findings,
    tables::{Keys, put},
    tests::Setup,
};
use outrigger_kernel::World;
use outrigger_proto::workflows::OrchestrationStatus;
use outrigger_resources::saga::Options;
use outrigger_server::{clock::rfc3339, problems::Apps};
use serde_json::json;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn each_condition_finds_its_instances() {
    let setup = Setup::new();
    let shop = shop(&setup).await;
    let eu = json!({"region": "eu"});
    run(&setup, &shop, "z1", json!({"steps": ["pay"], "tags": eu})).await;
    run(&setup, &shop, "y2", json!({"steps": ["pay", "wait Packed"], "status": "paid"})).await;

    let between = rfc3339(setup.world.wall());
    setup.pass(1).await;
    run(&setup, &shop, "x3", json!({"steps": ["wait packed"], "tags": eu})).await;
    run(&setup, &shop, "w4", json!({"steps": ["pay", "fail"], "tags": eu})).await;
    run(&setup, &shop, "v5", json!({"steps": ["raise"]})).await;
    run(&setup, &shop, "u6", json!({"steps": ["pay", "hang"]})).await;
    run(&setup, &shop, "t7", json!({"steps": ["pay", "stall"], "tags": eu})).await;
    for (conditions, expected) in [
        (json!({}), "z1 y2 x3 w4 v5 u6 t7"),
        (json!({"status": ["completed"]}), "z1"),
        (json!({"status": ["running"]}), "y2 x3 u6"),
        (json!({"status": ["failed", "stalled"], "tags": eu, "name": "order"}), "w4 t7"),
        (json!({"status": ["failed", "running"], "tags": eu}), "x3 w4"),
        (json!({"tags": eu, "since": between}), "x3 w4 t7"),
        (json!({"until": between}), "z1 y2"),
        (json!({"name": "refund"}), ""),
        (json!({"customStatus": "paid"}), "y2"),
        (json!({"waitingFor": "packed"}), "y2 x3"),
        (json!({"waitingFor": "packed", "waitingSince": between}), "y2"),
        (json!({"waitingFor": "hang"}), "u6"),
        (json!({"error": "keyerror"}), "w4"),
        (json!({"error": "TaskFailedError", "failedStep": "fail"}), "w4"),
        (json!({"error": "NonDeterminismError"}), "t7"),
        (json!({"errorText": "IS EMPTY"}), "v5"),
    ] {
        assert_eq!(found(&shop, conditions.clone()).await, expected, "{conditions}");
    }

    shop.raise("y2", "packed", None).await.unwrap();
    shop.suspend("u6", None).await.unwrap();
    setup.pass(1).await;
    assert_eq!(found(&shop, json!({"waitingFor": "packed"})).await, "x3");
    assert_eq!(found(&shop, json!({"waitingFor": "hang", "status": ["suspended"]})).await, "u6");
    let copy = Rerun { of: "w4".to_owned(), event: 1, id: "s8".to_owned(), ..Rerun::default() };
    shop.rerun(copy).await.unwrap();
    setup.pass(1).await;
    assert_eq!(found(&shop, json!({"failedStep": "fail", "tags": eu})).await, "w4 s8");
}

#[tokio::test(start_paused = true)]
async fn no_row_outlives_a_purge_the_retention_or_the_reuse_of_an_id() {
    let setup = Setup::new();
    let shop = shop(&setup).await;
    shop.set_retention(Retention { failed: Some(Duration::from_secs(60)), ..Retention::default() });
    for id in ["purged", "expired", "reused"] {
        run(&setup, &shop, id, json!({"steps": ["fail"], "tags": {"of": "ann"}})).await;
    }
    shop.purge("purged", PurgeMode { recurse: true, force: false }).await.unwrap();
    run(&setup, &shop, "reused", json!({"steps": ["wait packed"]})).await;
    setup.pass(60).await;
    assert_eq!(found(&shop, json!({"tags": {"of": "ann"}})).await, "");
    assert_eq!(found(&shop, json!({"name": "order"})).await, "reused");

    shop.purge("reused", PurgeMode { recurse: true, force: true }).await.unwrap();
    for id in ["purged", "expired", "reused"] {
        assert_eq!(rows_of(&shop, id).await, [0; 0], "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn activities_that_start_at_once_write_no_rows_and_queued_ones_are_found_by_name() {
    let setup = Setup::new();
    let shop = setup.app("shop");
    connect(&setup, &shop, [8, 1]);
    setup.pass(1).await;
    run(&setup, &shop, "direct", json!({"steps": ["reserve", "pay", "ship", "hang"]})).await;
    let rows = rows_of(&shop, "direct").await;
    assert_eq!(rows, [rows[0]; 2], "only the first commit has written rows");
    run(&setup, &shop, "queued", json!({"steps": ["hang on"]})).await;
    assert_eq!(found(&shop, json!({"waitingFor": "hang"})).await, "direct");
    assert_eq!(found(&shop, json!({"waitingFor": "hang on"})).await, "queued");
}

/// The conditions alternate, so that the join rejects more positions than it may in one snapshot.
#[tokio::test(start_paused = true)]
async fn a_long_join_over_workflows_and_sagas_loses_nothing() {
    let setup = Setup::new();
    let shop = shop(&setup).await;
    let sagas = shop.extension(Extension::new("sagas", "saga", WorkflowError::NotForSagas));
    sagas.expect_instances();
    connect(&setup, sagas, crate::WORKER_CONCURRENCY);
    setup.pass(1).await;

    let mut writes = Vec::new();
    let mut expected = Vec::new();
    for number in 0..3_000 {
        let is_match = [0, 1, 2_500, 2_501, 2_999].contains(&number);
        let mut record =
            Instance { created_us: 1 + number / 2, ended_us: 1, ..Instance::default() };
        record.set_state(OrchestrationStatus::Completed);
        for (name, parity) in [("even", 0), ("odd", 1)] {
            if is_match || number % 2 == parity {
                record.tags.insert(name.to_owned(), String::new());
            }
        }

        let engine = if is_match && number % 2 == 1 { sagas } else { &shop };
        let keys = Keys::new(engine.name(), &format!("{number:04}"));
        writes.push(put(keys.record.clone(), &record));
        writes.extend(keys.index_writes(None, Some(record.indexed())));
        expected.extend(is_match.then_some(keys.instance));
    }

    shop.hub().space.write(writes).await.unwrap();
    assert_eq!(found(&shop, json!({"tags": {"even": "", "odd": ""}})).await, expected.join(" "));
    let even = filter(json!({"tags": {"even": ""}}));
    assert_eq!(paged(&shop, &even, Order::Newest, 1_200).await.len(), 1_503);
}

#[tokio::test(start_paused = true)]
async fn failures_are_grouped_and_the_recent_ones_are_problems() {
    let setup = Setup::new();
    let shop = shop(&setup).await;
    for (id, step) in [("ann", "fail"), ("bob", "fail"), ("cy", "raise"), ("di", "pay")] {
        run(&setup, &shop, id, json!({"steps": [step]})).await;
    }
    let Findings { items: groups, is_complete } = shop.failures(&filter(json!({}))).await.unwrap();
    let shown = Vec::from_iter(groups.iter().map(|group| (group.count, &*group.sample.0)));
    assert_eq!((shown, is_complete), (vec![(2, "bob"), (1, "cy")], true));
    assert!(groups[0].first_us < groups[0].last_us);
    let cause = groups[0].sample.1.error().unwrap().cause.to_string();
    assert_eq!(found(&shop, json!({"cause": cause})).await, "ann bob");

    let reported = async || {
        let problems = problems(&shop, &Apps::default(), &[].into()).await.unwrap();
        Vec::from_iter(problems.into_iter().map(|it| format!("{}: {}", it.what, it.cause)))
    };
    shop.purge("cy", PurgeMode { recurse: true, force: false }).await.unwrap();
    let expected = "2 instances of order have failed at fail in the last hour (last: bob): KeyError: no price for bob";
    assert_eq!(reported().await, [expected]);
    shop.close().await;
    setup.pass(3_600).await;
    assert_eq!(reported().await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_paused_instance_has_the_cause_of_a_failed_one_until_it_is_retried() {
    let setup = Setup::new();
    let shop = shop(&setup).await;
    let steps = json!({"steps": ["pay", "fail", "wait packed"]});
    run(&setup, &shop, "failed", steps.clone()).await;
    let mut options = Options::default();
    options.pauses_on_error = true;
    shop.set_options([("order".to_owned(), options)]);
    run(&setup, &shop, "paused", steps).await;
    run(&setup, &shop, "first", json!({"steps": ["raise"]})).await;
    shop.suspend("paused", None).await.unwrap();
    let groups = shop.failures(&filter(json!({}))).await.unwrap().items;
    assert_eq!(Vec::from_iter(groups.iter().map(|group| group.count)), [2, 1]);

    let of_step = json!({"error": "KeyError", "failedStep": "fail"});
    assert_eq!(found(&shop, of_step.clone()).await, "failed paused");
    assert_eq!(found(&shop, json!({"error": "ValueError", "status": ["stalled"]})).await, "first");

    shop.resume("paused", None).await.unwrap();
    setup.pass(1).await;
    for id in ["failed", "paused"] {
        let by_hand = Retry { result: Some("1".to_owned()), ..Retry::default() };
        shop.retry(id, by_hand).await.unwrap();
    }
    setup.pass(1).await;
    assert_eq!(found(&shop, of_step).await, "");
    assert_eq!(found(&shop, json!({"waitingFor": "packed"})).await, "failed paused");
    let problems = problems(&shop, &Apps::default(), &[].into()).await.unwrap();
    assert!(problems.iter().all(|it| it.kind != "workflow-failures"), "{problems:?}");
}

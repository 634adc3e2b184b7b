//! What a history records besides results: apps, the source of a rerun, and the history that is passed on.

use super::{Setup, end, scripted::decoded, start};
use crate::{Rerun, WorkflowError, client::PurgeMode};
use outrigger_proto::workflows::history_event::EventType;

#[tokio::test(start_paused = true)]
async fn results_name_their_apps() {
    let setup = Setup::new();
    let shop = setup.app("shop");
    let pay = setup.app("pay");
    setup.scripted(&shop);
    setup.scripted(&pay);
    shop.start(start("a", "order", "activity::x activity:pay:y child:pay:z:")).await.unwrap();
    end(&shop, "a").await;
    let history = decoded(shop.history("a").await.unwrap()).into_iter();
    let routers = history.filter_map(|event| event.router);
    let routers: Vec<_> =
        routers.map(|it| format!("{}>{}", it.source_app_id, it.target_app_id())).collect();
    assert_eq!(routers.join(" "), "shop> shop> shop> shop>pay shop>pay shop>pay pay>shop shop>");
}

#[tokio::test(start_paused = true)]
async fn history_is_passed_on_to_other_apps_and_to_the_next_run() {
    let setup = Setup::new();
    let shop = setup.app("shop");
    let pay = setup.app("pay");
    let ran = setup.scripted(&shop);
    setup.scripted(&pay);
    shop.start(start("a", "order", "child:pay:refund:again:again:again:activity:shop:x"))
        .await
        .unwrap();
    assert_eq!(end(&shop, "a").await.1.unwrap(), "(x)");

    let chunks = ran.lock().remove(0).propagated_history.unwrap().chunks;
    let inputs =
        chunks.into_iter().flat_map(|chunk| decoded(chunk.raw_events)).filter_map(|event| {
            match event.event_type {
                Some(EventType::ExecutionStarted(it)) => it.input,
                _ => None,
            }
        });
    let inputs: Vec<String> = inputs.collect();
    assert!(inputs[0].starts_with("child:"), "{inputs:?}");
    assert_eq!(inputs[1..], ["again:activity:shop:x", "activity:shop:x"]);
}

#[tokio::test(start_paused = true)]
async fn a_rerun_names_its_source_in_its_step_and_owns_only_its_new_children() {
    let setup = Setup::new();
    let shop = setup.app("shop");
    setup.scripted(&shop);
    shop.start(start("a", "order", "child::ship: timer activity::x child::ship:")).await.unwrap();
    end(&shop, "a").await;

    let from = |event| Rerun { of: "a".to_owned(), event, ..Rerun::default() };
    for event in 0..4 {
        let copy = shop.rerun(from(event)).await.unwrap();
        assert_eq!(end(&shop, &copy).await.1.unwrap(), "() fired x ()");
        let history = decoded(shop.history(&copy).await.unwrap()).into_iter();
        let marked = history.filter_map(|event| {
            let origin = match event.event_type? {
                EventType::TaskScheduled(it) => it.rerun_parent_instance_info,
                EventType::TimerCreated(it) => it.rerun_parent_instance_info,
                EventType::ChildWorkflowInstanceCreated(it) => it.rerun_parent_instance_info,
                _ => None,
            };
            Some((event.event_id.cast_unsigned(), origin?.instance_id))
        });
        assert_eq!(marked.collect::<Vec<_>>(), [(event, "a".to_owned())]);
        assert_eq!(
            shop.purge(&copy, PurgeMode { recurse: true, force: false }).await,
            Ok(if event == 0 { 3 } else { 2 })
        );
    }

    let child = || Some("new".to_owned());
    for refused in [
        Rerun { input: Some(None), ..from(1) },
        Rerun { child: child(), ..from(1) },
        Rerun { child: child(), ..from(2) },
    ] {
        assert!(matches!(shop.rerun(refused).await, Err(WorkflowError::NotReplaceable { .. })));
    }
    assert_eq!(shop.purge("a", PurgeMode { recurse: true, force: false }).await, Ok(3));
}

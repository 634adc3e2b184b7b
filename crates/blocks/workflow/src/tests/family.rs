//! Operations on an instance's descendants, and listings.

use super::{Setup, end, start};
use crate::{Order, Until, WorkflowError, Workflows, client::PurgeMode, findings::Findings};
use outrigger_kernel::StorageName;
use outrigger_proto::workflows::OrchestrationStatus;

async fn all(workflows: &Workflows) -> Vec<(String, bool)> {
    let listed = workflows.list((Order::Id, None), 10, None).await.unwrap().0;
    listed.into_iter().map(|(id, instance)| (id, instance.has_ended())).collect()
}

#[tokio::test(start_paused = true)]
async fn an_instance_with_the_id_of_a_child_is_not_a_child() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    workflows.start(start("a:0000", "deaf", "1")).await.unwrap();
    workflows.start(start("a", "parent", "1")).await.unwrap();
    assert_eq!(end(&workflows, "a").await.1.as_deref(), Some("failed"));
    workflows.set_suspended("a", true, true).await.unwrap();
    assert_eq!(workflows.purge("a", PurgeMode { recurse: true, force: true }).await, Ok(1));
    setup.pass(2).await;
    let other = workflows.get("a:0000", Until::Now, false).await.unwrap().unwrap().instance;
    assert_eq!(other.status(), OrchestrationStatus::Running);
}

#[tokio::test(start_paused = true)]
async fn the_children_of_earlier_runs_are_descendants_too() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    workflows.start(start("a", "spawner", "0")).await.unwrap();
    setup.pass(2).await;
    let ids = ["a", "a:0000", "a:0001", "a:0002"].map(str::to_owned);
    workflows.terminate("a", None, false).await.unwrap();
    let refused = workflows.purge("a", PurgeMode { recurse: true, force: false }).await;
    assert_eq!(refused, Err(WorkflowError::NotEnded("a:0000".to_owned())));
    workflows.terminate("a", None, true).await.unwrap();
    assert_eq!(all(&workflows).await, ids.map(|id| (id, true)));
    assert_eq!(workflows.purge("a", PurgeMode { recurse: true, force: false }).await, Ok(4));
    assert_eq!(all(&workflows).await, []);
}

#[tokio::test(start_paused = true)]
async fn instances_are_listed_by_time_page_by_page() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    for (id, name) in [("c", "empty"), ("a", "deaf"), ("e", "deaf"), ("b", "empty"), ("c", "deaf")]
    {
        workflows.start(start(id, name, "1")).await.unwrap();
        setup.pass(1).await;
    }

    let running = Some(OrchestrationStatus::Running);
    for (order, status, expected) in [
        (Order::Newest, None, "cb|ea|"),
        (Order::Oldest, None, "ae|bc|"),
        (Order::Newest, running, "ce|a|"),
        (Order::Oldest, running, "ae|c|"),
    ] {
        let mut pages = String::new();
        let mut after = None::<String>;
        let mut has_more = true;
        while has_more {
            let page;
            (page, has_more) = workflows.list((order, after.as_deref()), 2, status).await.unwrap();
            after = page.last().map(|(id, instance)| order.position(id, instance));
            pages.extend(page.iter().map(|(id, _)| id.as_str()).chain(["|"]));
        }
        assert_eq!(pages, expected, "{order:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn retention_keeps_a_child_until_its_descendants_have_ended() {
    let setup = Setup::new();
    let space = setup.app("shop").hub().space.clone();
    // A long lease, since the cost of simulated hours is in renewals.
    let workflows = Workflows::with_lease(
        space,
        &StorageName::from_text("shop"),
        std::time::Duration::from_secs(3_600),
    );
    setup.add_worker(&workflows);

    let terminated = Some(std::time::Duration::from_secs(5));
    workflows.set_retention(crate::Retention { terminated, ..Default::default() });
    workflows.start(start("a", "grandparent", "1")).await.unwrap();
    setup.pass(2).await;
    workflows.terminate("a:0000", None, false).await.unwrap();
    setup.pass(12 * 3_600).await;
    workflows.terminate("a", None, true).await.unwrap();
    let ids = ["a", "a:0000", "a:0000:0000"].map(str::to_owned);
    assert_eq!(all(&workflows).await, ids.map(|id| (id, true)));
    setup.pass(3_610).await;
    assert_eq!(all(&workflows).await, []);
}

#[tokio::test(start_paused = true)]
async fn the_children_of_a_child_that_was_replaced_remain_descendants() {
    for name in ["retrier", "looper"] {
        let setup = Setup::new();
        let workflows = setup.process(i64::MAX);
        workflows.start(start("a", name, "1")).await.unwrap();
        setup.pass(2).await;
        // It is no child of the second attempt.
        workflows.terminate("attempt", None, true).await.unwrap();
        assert_eq!(all(&workflows).await[2], ("attempt:0000".to_owned(), false));
        workflows.terminate("a", None, true).await.unwrap();
        let ids = ["a", "attempt", "attempt:0000"].map(str::to_owned);
        assert_eq!(all(&workflows).await, ids.map(|id| (id, true)), "{name}");
        assert_eq!(workflows.purge("a", PurgeMode { recurse: true, force: false }).await, Ok(3));
    }
}

#[tokio::test(start_paused = true)]
async fn an_ended_child_that_a_client_replaces_or_purges_does_not_cut_the_tree() {
    for way in ["replace", "purge", "purge by filter"] {
        let setup = Setup::new();
        let workflows = setup.process(i64::MAX);
        workflows.start(start("a", "grandparent", "1")).await.unwrap();
        setup.pass(2).await;
        workflows.terminate("a:0000", None, false).await.unwrap();
        match way {
            "replace" => drop(workflows.start(start("a:0000", "deaf", "1")).await.unwrap()),
            "purge" => assert_eq!(
                workflows.purge("a:0000", PurgeMode { recurse: false, force: false }).await,
                Ok(1)
            ),
            _ => assert_eq!(
                workflows.purge_all(Default::default()).await,
                Ok(Findings { items: 1, is_complete: true })
            ),
        }

        workflows.terminate("a", None, true).await.unwrap();
        let all = all(&workflows).await;
        assert!(all.iter().all(|(id, has_ended)| *has_ended == (id != "a:0000")), "{way}: {all:?}");
    }
}
